use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Stands between clients and one server, and can fail as a network does.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    target: watch::Sender<Arc<str>>,
    state: Arc<watch::Sender<State>>,
    /// Changes when those connections that are open are to hang for ever.
    stranded: watch::Sender<()>,
    _accepting: JoinSet<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Whole,
    /// So many more messages get through, whoever says them; then it is cut.
    Counted(u32),
    /// Connections stay, and nothing gets through them.
    Stalled,
    /// What clients say gets through, and no answer.
    Mute,
    /// Connections are closed, and new ones with them.
    Cut,
}

impl State {
    /// One more message came; whether that changes something.
    const fn count(&mut self) -> bool {
        let Self::Counted(left) = self else { return false };
        *self = match left.checked_sub(1) {
            Some(left) => Self::Counted(left),
            None => Self::Cut,
        };
        true
    }
}

impl Proxy {
    /// A proxy of whoever listens at `target`.
    pub async fn open(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
        let address = listener.local_addr().expect("it is bound");
        let state = Arc::new(watch::Sender::new(State::Whole));
        let mut accepting = JoinSet::new();
        let stranded = watch::Sender::new(());
        let target = watch::Sender::new(target.into());
        accepting.spawn(accept(listener, target.subscribe(), state.clone(), stranded.subscribe()));
        Self { address, target, state, stranded, _accepting: accepting }
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends new connections to another server.
    pub fn redirect(&self, target: &str) {
        self.target.send_replace(target.into());
    }

    /// Lets nothing through any more, and tells nobody.
    pub fn stall(&self) {
        self.state.send_replace(State::Stalled);
    }

    /// Lets requests through, and holds the answers back.
    pub fn mute(&self) {
        self.state.send_replace(State::Mute);
    }

    /// Lets nothing more through the connections that are open, for ever, and tells nobody: as a
    /// router that has forgotten them. New ones work.
    pub fn strand(&self) {
        self.stranded.send_replace(());
    }

    /// Closes every connection, and each new one.
    pub fn cut(&self) {
        self.state.send_replace(State::Cut);
    }

    /// As [`Proxy::cut`], once so many more messages got through, whoever said them.
    pub fn cut_after(&self, messages: u32) {
        self.state.send_replace(State::Counted(messages));
    }

    /// Whether it still counts, so that fewer messages got through than were allowed.
    pub fn counts(&self) -> bool {
        matches!(*self.state.borrow(), State::Counted(_))
    }

    /// Waits until it is cut.
    pub async fn is_cut(&self) {
        // It ends with the proxy, which is here.
        let _ = self.state.subscribe().wait_for(|state| *state == State::Cut).await;
    }

    /// Lets everything through again, with what was held back.
    pub fn mend(&self) {
        self.state.send_replace(State::Whole);
    }
}

async fn accept(
    listener: TcpListener,
    target: watch::Receiver<Arc<str>>,
    state: Arc<watch::Sender<State>>,
    mut stranded: watch::Receiver<()>,
) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((stream, _)) = listener.accept().await else { continue };
        stranded.mark_unchanged();
        connections.spawn(carry(stream, target.borrow().clone(), state.clone(), stranded.clone()));
    }
}

async fn carry(
    from: TcpStream,
    target: Arc<str>,
    state: Arc<watch::Sender<State>>,
    mut stranded: watch::Receiver<()>,
) {
    if *state.borrow() == State::Cut {
        return;
    }
    let Ok(to) = TcpStream::connect(&*target).await else { return };
    // A delay of our own would be measured as the engine's.
    let _ = (from.set_nodelay(true), to.set_nodelay(true));
    let ((from_read, from_write), (to_read, to_write)) = (from.into_split(), to.into_split());
    // They outlive the choice between them: what is stranded stays open.
    let there = pin!(pass_on(from_read, to_write, &state, true));
    let back = pin!(pass_on(to_read, from_write, &state, false));
    let mut watched = state.subscribe();
    let is_stranded = tokio::select! {
        () = there => false,
        () = back => false,
        _ = watched.wait_for(|state| *state == State::Cut) => false,
        _ = stranded.changed() => true,
    };
    if is_stranded {
        std::future::pending().await
    }
}

/// Carries one direction until either end closes.
async fn pass_on(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    state: &watch::Sender<State>,
    is_request: bool,
) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let is_open = |state: &State| match state {
            State::Whole | State::Counted(_) => true,
            State::Mute => is_request,
            State::Stalled | State::Cut => false,
        };
        state.send_if_modified(State::count);
        if state.subscribe().wait_for(is_open).await.is_err()
            || to.write_all(&buffer[..length]).await.is_err()
        {
            return;
        }
    }
}
