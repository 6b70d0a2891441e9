//! Accepts connections from several listening sockets.

use std::future::poll_fn;
use std::io;
use std::net::{self, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, UnixListener};

/// A listening TCP or Unix socket. Create it with `from`.
#[derive(Debug)]
pub struct Socket {
    listener: Listener<net::TcpListener, unix::net::UnixListener>,
    security: TlsUse,
}

/// Whether the connections of a socket use the TLS of its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TlsUse {
    Tls,
    Plain,
    /// The first bytes of each connection decide.
    Either,
}

#[derive(Debug)]
enum Listener<T = TcpListener, U = UnixListener> {
    Tcp(T),
    Unix(U),
}

/// The listen backlog. With the default of 128, a burst of connections waits a second for SYN
/// retransmission.
const LISTEN_BACKLOG: i32 = 4096;

impl Socket {
    /// Exempts the socket from the TLS of its service.
    pub fn without_tls(self) -> Self {
        Self { security: TlsUse::Plain, ..self }
    }

    /// Lets each connection choose whether it uses the TLS of its service.
    pub fn with_optional_tls(self) -> Self {
        Self { security: TlsUse::Either, ..self }
    }

    #[doc(hidden)]
    pub fn is_plain(&self) -> bool {
        self.security == TlsUse::Plain
    }

    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        let listener = match &self.listener {
            Listener::Tcp(socket) => Listener::Tcp(socket.try_clone()?),
            Listener::Unix(socket) => Listener::Unix(socket.try_clone()?),
        };
        Ok(Self { listener, security: self.security })
    }

    /// Returns the address of a TCP socket.
    #[doc(hidden)]
    pub fn tcp_address(&self) -> Option<SocketAddr> {
        match &self.listener {
            Listener::Tcp(socket) => socket.local_addr().ok(),
            Listener::Unix(_) => None,
        }
    }

    fn into_async_listener(self) -> io::Result<(Listener, TlsUse)> {
        let socket = match &self.listener {
            Listener::Tcp(socket) => SockRef::from(socket),
            Listener::Unix(socket) => SockRef::from(socket),
        };
        socket.set_nonblocking(true)?;
        socket.listen(LISTEN_BACKLOG)?;
        let listener = match self.listener {
            Listener::Tcp(socket) => Listener::Tcp(socket.try_into()?),
            Listener::Unix(socket) => Listener::Unix(socket.try_into()?),
        };
        Ok((listener, self.security))
    }
}

impl From<net::TcpListener> for Socket {
    fn from(socket: net::TcpListener) -> Self {
        Self { listener: Listener::Tcp(socket), security: TlsUse::Tls }
    }
}

impl From<unix::net::UnixListener> for Socket {
    fn from(socket: unix::net::UnixListener) -> Self {
        Self { listener: Listener::Unix(socket), security: TlsUse::Tls }
    }
}

/// The listening sockets of one service.
#[derive(Debug)]
pub struct ListenerSet {
    sockets: Vec<(Listener, TlsUse)>,
    /// The socket that is polled first. It rotates, so that a busy socket starves no other.
    next: usize,
}

/// A new connection.
pub struct Accepted {
    /// A connection of a Unix socket has this type too, because reading, peeking and writing are
    /// the same system calls. TCP's options fail on it.
    pub stream: TcpStream,
    /// The other side. That of a Unix socket counts as loopback.
    pub address: SocketAddr,
    security: TlsUse,
}

impl Accepted {
    /// Returns whether it uses TLS, if the service has that. It may wait for the first bytes.
    pub async fn wants_tls(&self) -> io::Result<bool> {
        match self.security {
            TlsUse::Either => starts_with_tls(&self.stream).await,
            security => Ok(security == TlsUse::Tls),
        }
    }
}

/// Waits for the first bytes, and returns whether they start a TLS handshake record.
pub async fn starts_with_tls(stream: &TcpStream) -> io::Result<bool> {
    /// The record's type and major version (RFC 8446 section 5.1).
    const TLS_RECORD_START: [u8; 2] = [22, 3];
    let mut first = TLS_RECORD_START;
    stream.peek(&mut first).await?;
    Ok(first == TLS_RECORD_START)
}

impl ListenerSet {
    /// Registers the sockets with the current runtime.
    pub fn new(sockets: Vec<impl Into<Socket>>) -> io::Result<Self> {
        let sockets = sockets.into_iter().map(|socket| socket.into().into_async_listener());
        Ok(Self { sockets: sockets.collect::<io::Result<_>>()?, next: 0 })
    }

    /// Waits for a connection on any socket. Cancelling the call loses no connection.
    pub async fn accept(&mut self) -> io::Result<Accepted> {
        poll_fn(|context| {
            for _ in 0..self.sockets.len() {
                let (socket, security) = &self.sockets[self.next];
                self.next = (self.next + 1) % self.sockets.len();
                if let Poll::Ready(accepted) = socket.poll_accept(context) {
                    let (stream, address) = accepted?;
                    return Poll::Ready(Ok(Accepted { stream, address, security: *security }));
                }
            }
            Poll::Pending
        })
        .await
    }
}

impl Listener {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        match self {
            Self::Tcp(socket) => socket.poll_accept(context),
            Self::Unix(socket) => {
                let (stream, _) = ready!(socket.poll_accept(context))?;
                let stream = TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())?;
                Poll::Ready(Ok((stream, (Ipv4Addr::LOCALHOST, 0).into())))
            }
        }
    }
}

impl From<TcpListener> for ListenerSet {
    fn from(socket: TcpListener) -> Self {
        Self { sockets: vec![(Listener::Tcp(socket), TlsUse::Tls)], next: 0 }
    }
}
