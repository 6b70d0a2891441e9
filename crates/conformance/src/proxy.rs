//! A TCP proxy that injects network faults.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A TCP proxy in front of one server. It can stall, drop or cut traffic.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    target: watch::Sender<Arc<str>>,
    state: Arc<watch::Sender<State>>,
    /// Signals the currently open connections to hang forever.
    stranded: watch::Sender<()>,
    _accepting: JoinSet<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Whole,
    /// Forwards this number of further messages, in either direction, and then cuts.
    Counted(u32),
    /// Connections stay open, but no data is forwarded.
    Stalled,
    /// Requests are forwarded, and responses are held back.
    Mute,
    /// Open and new connections are closed.
    Cut,
}

impl State {
    /// Counts one message. Returns whether the state changed.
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
    /// Starts a proxy for the server at `target`, on a free loopback port.
    pub async fn open(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
        let address = listener.local_addr().expect("a local address");
        let state = Arc::new(watch::Sender::new(State::Whole));
        let mut accepting = JoinSet::new();
        let stranded = watch::Sender::new(());
        let target = watch::Sender::new(target.into());
        accepting.spawn(accept(listener, target.subscribe(), state.clone(), stranded.subscribe()));
        Self { address, target, state, stranded, _accepting: accepting }
    }

    /// Returns the address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends new connections to another server.
    pub fn redirect(&self, target: &str) {
        self.target.send_replace(target.into());
    }

    /// Holds back all data without closing connections.
    pub fn stall(&self) {
        self.state.send_replace(State::Stalled);
    }

    /// Forwards requests and holds back responses.
    pub fn mute(&self) {
        self.state.send_replace(State::Mute);
    }

    /// Makes the open connections hang forever, as when a router drops their state. New connections
    /// work.
    pub fn strand(&self) {
        self.stranded.send_replace(());
    }

    /// Closes all connections, and each new one until [`Proxy::mend`].
    pub fn cut(&self) {
        self.state.send_replace(State::Cut);
    }

    /// Like [`Proxy::cut`], after forwarding `messages` more messages in either direction.
    pub fn cut_after(&self, messages: u32) {
        self.state.send_replace(State::Counted(messages));
    }

    /// Returns whether the cut scheduled by [`Proxy::cut_after`] is still pending.
    pub fn counts(&self) -> bool {
        matches!(*self.state.borrow(), State::Counted(_))
    }

    /// Waits until the proxy is cut.
    pub async fn is_cut(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.state.subscribe().wait_for(|state| *state == State::Cut).await;
    }

    /// Forwards all data again, including data that was held back.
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
    // Disable Nagle's algorithm, whose delay would be attributed to the engine.
    let _ = (from.set_nodelay(true), to.set_nodelay(true));
    let ((from_read, from_write), (to_read, to_write)) = (from.into_split(), to.into_split());
    // Pinned outside the `select!`, so that the sockets of a hanging connection stay open.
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

/// Forwards one direction until either side closes.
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
