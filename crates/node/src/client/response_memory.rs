//! Memory accounting for responses that clients have not read yet.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http::header::CONTENT_TYPE;
use http::response::Parts;
use http_body::{Body as _, Frame, SizeHint};
use tokio::sync::Notify;
use tokio::time::sleep;
use tonic::Status;
use tonic::body::Body;

use super::blocking::run_blocking;
use super::gateway;
use super::memory_budget::MemoryBudget;
use crate::metrics::Counter;

/// Tracks the unsent responses of one connection.
///
/// A response is fully encoded before it is sent, and a client can request many without reading
/// any. Large responses are therefore charged to the server's budget until they are sent, and a
/// client that stops reading is [disconnected](ResponseMemory::stalled). The largest responses of
/// one connection are charged at most half of the budget, so a slow reader leaves room for other
/// clients.
///
/// A client may read a stream, such as a watch, arbitrarily slowly. Streams have a separate budget.
/// If it is exhausted, the stream ends and the client resumes from its last position.
pub(super) struct ResponseMemory {
    response_budget: Arc<MemoryBudget>,
    stream_budget: Arc<MemoryBudget>,
    /// The server-wide budget for the number of requests in flight.
    call_budget: Arc<MemoryBudget>,
    /// Bytes of the response budget that this connection holds.
    charged_bytes: AtomicUsize,
    /// Number of chunks passed to the connection. The client is stalled if this exceeds
    /// `sent_chunks`, which counts the written ones, and that count stops growing.
    queued_chunks: AtomicUsize,
    sent_chunks: AtomicUsize,
    chunk_queued: Notify,
    /// The server-wide count of bytes in API responses.
    sent_bytes: Arc<Counter>,
}

/// Responses below this size in bytes are not charged.
const CHARGED_BYTES_MIN: usize = 4 << 10;

/// Chunk size for large responses in bytes. Each sent chunk shows that the client is still reading.
const CHUNK_BYTES: usize = 256 << 10;

impl ResponseMemory {
    /// Creates the accounting for one connection on top of the server-wide budgets.
    pub(super) fn new(
        response_budget: &Arc<MemoryBudget>,
        stream_budget: &Arc<MemoryBudget>,
        call_budget: &Arc<MemoryBudget>,
        sent_bytes: &Arc<Counter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            response_budget: Arc::clone(response_budget),
            stream_budget: Arc::clone(stream_budget),
            call_budget: Arc::clone(call_budget),
            charged_bytes: AtomicUsize::new(0),
            queued_chunks: AtomicUsize::new(0),
            sent_chunks: AtomicUsize::new(0),
            chunk_queued: Notify::new(),
            sent_bytes: Arc::clone(sent_bytes),
        })
    }

    /// Registers a request as in flight. Monitoring requests are exempt from the limit, so that an
    /// overloaded server stays observable.
    ///
    /// # Errors
    /// Fails if too many requests are in flight.
    pub(super) fn begin_request(
        self: &Arc<Self>,
        is_monitoring: bool,
    ) -> Result<InFlightRequest, Status> {
        // Use `Unavailable`: after `ResourceExhausted`, etcd clients abandon their watches
        // permanently.
        let why = "too many requests in flight; retry later";
        let is_counted = !is_monitoring;
        if is_counted && !self.call_budget.take_overdrawing(1) {
            return Err(Status::unavailable(why));
        }
        Ok(InFlightRequest { connection: Arc::clone(self), is_counted })
    }

    /// Charges a response of `bytes` to the budget. Returns the charged amount, or zero if there is
    /// no room.
    fn charge(&self, bytes: usize) -> usize {
        let half = self
            .response_budget
            .half_capacity()
            .saturating_sub(self.charged_bytes.load(Ordering::Relaxed));
        // Small responses may use the reserve, so that large reads cannot make other requests fail.
        let is_small = bytes < CHUNK_BYTES;
        let charge = if is_small { bytes } else { bytes.min(half) };
        let has_room = match is_small {
            true => self.response_budget.take_using_reserve(charge),
            false => self.response_budget.take_overdrawing(charge),
        };
        if charge == 0 || !has_room {
            return 0;
        }
        self.charged_bytes.fetch_add(charge, Ordering::Relaxed);
        charge
    }

    fn release(&self, charged_bytes: usize) {
        self.charged_bytes.fetch_sub(charged_bytes, Ordering::Relaxed);
        self.response_budget.release(charged_bytes);
    }

    /// Resolves when the client has read none of its pending chunks for `timeout`.
    pub(super) async fn stalled(&self, timeout: Duration) {
        loop {
            let sent_chunks = self.sent_chunks.load(Ordering::Relaxed);
            if self.queued_chunks.load(Ordering::Relaxed) == sent_chunks {
                self.chunk_queued.notified().await;
                continue;
            }
            sleep(timeout).await;
            if self.sent_chunks.load(Ordering::Relaxed) == sent_chunks {
                return;
            }
        }
    }
}

/// Counts a request as in flight until its response ends.
pub(super) struct InFlightRequest {
    connection: Arc<ResponseMemory>,
    is_counted: bool,
}

impl InFlightRequest {
    /// Charges the response to the budget, or replaces it with an error if there is no room.
    pub(super) fn charge_response(
        self,
        response: Response<Body>,
        context: &mut Context<'_>,
    ) -> Response<Body> {
        let (head, mut response) = match prefetch_first_frame(response, context) {
            Ok(begun) => begun,
            Err(status) => return status.into_http(),
        };
        if response.data.len() >= CHARGED_BYTES_MIN {
            response.charged_bytes = self.connection.charge(response.data.len());
            if response.charged_bytes == 0 {
                // Use `Unknown`: `ResourceExhausted` would imply that a write was rejected, and
                // `Unavailable` would make clients repeat the request.
                let why = "memory limit exceeded: unread responses hold too many bytes; \
                           any write in this request was applied";
                return gateway::error_response(&head.headers, Status::unknown(why));
            }
        }
        self.count_sent(&response.data);
        response.call = Some(self);
        Response::from_parts(head, Body::new(response))
    }

    fn count_sent(&self, data: &Bytes) {
        if self.is_counted {
            self.connection.sent_bytes.add(data.len() as u64);
        }
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        if self.is_counted {
            self.connection.call_budget.release(1);
        }
    }
}

/// A response extension that requests encoding on a blocking thread.
#[derive(Clone, Copy)]
pub(super) struct LargeResponseMarker;

impl LargeResponseMarker {
    /// Encodes the response's message on a blocking thread.
    pub(super) async fn encode_off_thread(response: Response<Body>) -> Response<Body> {
        let write =
            move || match prefetch_first_frame(response, &mut Context::from_waker(Waker::noop())) {
                Ok((head, response)) => Response::from_parts(head, Body::new(response)),
                Err(status) => status.into_http(),
            };
        run_blocking(|| write).await.unwrap_or_else(Status::into_http)
    }
}

/// Polls the first frame of a response, which encodes its first message if one is ready.
fn prefetch_first_frame(
    response: Response<Body>,
    context: &mut Context<'_>,
) -> Result<(Parts, PrefetchedBody), Status> {
    let (head, mut rest) = response.into_parts();
    let first = match Pin::new(&mut rest).poll_frame(context) {
        Poll::Ready(Some(first)) => Some(first?),
        // A finished body must not be polled again.
        Poll::Ready(None) => {
            rest = Body::empty();
            None
        }
        Poll::Pending => None,
    };
    let (data, trailers_frame) = match first.map(Frame::into_data) {
        Some(Ok(data)) => (data, None),
        Some(Err(trailers_frame)) => (Bytes::new(), Some(trailers_frame)),
        None => (Bytes::new(), None),
    };
    Ok((head, PrefetchedBody { data, trailers_frame, rest, call: None, charged_bytes: 0 }))
}

/// A response body whose first frame is already encoded.
struct PrefetchedBody {
    data: Bytes,
    trailers_frame: Option<Frame<Bytes>>,
    rest: Body,
    call: Option<InFlightRequest>,
    /// Number of bytes at the end of `data` that are charged to the budget.
    charged_bytes: usize,
}

impl PrefetchedBody {
    /// Charges a stream message to the stream budget. Returns error trailers instead if there is no
    /// room.
    fn charge_stream_message(&mut self, data: Bytes) -> Frame<Bytes> {
        if let Some(call) = &self.call {
            call.count_sent(&data);
        }
        let Some(InFlightRequest { connection, .. }) =
            self.call.as_ref().filter(|_| data.len() >= CHARGED_BYTES_MIN)
        else {
            return Frame::data(data);
        };
        if connection.stream_budget.take_overdrawing(data.len()) {
            let response_budget = Arc::clone(&connection.stream_budget);
            return Frame::data(Bytes::from_owner(ChargedChunk {
                charged_bytes: data.len(),
                data,
                response_budget,
                connection: None,
            }));
        }
        self.rest = Body::empty();
        let why = "memory limit exceeded: unread stream responses hold too many bytes; resume from \
             the last received revision";
        let mut end = Status::unavailable(why).into_http::<Body>().into_parts().0.headers;
        end.remove(CONTENT_TYPE);
        Frame::trailers(end)
    }
}

impl http_body::Body for PrefetchedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(trailers_frame) = self.trailers_frame.take() {
            return Poll::Ready(Some(Ok(trailers_frame)));
        }
        if self.data.is_empty() {
            let frame = ready!(Pin::new(&mut self.rest).poll_frame(context)?);
            let next = frame.map(|frame| match frame.into_data() {
                Ok(data) => self.charge_stream_message(data),
                Err(trailers_frame) => trailers_frame,
            });
            return Poll::Ready(next.map(Ok));
        }
        let connection = self
            .call
            .as_ref()
            .filter(|_| self.charged_bytes > 0)
            .map(|call| Arc::clone(&call.connection));
        let data = match connection {
            Some(connection) => {
                let length = self.data.len().min(CHUNK_BYTES);
                let data = self.data.split_to(length);
                let charged_bytes = self.charged_bytes.saturating_sub(self.data.len());
                self.charged_bytes -= charged_bytes;
                Bytes::from_owner(ChargedChunk::of_response(data, charged_bytes, connection))
            }
            None => std::mem::take(&mut self.data),
        };
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_empty() && self.trailers_frame.is_none() && self.rest.is_end_stream()
    }

    /// Includes the buffered data, so that HTTP/1.1 can send `Content-Length`.
    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.size_hint();
        let data = self.data.len() as u64;
        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower() + data);
        if let Some(upper) = rest.upper() {
            hint.set_upper(upper + data);
        }
        hint
    }
}

impl Drop for PrefetchedBody {
    fn drop(&mut self) {
        if let Some(call) = &self.call {
            call.connection.release(self.charged_bytes);
        }
    }
}

/// A chunk of a response. Dropping it after it is sent releases its share of the budget.
struct ChargedChunk {
    data: Bytes,
    charged_bytes: usize,
    response_budget: Arc<MemoryBudget>,
    /// The connection whose stall detection tracks this chunk. `None` for stream messages.
    connection: Option<Arc<ResponseMemory>>,
}

impl ChargedChunk {
    fn of_response(data: Bytes, charged_bytes: usize, connection: Arc<ResponseMemory>) -> Self {
        connection.queued_chunks.fetch_add(1, Ordering::Relaxed);
        connection.chunk_queued.notify_one();
        Self {
            data,
            charged_bytes,
            response_budget: Arc::clone(&connection.response_budget),
            connection: Some(connection),
        }
    }
}

impl AsRef<[u8]> for ChargedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for ChargedChunk {
    fn drop(&mut self) {
        self.response_budget.release(self.charged_bytes);
        if let Some(connection) = &self.connection {
            connection.charged_bytes.fetch_sub(self.charged_bytes, Ordering::Relaxed);
            connection.sent_chunks.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use http_body_util::{BodyExt as _, Full};

    use super::*;

    const BYTES: usize = 3 * CHUNK_BYTES + 7;

    fn send(connection: &Arc<ResponseMemory>, bytes: usize) -> Response<Body> {
        let body = Full::new(Bytes::from(vec![7; bytes]));
        let mut context = Context::from_waker(Waker::noop());
        let call = connection.begin_request(false).expect("there is room for calls");
        call.charge_response(Response::new(Body::new(body)), &mut context)
    }

    const REFUSED: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;

    /// Creates the accounting for a connection with room for ten requests.
    fn connection(response_budget: &Arc<MemoryBudget>) -> Arc<ResponseMemory> {
        ResponseMemory::new(
            response_budget,
            response_budget,
            &MemoryBudget::new(10),
            &Arc::default(),
        )
    }

    #[test]
    fn requests_in_flight_are_limited() {
        let bytes = MemoryBudget::new(1);
        let call_budget = MemoryBudget::new(2);
        let client = ResponseMemory::new(&bytes, &bytes, &call_budget, &Arc::default());
        let [one, other] = [(); 2].map(|()| client.begin_request(false).expect("there is room"));
        assert!(client.begin_request(false).is_err());
        drop(client.begin_request(true).expect("monitoring requests are exempt"));
        drop(one);
        let again = client.begin_request(false).expect("one has ended");
        drop((other, again));
        assert!(call_budget.is_unused());
    }

    #[tokio::test]
    async fn a_response_is_charged_until_it_is_sent() {
        let response_budget = MemoryBudget::new(2 * BYTES);
        let client = connection(&response_budget);
        let mut first = send(&client, BYTES);
        assert_eq!(first.body().size_hint().exact(), Some(BYTES as u64));
        // Small responses are never rejected.
        assert_eq!(send(&client, CHARGED_BYTES_MIN - 1).status(), StatusCode::OK);
        assert_eq!(send(&client, BYTES).status(), REFUSED);
        let chunk = first.frame().await.expect("a frame").expect("a chunk");
        assert_eq!(chunk.data_ref().map(Bytes::len), Some(CHUNK_BYTES));
        assert_eq!(send(&client, BYTES).status(), REFUSED);
        drop(chunk);
        let whole = send(&client, BYTES).collect().await.expect("all of it").to_bytes();
        assert_eq!(whole, vec![7; BYTES]);
        drop(first);
        assert!(response_budget.is_unused(), "the whole budget was released");
    }

    #[tokio::test]
    async fn a_slow_reader_leaves_half_of_the_room_for_others() {
        let response_budget = MemoryBudget::new(2 * CHUNK_BYTES);
        let [slow, other, third] = [0; 3].map(|_| connection(&response_budget));
        let kept = send(&slow, BYTES);
        let mut read = send(&other, BYTES);
        assert_eq!([&slow, &other, &third].map(|it| send(it, BYTES).status()), [REFUSED; 3]);
        while let Some(chunk) = read.frame().await {
            chunk.expect("a chunk");
        }
        assert_eq!([&slow, &other].map(|it| send(it, BYTES).status()), [REFUSED, StatusCode::OK]);
        drop(kept);
        assert!(response_budget.is_unused(), "the whole budget was released");
    }

    #[tokio::test]
    async fn off_thread_encoding_preserves_the_response() {
        let response = Response::builder().header("who", "me");
        let response = response.body(Body::new(Full::new(Bytes::from_static(b"all of it"))));
        let written = LargeResponseMarker::encode_off_thread(response.expect("good headers")).await;
        assert_eq!(written.headers()["who"], "me");
        let whole = written.collect().await.expect("all of it").to_bytes();
        assert_eq!(whole, "all of it");
        let silent = LargeResponseMarker::encode_off_thread(Response::new(Body::empty())).await;
        assert!(silent.collect().await.expect("nothing").to_bytes().is_empty());
    }

    #[tokio::test]
    async fn a_stalled_reader_is_detected_but_a_slow_one_is_not() {
        const TIMEOUT: Duration = Duration::from_millis(50);
        let response_budget = MemoryBudget::new(BYTES);
        let client = connection(&response_budget);
        let mut response = send(&client, BYTES);
        let reading = async {
            let mut chunk = None;
            while let Some(frame) = response.frame().await {
                chunk = Some(frame.expect("a chunk"));
                tokio::task::yield_now().await;
            }
            chunk
        };
        let last = tokio::select! {
            biased;
            last = reading => last,
            () = client.stalled(TIMEOUT) => unreachable!("the client is reading"),
        };
        client.stalled(TIMEOUT).await;
        drop(last);
        assert!(
            tokio::time::timeout(4 * TIMEOUT, client.stalled(TIMEOUT)).await.is_err(),
            "all is read"
        );
    }
}
