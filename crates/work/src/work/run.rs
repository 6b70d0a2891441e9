//! The one loop that starts attempts, and the one function that watches each.

use std::any::Any;
use std::convert::Infallible;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use althing_client::Client;
use althing_engine_api::support::planted::{Bug, planted};
use althing_engine_api::{Error, clock};
use futures_util::future::FusedFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tracing::{Instrument as _, Span};

use super::metrics::Metrics;
use super::roster::{Activity, Membership, Source};
use super::{Ending, Interrupt, Worker};

/// The work of one worker for one source.
#[derive(Debug)]
pub(crate) struct SourceRunner {
    pub(crate) worker: Worker,
    pub(crate) is_interrupted: watch::Sender<bool>,
    pub(super) activity: Arc<Activity>,
    metrics: Metrics,
}

/// What ends one attempt early, besides its worker.
pub(crate) struct AttemptLimits<L> {
    /// Resolves at the loss of the lease, with the time until another worker can have the work.
    pub(crate) lost: L,
    /// The end of the time limit, by [`clock::now`].
    pub(crate) deadline: Option<Duration>,
}

/// How an attempt has ended.
pub(crate) enum AttemptEnd<T, E> {
    /// The handler's result counts.
    Returned(Result<T, E>),
    /// Has the panic's message.
    Panicked(String),
    /// Has the handler's error, if it has returned one within the cleanup time.
    Interrupted(Ending, Option<E>),
}

impl SourceRunner {
    pub(crate) fn new(worker: &Worker, source: Source) -> Arc<Self> {
        Arc::new(Self {
            worker: worker.clone(),
            is_interrupted: watch::Sender::new(false),
            metrics: Metrics::new(&source, worker.slots.count),
            activity: worker.slots.listing.add(source),
        })
    }

    /// Passes the `offers` of the source to `start`, and waits for the attempts that it returns.
    /// `stop` acts as [`Worker::stop`] for this source. An error interrupts the other attempts.
    pub(crate) async fn serve<T, F: Future<Output = Result<(), Error>>>(
        &self,
        client: &Client,
        stop: impl Future<Output = ()>,
        offers: impl Stream<Item = Result<T, Error>>,
        start: impl Fn(T) -> F,
    ) -> Result<(), Error> {
        let membership = Membership::new(&self.worker, client, &self.activity);
        membership.stay_listed_during(pin!(self.dispatch_attempts(stop, offers, start))).await
    }

    /// Runs `work` until it returns, panics or must end.
    pub(crate) async fn supervise<T, E>(
        &self,
        limits: AttemptLimits<impl Future<Output = Duration>>,
        interrupt: &Interrupt,
        span: Span,
        work: impl Future<Output = Result<T, E>>,
    ) -> AttemptEnd<T, E> {
        let mut running = RunningAttemptGuard::new(self, interrupt);
        let work = pin!(AssertUnwindSafe(work.instrument(span)).catch_unwind());
        let finish = self.await_or_interrupt(limits, interrupt, work).await;

        running.has_finished = true;
        self.metrics.count_attempt_end(&finish);
        finish
    }

    #[cfg(feature = "jobs")]
    pub(crate) fn has_running_attempt(&self) -> bool {
        self.activity.running.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn interrupt(&self) {
        self.is_interrupted.send_replace(true);
    }

    pub(crate) async fn interrupted(&self) {
        // The sender outlives this call.
        let _ = self.is_interrupted.subscribe().wait_for(|is_set| *is_set).await;
    }

    async fn dispatch_attempts<T, F: Future<Output = Result<(), Error>>>(
        &self,
        stop: impl Future<Output = ()>,
        offers: impl Stream<Item = Result<T, Error>>,
        start: impl Fn(T) -> F,
    ) -> Result<(), Error> {
        let mut stop = pin!(stop.fuse());
        let mut draining = pin!(self.worker.slots.draining());
        let mut offers = Box::pin(offers);
        let mut running = FuturesUnordered::new();
        let mut result = Ok(());

        while result.is_ok() {
            tokio::select! {
                biased;
                () = &mut stop => break,
                () = &mut draining => break,
                Some(ended) = running.next() => result = ended,
                offer = offers.next() => match offer {
                    Some(offer) => result = offer.map(|offer| running.push(start(offer))),
                    None => break,
                },
            }
        }

        drop(offers);
        let mut grace = pin!(self.interrupt_after_grace(stop));
        loop {
            if result.is_err() {
                self.interrupt();
            }
            tokio::select! {
                biased;
                never = &mut grace => match never {},
                ended = running.next() => match ended {
                    Some(ended) => result = result.and(ended),
                    None => return result,
                },
            }
        }
    }

    async fn interrupt_after_grace(&self, stop: impl FusedFuture<Output = ()>) -> Infallible {
        if !stop.is_terminated() {
            tokio::select! {
                () = stop => {}
                () = self.worker.stopping() => {}
            }
        }
        self.worker.wait_out_grace().await;
        self.interrupt();
        pending().await
    }

    async fn await_or_interrupt<T, E>(
        &self,
        AttemptLimits { lost, deadline }: AttemptLimits<impl Future<Output = Duration>>,
        interrupt: &Interrupt,
        mut work: Pin<&mut impl Future<Output = std::thread::Result<Result<T, E>>>>,
    ) -> AttemptEnd<T, E> {
        let mut lost = pin!(lost.fuse());
        let cleanup = self.worker.cleanup;
        let deadline = deadline.filter(|_| !planted(Bug::IgnoresTimeLimit));
        let overdue = clock::wait_until(deadline.unwrap_or_default());

        let (ending, cleanup) = tokio::select! {
            biased;
            result = &mut work => return result.map_or_else(panicked, AttemptEnd::Returned),
            () = overdue, if deadline.is_some() => (Ending::TimeLimit, cleanup),
            rest = &mut lost => (Ending::Lost, cleanup.min(rest)),
            () = self.interrupted() => (Ending::Stop, cleanup),
        };

        interrupt.raise(ending);
        if self.worker.cleanup.is_zero() {
            return AttemptEnd::Interrupted(ending, None);
        }

        let result = tokio::select! {
            biased;
            result = work => result.ok(),
            () = sleep(cleanup) => None,
            () = async { sleep(lost.await).await } => None,
        };

        match (ending, result) {
            (Ending::Stop, Some(Ok(output))) => AttemptEnd::Returned(Ok(output)),
            (_, result) => AttemptEnd::Interrupted(ending, result.and_then(Result::err)),
        }
    }
}

/// Counts one attempt as running. If the attempt is cancelled, it raises the interrupt, which tells
/// work on other threads to end.
struct RunningAttemptGuard<'a> {
    run: &'a SourceRunner,
    interrupt: &'a Interrupt,
    has_finished: bool,
}

impl<'a> RunningAttemptGuard<'a> {
    fn new(run: &'a SourceRunner, interrupt: &'a Interrupt) -> Self {
        run.activity.running.fetch_add(1, Ordering::Relaxed);
        run.metrics.add_running(1);
        Self { run, interrupt, has_finished: false }
    }
}

impl Drop for RunningAttemptGuard<'_> {
    fn drop(&mut self) {
        self.run.activity.running.fetch_sub(1, Ordering::Relaxed);
        self.run.metrics.add_running(-1);
        if !self.has_finished {
            self.interrupt.raise(Ending::Stop);
        }
    }
}

fn panicked<T, E>(panic: Box<dyn Any + Send>) -> AttemptEnd<T, E> {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    AttemptEnd::Panicked(message.unwrap_or("it has no message").to_owned())
}

/// Runs an attempt as a Tokio task, which ends when the returned future is dropped.
pub(crate) fn spawn_aborting_on_drop(
    attempt: impl Future<Output = Result<(), Error>> + Send + 'static,
) -> impl Future<Output = Result<(), Error>> + Send {
    struct AbortOnDrop(AbortHandle);

    impl Drop for AbortOnDrop {
        fn drop(&mut self) {
            self.0.abort();
        }
    }

    let task = tokio::spawn(althing_spawn::in_this_process(attempt));
    let abort = AbortOnDrop(task.abort_handle());
    async move {
        let _abort = abort;
        // A destructor of the handler has panicked, or the runtime ends. The work has gone back.
        task.await.unwrap_or(Ok(()))
    }
}
