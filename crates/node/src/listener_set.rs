//! Accepts connections from several listening sockets.

use std::future::poll_fn;
use std::io;
use std::net::{self, SocketAddr};
use std::task::Poll;

use tokio::net::{TcpListener, TcpStream};

/// The listening sockets of one service.
#[derive(Debug)]
pub(crate) struct ListenerSet {
    /// The sockets, each with its [`Accepted::is_plain`].
    sockets: Vec<(TcpListener, bool)>,
    /// The socket that is polled first. It rotates, so that a busy socket starves no other.
    next: usize,
}

/// A new connection.
pub(crate) struct Accepted {
    pub(crate) stream: TcpStream,
    pub(crate) address: SocketAddr,
    /// Whether its socket is exempt from the TLS of the service.
    pub(crate) is_plain: bool,
}

impl ListenerSet {
    /// Registers non-blocking sockets with the current runtime. Those in `plain` never use TLS.
    pub(crate) fn new(
        sockets: Vec<net::TcpListener>,
        plain: Vec<net::TcpListener>,
    ) -> io::Result<Self> {
        let sockets = sockets.into_iter().map(|socket| (socket, false));
        let sockets = sockets.chain(plain.into_iter().map(|socket| (socket, true)));
        let sockets = sockets.map(|(socket, is_plain)| Ok((socket.try_into()?, is_plain)));
        Ok(Self { sockets: sockets.collect::<io::Result<_>>()?, next: 0 })
    }

    /// Waits for a connection on any socket. Cancelling the call loses no connection.
    pub(crate) async fn accept(&mut self) -> io::Result<Accepted> {
        poll_fn(|context| {
            for _ in 0..self.sockets.len() {
                let (socket, is_plain) = &self.sockets[self.next];
                self.next = (self.next + 1) % self.sockets.len();
                if let Poll::Ready(accepted) = socket.poll_accept(context) {
                    let (stream, address) = accepted?;
                    return Poll::Ready(Ok(Accepted { stream, address, is_plain: *is_plain }));
                }
            }
            Poll::Pending
        })
        .await
    }
}

impl From<TcpListener> for ListenerSet {
    fn from(socket: TcpListener) -> Self {
        Self { sockets: vec![(socket, false)], next: 0 }
    }
}
