//! Carries the bytes of a link over one connection after another, and loses or repeats none.
//!
//! A frame has a length, its number, the number of frames that its sender has received, and that
//! many bytes. An empty frame is a heartbeat, and has no number of its own. Each side keeps a frame
//! until the other has it, and sends the kept ones again at the start of a connection.

use std::collections::VecDeque;
use std::io::{self, Cursor};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use althing_engine_api::clock;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, DuplexStream,
    ReadHalf, WriteHalf, split,
};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::frames::{FRAME_BYTES_MAX, HEARTBEAT_INTERVAL, read_with_progress};
use super::{LinkEnding, State};

const HEADER_BYTES: usize = 24;
/// The length that says that the link is closed, so that the other side waits for no further
/// connection.
const CLOSE_MARK: u64 = u64::MAX;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const MISSED_HEARTBEATS_TIME: Duration = HEARTBEAT_INTERVAL.saturating_mul(4);
/// The size of the frames that a side keeps before it stops sending.
const UNACKED_BYTES_MAX: usize = 32 << 20;
/// A side that only receives confirms after this many frames.
const FRAMES_PER_ACK: u64 = 16;

/// Carries the bytes of a [`Link`](super::Link). Dropping it closes the link.
pub(crate) struct Session {
    outgoing: Outgoing,
    incoming: Incoming,
    counts: ReceiveProgress,
    state: Arc<State>,
}

/// How a connection has broken.
pub(crate) struct Disconnect {
    pub(crate) end: LinkEnding,
    /// Whether the other side has sent anything over it.
    pub(crate) was_answered: bool,
}

struct Outgoing {
    plain: ReadHalf<DuplexStream>,
    /// The frames that the other side may lack, and the number of the first.
    kept: VecDeque<Vec<u8>>,
    first: u64,
    kept_bytes: usize,
}

struct Incoming {
    plain: WriteHalf<DuplexStream>,
    /// What the link has yet to read of the latest frame.
    rest: Cursor<Vec<u8>>,
}

/// What the receiving half tells the sending half.
#[derive(Default)]
struct ReceiveProgress {
    received: AtomicU64,
    confirmed: AtomicU64,
    wake: Notify,
}

impl Session {
    pub(super) fn new(plain: DuplexStream, state: Arc<State>) -> Self {
        let (from, to) = split(plain);
        Self {
            outgoing: Outgoing { plain: from, kept: VecDeque::new(), first: 0, kept_bytes: 0 },
            incoming: Incoming { plain: to, rest: Cursor::default() },
            counts: ReceiveProgress::default(),
            state,
        }
    }

    /// Uses a connection until either side closes the link. It can be cancelled.
    pub(crate) async fn use_connection(
        &mut self,
        connection: impl AsyncRead + AsyncWrite,
    ) -> Result<(), Disconnect> {
        let Self { outgoing, incoming, counts, state } = self;
        let (reader, writer) = split(connection);
        let heard_before = *state.heard_at.lock();

        let stuck = async {
            state.closed.cancelled().await;
            sleep(CLOSE_TIMEOUT).await;
        };
        let carried = tokio::select! {
            biased;
            received = incoming.receive(reader, counts, state) => received,
            sent = outgoing.send(writer, counts) => sent,
            () = stuck => Ok(()),
        };
        let Err(error) = carried else { return Ok(()) };

        state.is_cut.store(true, Ordering::Relaxed);
        let heard_at = state.heard_at.lock().filter(|time| Some(*time) != heard_before);
        let has_slept = heard_at.is_some_and(|time| clock::since(time) > state.silence_limit());
        let is_silent = has_slept || error.kind() == io::ErrorKind::TimedOut;
        Err(Disconnect {
            end: if is_silent { LinkEnding::Silent } else { LinkEnding::Closed },
            was_answered: heard_at.is_some(),
        })
    }

    /// Resolves when this side has closed the link.
    pub(crate) async fn closed(&self) {
        self.state.closed.cancelled().await;
    }

    /// Returns a function that tells whether the other side has missed several heartbeats.
    pub(crate) fn heartbeat_check(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let state = self.state.clone();
        move || state.heard_at.lock().is_none_or(|time| clock::since(time) > MISSED_HEARTBEATS_TIME)
    }

    pub(crate) fn silence_limit(&self) -> Duration {
        self.state.silence_limit()
    }
}

impl Outgoing {
    async fn send(
        &mut self,
        mut to: impl AsyncWrite + Unpin,
        counts: &ReceiveProgress,
    ) -> io::Result<()> {
        for frame in &self.kept {
            to.write_all(frame).await?;
        }

        let mut buffer = vec![0; FRAME_BYTES_MAX];
        let mut count = 0;
        loop {
            let frame = self.encode_frame(count as u64, &buffer[..count], counts);
            if count == 0 {
                to.write_all(&frame).await?;
            } else {
                self.kept_bytes += frame.len();
                to.write_all(self.kept.push_back_mut(frame)).await?;
            }
            to.flush().await?;

            self.drop_acked_frames(counts.confirmed.load(Ordering::Relaxed));
            let has_room = self.kept_bytes < UNACKED_BYTES_MAX;
            count = tokio::select! {
                read = self.plain.read(&mut buffer), if has_room => match read? {
                    0 => break,
                    count => count,
                },
                _ = timeout(HEARTBEAT_INTERVAL, counts.wake.notified()) => 0,
            };
        }

        to.write_all(&self.encode_frame(CLOSE_MARK, &[], counts)).await?;
        to.flush().await
    }

    fn encode_frame(&self, length: u64, payload: &[u8], counts: &ReceiveProgress) -> Vec<u8> {
        let number = self.first + self.kept.len() as u64;
        let received = counts.received.load(Ordering::Relaxed);
        [&length.to_be_bytes()[..], &number.to_be_bytes(), &received.to_be_bytes(), payload]
            .concat()
    }

    fn drop_acked_frames(&mut self, confirmed: u64) {
        while self.first < confirmed
            && let Some(frame) = self.kept.pop_front()
        {
            self.first += 1;
            self.kept_bytes -= frame.len();
        }
    }
}

impl Incoming {
    async fn receive(
        &mut self,
        from: impl AsyncRead + Unpin,
        counts: &ReceiveProgress,
        state: &State,
    ) -> io::Result<()> {
        let mut from = BufReader::with_capacity(2 * (HEADER_BYTES + FRAME_BYTES_MAX), from);
        loop {
            // This write fails once this side has closed the link. The sending half then tells the
            // other side.
            let _ = self.plain.write_all_buf(&mut self.rest).await;

            let mut header = [0; HEADER_BYTES];
            read_with_progress(&mut from, &mut header, state.silence_limit()).await?;
            let [length, number, confirmed] =
                std::array::from_fn(|at| u64::from_be_bytes(header.as_chunks().0[at]));
            let expected = counts.received.load(Ordering::Relaxed);
            if length == CLOSE_MARK {
                return Ok(());
            }
            if length > FRAME_BYTES_MAX as u64 || number > expected {
                return Err(io::ErrorKind::InvalidData.into());
            }

            let mut payload = vec![0; length as usize];
            read_with_progress(&mut from, &mut payload, state.silence_limit()).await?;
            *state.heard_at.lock() = Some(clock::now());
            state.is_cut.store(false, Ordering::Relaxed);
            counts.confirmed.fetch_max(confirmed, Ordering::Relaxed);

            if length > 0 && number == expected {
                self.rest = Cursor::new(payload);
                counts.received.store(expected + 1, Ordering::Relaxed);
                if expected.is_multiple_of(FRAMES_PER_ACK) {
                    counts.wake.notify_one();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{copy, duplex};

    use super::*;
    use crate::link::{Link, Mode};

    /// Connects both sessions until `bytes` have passed one way, and loses what is under way.
    async fn connect(near: &mut Session, far: &mut Session, bytes: u64) -> bool {
        let (near_end, near_wire) = duplex(5000);
        let (far_end, far_wire) = duplex(5000);
        let wire = async move {
            let (from_near, mut to_near) = split(near_wire);
            let (from_far, mut to_far) = split(far_wire);
            let mut from_near = from_near.take(bytes);
            let mut from_far = from_far.take(bytes);
            tokio::select! {
                _ = copy(&mut from_near, &mut to_far) => {}
                _ = copy(&mut from_far, &mut to_near) => {}
            }
        };
        let (near, far, ()) =
            tokio::join!(near.use_connection(near_end), far.use_connection(far_end), wire);
        near.is_ok() && far.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn each_byte_arrives_once_wherever_connections_break() {
        let (client, mut near) = Link::resumable(Mode::Client);
        let (server, mut far) = Link::resumable(Mode::Server);
        let data = Vec::from_iter((0..1_000_000_u32).flat_map(u32::to_be_bytes));

        let echo = async {
            let (mut from, mut to) = split(server.accept_stream().await?);
            copy(&mut from, &mut to).await
        };
        let exchange = async {
            let (mut from, mut to) = split(client.open_stream().await?);
            let mut echoed = vec![0; data.len()];
            tokio::try_join!(to.write_all(&data), from.read_exact(&mut echoed))?;
            client.close();
            io::Result::Ok(echoed)
        };
        let reconnect = async {
            let mut breaks = 0;
            while !connect(&mut near, &mut far, 300_000 + breaks * 7919).await {
                breaks += 1;
            }
            drop(far);
            breaks
        };

        let all =
            timeout(Duration::from_secs(600), async { tokio::join!(exchange, reconnect, echo) });
        let (echoed, breaks, _) = all.await.expect("both sides learn of the end");
        assert!(echoed.expect("the stream never breaks") == data);
        assert!(breaks >= 10, "{breaks}");
    }
}
