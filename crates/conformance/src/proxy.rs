//! A TCP proxy that injects network faults.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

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
    hang: watch::Sender<()>,
    replacements: Arc<Replacements>,
    _accepting: JoinSet<()>,
}

/// Pairs of a text in responses and its replacement, of equal length.
type Replacements = OnceLock<Vec<(String, String)>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Forwarding,
    /// Forwards each response after this time.
    Slow(Duration),
    /// Forwards this number of further messages, in either direction, and then cuts.
    CutAfter(u32),
    /// Connections stay open, but no data is forwarded.
    Stalled,
    /// Requests are forwarded, and responses are held back.
    Mute,
    /// Open and new connections are closed.
    Cut,
}

impl State {
    /// Counts one message. Returns whether the state changed.
    const fn count_message(&mut self) -> bool {
        let Self::CutAfter(left) = self else { return false };
        *self = match left.checked_sub(1) {
            Some(left) => Self::CutAfter(left),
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
        let state = Arc::new(watch::Sender::new(State::Forwarding));
        let mut accepting = JoinSet::new();
        let hang = watch::Sender::new(());
        let target = watch::Sender::new(target.into());
        let replacements = Arc::<Replacements>::default();
        let targets = target.subscribe();
        let hangs = hang.subscribe();
        accepting.spawn(accept(listener, targets, state.clone(), hangs, replacements.clone()));
        Self { address, target, state, hang, replacements, _accepting: accepting }
    }

    /// Replaces the servers' ports with those of their proxies in Redis's responses. Otherwise a
    /// sentinel or a cluster node would send the client around the proxies.
    pub(crate) fn hide_redis_ports(proxies: &[Self]) {
        let mut pairs = Vec::new();
        for proxy in proxies {
            let target: SocketAddr = proxy.target.borrow().parse().expect("an IP address");
            // A port is a number, the end of an address, or a string.
            for start in [':', '\n'] {
                let text = |address: SocketAddr| format!("{start}{}\r\n", address.port());
                pairs.push((text(target), text(proxy.address)));
            }
        }
        for proxy in proxies {
            proxy.replacements.set(pairs.clone()).expect("the ports are hidden once");
        }
    }

    /// Returns the address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends new connections to another server.
    pub fn redirect(&self, target: &str) {
        self.target.send_replace(target.into());
    }

    /// Delays each response.
    pub fn slow_down(&self, delay: Duration) {
        self.state.send_replace(State::Slow(delay));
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
    pub fn hang_connections(&self) {
        self.hang.send_replace(());
    }

    /// Closes all connections, and each new one until [`Proxy::heal`].
    pub fn cut(&self) {
        self.state.send_replace(State::Cut);
    }

    /// Like [`Proxy::cut`], after forwarding `messages` more messages in either direction.
    pub fn cut_after(&self, messages: u32) {
        self.state.send_replace(State::CutAfter(messages));
    }

    /// Returns whether the cut scheduled by [`Proxy::cut_after`] is still pending.
    pub fn is_cut_pending(&self) -> bool {
        matches!(*self.state.borrow(), State::CutAfter(_))
    }

    /// Waits until the proxy is cut.
    pub async fn wait_until_cut(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.state.subscribe().wait_for(|state| *state == State::Cut).await;
    }

    /// Forwards all data again, including data that was held back.
    pub fn heal(&self) {
        self.state.send_replace(State::Forwarding);
    }
}

async fn accept(
    listener: TcpListener,
    target: watch::Receiver<Arc<str>>,
    state: Arc<watch::Sender<State>>,
    mut hang: watch::Receiver<()>,
    replacements: Arc<Replacements>,
) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((stream, _)) = listener.accept().await else { continue };
        hang.mark_unchanged();
        connections.spawn(serve_connection(
            stream,
            target.borrow().clone(),
            state.clone(),
            hang.clone(),
            replacements.clone(),
        ));
    }
}

async fn serve_connection(
    from: TcpStream,
    target: Arc<str>,
    state: Arc<watch::Sender<State>>,
    mut hang: watch::Receiver<()>,
    replacements: Arc<Replacements>,
) {
    if *state.borrow() == State::Cut {
        return;
    }
    let Ok(to) = TcpStream::connect(&*target).await else { return };
    // Disable Nagle's algorithm, whose delay would be attributed to the engine.
    let _ = (from.set_nodelay(true), to.set_nodelay(true));
    let (from_read, from_write) = from.into_split();
    let (to_read, to_write) = to.into_split();
    // Pinned outside the `select!`, so that the sockets of a hanging connection stay open.
    let requests = pin!(forward(from_read, to_write, &state, true, &[]));
    let replacements = replacements.get().map_or(&[][..], Vec::as_slice);
    let responses = pin!(forward(to_read, from_write, &state, false, replacements));
    let mut watched = state.subscribe();
    let is_hanging = tokio::select! {
        () = requests => false,
        () = responses => false,
        _ = watched.wait_for(|state| *state == State::Cut) => false,
        _ = hang.changed() => true,
    };
    if is_hanging {
        std::future::pending().await
    }
}

/// Forwards one direction until either side closes.
async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    state: &watch::Sender<State>,
    is_request: bool,
    replacements: &[(String, String)],
) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        for (old, new) in replacements {
            while let Some(at) =
                buffer[..length].windows(old.len()).position(|it| it == old.as_bytes())
            {
                buffer[at..at + old.len()].copy_from_slice(new.as_bytes());
            }
        }
        let is_open = |state: &State| match state {
            State::Forwarding | State::Slow(_) | State::CutAfter(_) => true,
            State::Mute => is_request,
            State::Stalled | State::Cut => false,
        };
        let current = *state.borrow();
        if let State::Slow(delay) = current
            && !is_request
        {
            tokio::time::sleep(delay).await;
        }
        state.send_if_modified(State::count_message);
        if state.subscribe().wait_for(is_open).await.is_err()
            || to.write_all(&buffer[..length]).await.is_err()
        {
            return;
        }
    }
}
