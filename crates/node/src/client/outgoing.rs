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
use prost::Message;
use tokio::sync::Notify;
use tokio::time::sleep;
use tonic::Status;
use tonic::body::Body;

use super::beside::beside;
use super::budget::Budget;
use super::gateway;

/// Tracks the unsent responses of one connection.
///
/// A response is fully encoded before it is sent, and a client can request many without reading
/// any. Large responses are therefore charged to the server's budget until they are sent, and a
/// client that stops reading is [disconnected](Outgoing::stalls). The largest responses of one
/// connection are charged at most half of the budget, so a slow reader leaves room for other
/// clients.
///
/// A client may read a stream, such as a watch, arbitrarily slowly. Streams have a separate budget.
/// If it is exhausted, the stream ends and the client resumes from its last position.
pub(super) struct Outgoing {
    budget: Arc<Budget>,
    streams: Arc<Budget>,
    /// The server-wide budget for the number of requests in flight.
    calls: Arc<Budget>,
    /// Bytes of the response budget that this connection holds.
    charged: AtomicUsize,
    /// Number of chunks passed to the connection. `sent` counts those that it has written.
    handed: AtomicUsize,
    sent: AtomicUsize,
    handing: Notify,
}

/// Responses below this size in bytes are not charged.
const CHARGED_MIN: usize = 4 << 10;

/// Chunk size for large responses in bytes. Each sent chunk shows that the client is still reading.
const PIECE_BYTES: usize = 256 << 10;

impl Outgoing {
    /// Creates the accounting for one connection on top of the server-wide budgets.
    pub(super) fn new(
        budget: &Arc<Budget>,
        streams: &Arc<Budget>,
        calls: &Arc<Budget>,
    ) -> Arc<Self> {
        Arc::new(Self {
            budget: Arc::clone(budget),
            streams: Arc::clone(streams),
            calls: Arc::clone(calls),
            charged: AtomicUsize::new(0),
            handed: AtomicUsize::new(0),
            sent: AtomicUsize::new(0),
            handing: Notify::new(),
        })
    }

    /// Registers a request as in flight. Monitoring requests are exempt from the limit, so that an
    /// overloaded server stays observable.
    ///
    /// # Errors
    /// Fails if too many requests are in flight.
    pub(super) fn begin(self: &Arc<Self>, is_page: bool) -> Result<Call, Status> {
        // Use `Unavailable`: after `ResourceExhausted`, etcd clients abandon their watches
        // permanently.
        let why = "too many requests in flight; retry later";
        let is_counted = !is_page;
        if is_counted && !self.calls.overdraw(1) {
            return Err(Status::unavailable(why));
        }
        Ok(Call { to: Arc::clone(self), is_counted })
    }

    /// Charges a response of `bytes` to the budget. Returns the charged amount, or zero if there is
    /// no room.
    fn charge(&self, bytes: usize) -> usize {
        let half = self.budget.half().saturating_sub(self.charged.load(Ordering::Relaxed));
        // Small responses may use the reserve, so that large reads cannot make other requests fail.
        let is_small = bytes < PIECE_BYTES;
        let charge = if is_small { bytes } else { bytes.min(half) };
        let has_room = match is_small {
            true => self.budget.take_reserved(charge),
            false => self.budget.overdraw(charge),
        };
        if charge == 0 || !has_room {
            return 0;
        }
        self.charged.fetch_add(charge, Ordering::Relaxed);
        charge
    }

    fn give_back(&self, charged: usize) {
        self.charged.fetch_sub(charged, Ordering::Relaxed);
        self.budget.give_back(charged);
    }

    /// Resolves when the client has read none of its pending chunks for `long`.
    pub(super) async fn stalls(&self, long: Duration) {
        loop {
            let sent = self.sent.load(Ordering::Relaxed);
            if self.handed.load(Ordering::Relaxed) == sent {
                self.handing.notified().await;
                continue;
            }
            sleep(long).await;
            if self.sent.load(Ordering::Relaxed) == sent {
                return;
            }
        }
    }
}

/// Counts a request as in flight until its response ends.
pub(super) struct Call {
    to: Arc<Outgoing>,
    is_counted: bool,
}

impl Call {
    /// Charges the response to the budget, or replaces it with an error if there is no room.
    pub(super) fn answer(
        self,
        answer: Response<Body>,
        context: &mut Context<'_>,
    ) -> Response<Body> {
        let (head, mut answer) = match begin(answer, context) {
            Ok(begun) => begun,
            Err(status) => return status.into_http(),
        };
        if answer.data.len() >= CHARGED_MIN {
            answer.charged = self.to.charge(answer.data.len());
            if answer.charged == 0 {
                // Use `Unknown`: `ResourceExhausted` would imply that a write was rejected, and
                // `Unavailable` would make clients repeat the request.
                let why = "memory limit exceeded: unread responses hold too many bytes; any write in \
                     this request was applied";
                return gateway::refused(&head.headers, Status::unknown(why));
            }
        }
        answer.call = Some(self);
        Response::from_parts(head, Body::new(answer))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if self.is_counted {
            self.to.calls.give_back(1);
        }
    }
}

/// A response extension that requests encoding on a blocking thread.
#[derive(Clone, Copy)]
pub(super) struct Large;

impl Large {
    /// From this size in bytes, encoding takes longer than the thread switch.
    const BYTES: usize = 64 << 10;

    pub(super) fn is(message: &impl Message) -> bool {
        message.encoded_len() >= Self::BYTES
    }

    /// Encodes the response's message on a blocking thread.
    pub(super) async fn write_answer(answer: Response<Body>) -> Response<Body> {
        let write = move || match begin(answer, &mut Context::from_waker(Waker::noop())) {
            Ok((head, answer)) => Response::from_parts(head, Body::new(answer)),
            Err(status) => status.into_http(),
        };
        beside(|| write).await.unwrap_or_else(Status::into_http)
    }
}

/// Polls the first frame of a response, which encodes its first message if one is ready.
fn begin(answer: Response<Body>, context: &mut Context<'_>) -> Result<(Parts, Begun), Status> {
    let (head, mut rest) = answer.into_parts();
    let first = match Pin::new(&mut rest).poll_frame(context) {
        Poll::Ready(Some(first)) => Some(first?),
        // A finished body must not be polled again.
        Poll::Ready(None) => {
            rest = Body::empty();
            None
        }
        Poll::Pending => None,
    };
    let (data, other) = match first.map(Frame::into_data) {
        Some(Ok(data)) => (data, None),
        Some(Err(other)) => (Bytes::new(), Some(other)),
        None => (Bytes::new(), None),
    };
    Ok((head, Begun { data, other, rest, call: None, charged: 0 }))
}

/// A response body whose first frame is already encoded.
struct Begun {
    data: Bytes,
    other: Option<Frame<Bytes>>,
    rest: Body,
    call: Option<Call>,
    /// Number of bytes at the end of `data` that are charged to the budget.
    charged: usize,
}

impl Begun {
    /// Charges a stream message to the stream budget. Returns error trailers instead if there is no
    /// room.
    fn next(&mut self, data: Bytes) -> Frame<Bytes> {
        let Some(Call { to, .. }) = self.call.as_ref().filter(|_| data.len() >= CHARGED_MIN) else {
            return Frame::data(data);
        };
        if to.streams.overdraw(data.len()) {
            let budget = Arc::clone(&to.streams);
            return Frame::data(Bytes::from_owner(Piece {
                charged: data.len(),
                data,
                budget,
                to: None,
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

impl http_body::Body for Begun {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(other) = self.other.take() {
            return Poll::Ready(Some(Ok(other)));
        }
        if self.data.is_empty() {
            let frame = ready!(Pin::new(&mut self.rest).poll_frame(context)?);
            let next = frame.map(|frame| match frame.into_data() {
                Ok(data) => self.next(data),
                Err(other) => other,
            });
            return Poll::Ready(next.map(Ok));
        }
        let to = self.call.as_ref().filter(|_| self.charged > 0).map(|call| Arc::clone(&call.to));
        let data = match to {
            Some(to) => {
                let length = self.data.len().min(PIECE_BYTES);
                let data = self.data.split_to(length);
                let charged = self.charged.saturating_sub(self.data.len());
                self.charged -= charged;
                Bytes::from_owner(Piece::of_answer(data, charged, to))
            }
            None => std::mem::take(&mut self.data),
        };
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_empty() && self.other.is_none() && self.rest.is_end_stream()
    }

    /// Includes the buffered data, so that HTTP/1.1 can send `Content-Length`.
    fn size_hint(&self) -> SizeHint {
        let (rest, data) = (self.rest.size_hint(), self.data.len() as u64);
        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower() + data);
        if let Some(upper) = rest.upper() {
            hint.set_upper(upper + data);
        }
        hint
    }
}

impl Drop for Begun {
    fn drop(&mut self) {
        if let Some(call) = &self.call {
            call.to.give_back(self.charged);
        }
    }
}

/// A chunk of a response. Dropping it after it is sent releases its share of the budget.
struct Piece {
    data: Bytes,
    charged: usize,
    budget: Arc<Budget>,
    /// The connection whose stall detection tracks this chunk. `None` for stream messages.
    to: Option<Arc<Outgoing>>,
}

impl Piece {
    fn of_answer(data: Bytes, charged: usize, to: Arc<Outgoing>) -> Self {
        to.handed.fetch_add(1, Ordering::Relaxed);
        to.handing.notify_one();
        Self { data, charged, budget: Arc::clone(&to.budget), to: Some(to) }
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.budget.give_back(self.charged);
        if let Some(to) = &self.to {
            to.charged.fetch_sub(self.charged, Ordering::Relaxed);
            to.sent.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use http_body_util::{BodyExt as _, Full};

    use super::*;

    const BYTES: usize = 3 * PIECE_BYTES + 7;

    fn send(to: &Arc<Outgoing>, bytes: usize) -> Response<Body> {
        let body = Full::new(Bytes::from(vec![7; bytes]));
        let mut context = Context::from_waker(Waker::noop());
        let call = to.begin(false).expect("there is room for calls");
        call.answer(Response::new(Body::new(body)), &mut context)
    }

    const REFUSED: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;

    /// Creates the accounting for a connection with room for ten requests.
    fn connection(budget: &Arc<Budget>) -> Arc<Outgoing> {
        Outgoing::new(budget, budget, &Budget::new(10))
    }

    #[test]
    fn only_so_many_calls_are_under_way() {
        let (bytes, calls) = (Budget::new(1), Budget::new(2));
        let client = Outgoing::new(&bytes, &bytes, &calls);
        let [one, other] = [(); 2].map(|()| client.begin(false).expect("there is room"));
        assert!(client.begin(false).is_err());
        drop(client.begin(true).expect("a page is always answered"));
        drop(one);
        let again = client.begin(false).expect("one has ended");
        drop((other, again));
        assert!(calls.is_whole());
    }

    #[tokio::test]
    async fn an_answer_arrives_whole_and_is_charged_until_it_has() {
        let budget = Budget::new(2 * BYTES);
        let client = connection(&budget);
        let mut first = send(&client, BYTES);
        assert_eq!(first.body().size_hint().exact(), Some(BYTES as u64));
        // Small responses are never rejected.
        assert_eq!(send(&client, CHARGED_MIN - 1).status(), StatusCode::OK);
        assert_eq!(send(&client, BYTES).status(), REFUSED);
        let piece = first.frame().await.expect("a frame").expect("a piece");
        assert_eq!(piece.data_ref().map(Bytes::len), Some(PIECE_BYTES));
        assert_eq!(send(&client, BYTES).status(), REFUSED);
        drop(piece);
        let whole = send(&client, BYTES).collect().await.expect("all of it").to_bytes();
        assert_eq!(whole, vec![7; BYTES]);
        drop(first);
        assert!(budget.is_whole(), "all was given back");
    }

    #[tokio::test]
    async fn a_slow_reader_leaves_half_of_the_room_for_others() {
        let budget = Budget::new(2 * PIECE_BYTES);
        let [slow, other, third] = [0; 3].map(|_| connection(&budget));
        let (kept, mut read) = (send(&slow, BYTES), send(&other, BYTES));
        assert_eq!([&slow, &other, &third].map(|it| send(it, BYTES).status()), [REFUSED; 3]);
        while let Some(piece) = read.frame().await {
            piece.expect("a piece");
        }
        assert_eq!([&slow, &other].map(|it| send(it, BYTES).status()), [REFUSED, StatusCode::OK]);
        drop(kept);
        assert!(budget.is_whole(), "all was given back");
    }

    #[tokio::test]
    async fn what_is_written_elsewhere_is_the_same() {
        let answer = Response::builder().header("who", "me");
        let answer = answer.body(Body::new(Full::new(Bytes::from_static(b"all of it"))));
        let written = Large::write_answer(answer.expect("good headers")).await;
        assert_eq!(written.headers()["who"], "me");
        let whole = written.collect().await.expect("all of it").to_bytes();
        assert_eq!(whole, "all of it");
        let silent = Large::write_answer(Response::new(Body::empty())).await;
        assert!(silent.collect().await.expect("nothing").to_bytes().is_empty());
    }

    #[tokio::test]
    async fn who_reads_nothing_is_noticed_and_who_reads_slowly_is_not() {
        const LONG: Duration = Duration::from_millis(50);
        let budget = Budget::new(BYTES);
        let client = connection(&budget);
        let mut answer = send(&client, BYTES);
        let reading = async {
            let mut piece = None;
            while let Some(frame) = answer.frame().await {
                piece = Some(frame.expect("a piece"));
                tokio::task::yield_now().await;
            }
            piece
        };
        let last = tokio::select! {
            biased;
            last = reading => last,
            () = client.stalls(LONG) => unreachable!("it reads"),
        };
        client.stalls(LONG).await;
        drop(last);
        assert!(tokio::time::timeout(4 * LONG, client.stalls(LONG)).await.is_err(), "all is read");
    }
}
