//! The response future of the balancer, which also drives retries.

use std::boxed::Box;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Poll};
use std::vec::Vec;

use tower_service::Service;

use super::balance::BalanceError;
use super::in_flight::{InFlight, InFlightGuard};

/// The response future of a [`Balance`](super::Balance). Retries on other nodes if the request
/// fails and attempts remain.
///
/// Dropping it cancels the request and frees the node's capacity.
///
/// ```
/// use althing_ring::Ring;
/// use althing_ring::tower::{Balance, Response};
/// use tower::{Service, ServiceExt, service_fn};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let stuck = service_fn(|_: ()| std::future::pending::<Result<(), std::io::Error>>());
/// let mut balance = Balance::new(Ring::new(["a"])?, [("a", stuck)], |_: &()| "key");
/// let response: Response<_, ()> = balance.ready().await?.call(());
/// assert_eq!(balance.loads().next(), Some((&"a", 1)));
/// drop(response);
/// assert_eq!(balance.loads().next(), Some((&"a", 0)));
/// # Ok(())
/// # }
/// ```
pub struct Response<S: Service<R>, R> {
    step: AttemptState<S::Future, S::Error>,
    next: RetryState<S, R>,
    in_flight: Arc<InFlight>,
}

/// The data needed to retry a failed request.
pub(super) struct RetryState<S, R> {
    /// A copy of the request, kept while a retry is possible.
    pub(super) retry_request: Option<R>,
    /// Candidate nodes, in replica order.
    pub(super) retries: Vec<RetryTarget<S>>,
    /// Number of attempts left.
    pub(super) attempts: usize,
}

/// A node that can take a retry.
pub(super) struct RetryTarget<S> {
    pub(super) service: S,
    pub(super) load: Arc<AtomicU64>,
}

enum AttemptState<F, E> {
    /// The request is in flight on a node.
    Sent(Pin<Box<F>>, InFlightGuard),
    /// The last attempt failed, and no retry candidate is ready yet.
    Failed(E),
    /// The future has completed.
    Done,
}

impl<S: Service<R>, R> Response<S, R> {
    pub(super) fn new(
        response: S::Future,
        guard: InFlightGuard,
        next: RetryState<S, R>,
        in_flight: Arc<InFlight>,
    ) -> Self {
        Self { step: AttemptState::Sent(Box::pin(response), guard), next, in_flight }
    }
}

impl<S: Service<R> + Clone, R: Clone> Response<S, R> {
    /// Sends the request to the first candidate that is ready. A candidate whose `poll_ready` fails
    /// is dropped, and its error replaces `reason`.
    fn retry(
        &mut self,
        context: &mut Context<'_>,
        mut reason: S::Error,
    ) -> AttemptState<S::Future, S::Error> {
        let RetryState { retry_request, retries, attempts } = &mut self.next;
        let mut next = 0;
        while next < retries.len() {
            match retries[next].service.poll_ready(context) {
                Poll::Pending => next += 1,
                Poll::Ready(Err(error)) => {
                    retries.remove(next);
                    reason = error;
                }
                Poll::Ready(Ok(())) => {
                    let mut retry = retries.remove(next);
                    *attempts -= 1;
                    if *attempts == 0 {
                        retries.clear();
                    }
                    let request = if retries.is_empty() {
                        retry_request.take()
                    } else {
                        retry_request.clone()
                    };
                    let request = request.expect("kept while retry candidates remain");
                    let guard = InFlightGuard::new(&self.in_flight, &retry.load);
                    // Pending candidates may be queued for a permit. Fresh clones leave that queue.
                    for other in retries {
                        other.service = other.service.clone();
                    }
                    return AttemptState::Sent(Box::pin(retry.service.call(request)), guard);
                }
            }
        }
        AttemptState::Failed(reason)
    }
}

// The only pinned data is boxed.
impl<S: Service<R>, R> Unpin for Response<S, R> {}

impl<S: Service<R> + Clone, R: Clone> Future for Response<S, R> {
    type Output = Result<S::Response, BalanceError<S::Error>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        loop {
            match std::mem::replace(&mut this.step, AttemptState::Done) {
                AttemptState::Sent(mut response, guard) => match response.as_mut().poll(context) {
                    Poll::Pending => {
                        this.step = AttemptState::Sent(response, guard);
                        return Poll::Pending;
                    }
                    Poll::Ready(Ok(response)) => return Poll::Ready(Ok(response)),
                    Poll::Ready(Err(error)) => this.step = AttemptState::Failed(error),
                },
                AttemptState::Failed(error) => {
                    this.step = this.retry(context, error);
                    if let AttemptState::Failed(_) = this.step {
                        if !this.next.retries.is_empty() {
                            return Poll::Pending;
                        }
                        let AttemptState::Failed(error) =
                            std::mem::replace(&mut this.step, AttemptState::Done)
                        else {
                            unreachable!("the step was just matched");
                        };
                        return Poll::Ready(Err(BalanceError::Node(error)));
                    }
                }
                AttemptState::Done => panic!("future polled after completion"),
            }
        }
    }
}

impl<S: Service<R>, R> fmt::Debug for Response<S, R> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let step = match self.step {
            AttemptState::Sent(..) => "sent",
            AttemptState::Failed(_) => "failed",
            AttemptState::Done => "done",
        };
        let left = self.next.attempts.min(self.next.retries.len());
        formatter.debug_struct("Response").field("step", &step).field("retries", &left).finish()
    }
}
