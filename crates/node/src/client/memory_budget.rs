//! Memory budgets that all client connections share, and metering of request bodies.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tonic::Status;

use crate::metrics::Counter;

/// A server-wide allowance, such as the bytes of incomplete requests or of unread responses.
/// Without it, every stream of every connection could buffer a nearly complete message.
pub(super) struct MemoryBudget {
    capacity: usize,
    available: AtomicI64,
}

impl MemoryBudget {
    /// Creates a budget of `bytes`.
    pub(super) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { capacity: bytes, available: AtomicI64::new(bytes as i64) })
    }

    #[cfg(test)]
    pub(super) fn is_unused(&self) -> bool {
        self.available.load(Ordering::Relaxed) == self.capacity as i64
    }

    pub(super) const fn half_capacity(&self) -> usize {
        self.capacity.div_ceil(2)
    }

    /// Takes `bytes` if that much is left.
    fn take(&self, bytes: usize) -> bool {
        self.take_if_available_at_least(bytes as i64, bytes)
    }

    /// Takes `bytes` if anything is left. This admits an item that is larger than the whole budget.
    pub(super) fn take_overdrawing(&self, bytes: usize) -> bool {
        self.take_if_available_at_least(1, bytes)
    }

    /// Takes `bytes`, using the reserve for small responses if necessary. The reserve is an extra
    /// three quarters of the budget. One large response can overdraw half of the budget.
    pub(super) fn take_using_reserve(&self, bytes: usize) -> bool {
        self.take_if_available_at_least(bytes as i64 - self.capacity as i64 / 4 * 3, bytes)
    }

    fn take_if_available_at_least(&self, available_min: i64, bytes: usize) -> bool {
        let take = |available: i64| (available >= available_min).then(|| available - bytes as i64);
        self.available.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    pub(super) fn release(&self, bytes: usize) {
        self.available.fetch_add(bytes as i64, Ordering::Relaxed);
    }
}

/// A request body whose received bytes are charged to a budget until it is dropped.
///
/// A unary body is dropped once its message has arrived. A streaming body stays open after its
/// messages are consumed, so its charge is capped.
pub(super) struct MeteredBody<B = super::RequestBody> {
    body: B,
    budget: Arc<MemoryBudget>,
    charged: usize,
    charged_max: usize,
    received_bytes: Option<Arc<Counter>>,
}

impl<B> MeteredBody<B> {
    /// Wraps `body` and charges at most `charged_max` bytes for it.
    pub(super) const fn new(body: B, budget: Arc<MemoryBudget>, charged_max: usize) -> Self {
        Self { body, budget, charged: 0, charged_max, received_bytes: None }
    }

    /// Adds the size of each received frame to `counter`.
    pub(super) fn counted_in(mut self, counter: &Arc<Counter>) -> Self {
        self.received_bytes = Some(Arc::clone(counter));
        self
    }
}

impl<B> Drop for MeteredBody<B> {
    fn drop(&mut self) {
        self.budget.release(self.charged);
    }
}

impl<B> Body for MeteredBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            None => return Poll::Ready(None),
            Some(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
            Some(Ok(frame)) => frame,
        };
        let length = frame.data_ref().map_or(0, Bytes::len);
        if let Some(counter) = &self.received_bytes {
            counter.add(length as u64);
        }
        let charge = length.min(self.charged_max - self.charged);
        if !self.budget.take(charge) {
            let why = "memory limit exceeded: requests in flight hold too many bytes; retry later";
            return Poll::Ready(Some(Err(Status::resource_exhausted(why).into())));
        }
        self.charged += charge;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};

    use super::*;

    async fn read(body: &mut MeteredBody<Full<Bytes>>) -> Result<usize, String> {
        let frame = body.frame().await.expect("a frame");
        frame.map(|frame| frame.data_ref().map_or(0, Bytes::len)).map_err(|it| it.to_string())
    }

    fn body(
        bytes: usize,
        budget: &Arc<MemoryBudget>,
        charged_max: usize,
    ) -> MeteredBody<Full<Bytes>> {
        MeteredBody::new(Full::new(vec![0; bytes].into()), Arc::clone(budget), charged_max)
    }

    #[tokio::test]
    async fn bodies_are_charged_until_dropped_and_rejected_above_the_budget() {
        let budget = MemoryBudget::new(100);
        let mut first = body(60, &budget, usize::MAX);
        assert_eq!(read(&mut first).await, Ok(60));
        let refused = read(&mut body(41, &budget, usize::MAX)).await.expect_err("only 40 are left");
        assert!(refused.contains("retry later"), "{refused}");
        assert_eq!(read(&mut body(40, &budget, usize::MAX)).await, Ok(40));
        drop(first);
        assert_eq!(read(&mut body(100, &budget, usize::MAX)).await, Ok(100));
        assert!(budget.is_unused(), "the whole budget was released");
    }

    #[tokio::test]
    async fn a_stream_is_charged_no_more_than_one_message() {
        let budget = MemoryBudget::new(100);
        let mut stream = body(1000, &budget, 60);
        assert_eq!(read(&mut stream).await, Ok(1000));
        assert_eq!(budget.available.load(Ordering::Relaxed), 40);
    }
}
