//! Many streams over one connection, such as the standard streams of `ssh`.

mod frames;
mod session;
pub(crate) mod tree;
pub(crate) mod wire;

use std::future::{pending, poll_fn};
use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, Join};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
pub(crate) use yamux::Mode;

pub(crate) use self::session::{Disconnect, Session};

/// The number of tasks that run over one link.
pub(crate) const TASKS_MAX: u32 = 1024;
/// A task can have three streams: its own, one that stops it, and that of its predecessor, which is
/// still closing.
const STREAMS_MAX: usize = 3 * TASKS_MAX as usize + 8;
/// The least silence that can break a link, and the limit that holds until both sides have agreed
/// on one.
const SILENCE_LIMIT_MIN: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(60));

pub(crate) type Stream = Compat<yamux::Stream>;

/// Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct Link {
    openings: mpsc::Sender<oneshot::Sender<Stream>>,
    accepted: tokio::sync::Mutex<mpsc::Receiver<Stream>>,
    end: watch::Receiver<Option<LinkEnding>>,
    state: Arc<State>,
    is_resumable: bool,
    driver: AbortOnDropHandle<()>,
}

/// What a link shares with the carrier of its bytes.
#[derive(Debug)]
struct State {
    silence: Mutex<Duration>,
    /// The time of the latest frame of a session. It counts the sleep of the machine too.
    heard_at: Mutex<Option<Duration>>,
    is_cut: AtomicBool,
    closed: CancellationToken,
}

/// How a link has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkEnding {
    Closed,
    Silent,
}

impl Link {
    pub(crate) fn new(
        connection: impl AsyncRead + AsyncWrite + Send + 'static,
        mode: Mode,
    ) -> Self {
        let (near, far) = tokio::io::duplex(2 * frames::FRAME_BYTES_MAX);
        let state = State::new();
        let shared = state.clone();
        Self::multiplexed_over(near, mode, state, async move {
            frames::carry_frames(far, connection, &shared).await
        })
    }

    /// Returns a link that outlasts its connections, and the session that takes those.
    pub(crate) fn resumable(mode: Mode) -> (Self, Session) {
        let (near, far) = tokio::io::duplex(2 * frames::FRAME_BYTES_MAX);
        let state = State::new();
        let session = Session::new(far, state.clone());
        (
            Self { is_resumable: true, ..Self::multiplexed_over(near, mode, state, pending()) },
            session,
        )
    }

    fn multiplexed_over(
        plain: DuplexStream,
        mode: Mode,
        state: Arc<State>,
        carry: impl Future<Output = LinkEnding> + Send + 'static,
    ) -> Self {
        let (openings, wanted) = mpsc::channel(1);
        let (accepting, accepted) = mpsc::channel(STREAMS_MAX);
        let (ended, end) = watch::channel(None);
        let closing = state.closed.clone().drop_guard();

        let driver = AbortOnDropHandle::new(althing_spawn::task(async move {
            let _closing = closing;
            let end = tokio::select! {
                end = carry => end,
                () = multiplex(plain, mode, wanted, accepting) => LinkEnding::Closed,
            };
            ended.send_replace(Some(end));
        }));
        Self { openings, accepted: accepted.into(), end, state, is_resumable: false, driver }
    }

    /// Returns both ends of a link within this process.
    pub(crate) fn in_process_pair() -> (Self, Self) {
        let (client, server) = tokio::io::duplex(2 * frames::FRAME_BYTES_MAX);
        (Self::new(client, Mode::Client), Self::new(server, Mode::Server))
    }

    /// Returns the far end of a link that `ssh` or `srun` carries.
    pub(crate) fn over_standard_streams() -> io::Result<Self> {
        Ok(Self::new(standard_streams()?, Mode::Server))
    }

    pub(crate) const fn is_resumable(&self) -> bool {
        self.is_resumable
    }

    /// Returns whether it waits for a further connection.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.state.is_cut.load(Ordering::Relaxed)
    }

    /// Sets how long the other side may send nothing.
    pub(crate) fn set_silence_limit(&self, silence: Duration) {
        *self.state.silence.lock() = silence.max(SILENCE_LIMIT_MIN.0);
    }

    pub(crate) fn silence_limit(&self) -> Duration {
        self.state.silence_limit()
    }

    pub(crate) async fn open_stream(&self) -> io::Result<Stream> {
        let (sender, stream) = oneshot::channel();
        // A failure drops the sender.
        let _ = self.openings.send(sender).await;
        stream.await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    pub(crate) async fn accept_stream(&self) -> io::Result<Stream> {
        self.accepted.lock().await.recv().await.ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }

    pub(crate) fn ended(&self) -> impl Future<Output = LinkEnding> + Send + use<> {
        let mut end = self.end.clone();
        async move {
            let told = end.wait_for(Option::is_some).await.ok().and_then(|end| *end);
            told.unwrap_or(LinkEnding::Closed)
        }
    }

    pub(crate) fn close(&self) {
        self.driver.abort();
    }
}

impl State {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            silence: Mutex::new(SILENCE_LIMIT_MIN.1),
            heard_at: Mutex::default(),
            is_cut: AtomicBool::new(false),
            closed: CancellationToken::new(),
        })
    }

    fn silence_limit(&self) -> Duration {
        *self.silence.lock()
    }
}

pub(crate) fn standard_streams() -> io::Result<Join<File, File>> {
    let input = File::from_std(io::stdin().as_fd().try_clone_to_owned()?.into());
    let output = File::from_std(io::stdout().as_fd().try_clone_to_owned()?.into());
    Ok(tokio::io::join(input, output))
}

async fn multiplex(
    connection: DuplexStream,
    mode: Mode,
    mut wanted: mpsc::Receiver<oneshot::Sender<Stream>>,
    accepting: mpsc::Sender<Stream>,
) {
    let mut config = yamux::Config::default();
    config.set_max_num_streams(STREAMS_MAX).set_split_send_size(frames::FRAME_BYTES_MAX);
    // Each stream is sure of a small receive window, and all streams share 16 MiB more.
    let window = STREAMS_MAX * yamux::DEFAULT_CREDIT as usize + (16 << 20);
    config.set_max_connection_receive_window(Some(window));

    let mut connection = yamux::Connection::new(connection.compat(), config, mode);
    let mut opener = None;

    poll_fn(|context| {
        loop {
            if opener.is_none()
                && let Poll::Ready(next) = wanted.poll_recv(context)
            {
                opener = next;
            }

            if opener.is_some()
                && let Poll::Ready(opened) = connection.poll_new_outbound(context)
            {
                let Some((opener, stream)) = opener.take().zip(opened.ok()) else { break };
                let _ = opener.send(stream.compat());
                continue;
            }

            match std::task::ready!(connection.poll_next_inbound(context)) {
                Some(Ok(stream)) => drop(accepting.try_send(stream.compat())),
                _ => break,
            }
        }
        Poll::Ready(())
    })
    .await;
}
