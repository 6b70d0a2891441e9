//! Opens and accepts the connections between peers, with or without TLS.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::frame::{FrameError, FrameReader, FrameWriter};
use super::handshake::Handshake;
use super::resolver::Resolver;
use crate::runtime::listener_set::{Accepted, starts_with_tls};
use crate::runtime::members::address;
use crate::runtime::tls::{
    PeerTls, ReloadingTls, Stream, certificate_allows_server_auth, log_failed_handshake,
    server_name,
};

/// Maximum time that sent bytes may stay unacknowledged before the connection is closed. It is also
/// the TCP keepalive idle time.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which the next address of a name is dialed too (RFC 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub struct Transport {
    tls: Option<Arc<ReloadingTls<PeerTls>>>,
    /// For dialing, if members have a second certificate for that.
    client_tls: Option<Arc<ReloadingTls<PeerTls>>>,
    plain_text: PlainText,
    /// The known peer URLs.
    urls: Mutex<BTreeSet<String>>,
    /// Why each address was of no use at the last attempt.
    obstacles: Mutex<BTreeMap<String, String>>,
    pub(super) resolver: Resolver,
}

/// When a node that has a certificate dials without TLS.
#[derive(Clone, Copy, Debug, Default)]
pub enum PlainText {
    #[default]
    Never,
    /// If the peer's URL has `http`, and TLS fails. Such a URL can be older than the peer's TLS.
    ForHttpUrls,
    /// The node listens without TLS itself, so only an `https` URL makes it try TLS first.
    Usually,
}

pub(super) struct Connection {
    pub(super) reader: FrameReader<ReadHalf<Stream>>,
    pub(super) writer: WriteHalf<Stream>,
}

impl Transport {
    pub fn new(tls: Option<Arc<ReloadingTls<PeerTls>>>, plain_text: PlainText) -> Self {
        Self { tls, plain_text, ..Self::default() }
    }

    /// Dials with a second certificate, and accepts such ones, which only a client may use.
    #[must_use]
    pub fn with_client_tls(self, client_tls: Option<Arc<ReloadingTls<PeerTls>>>) -> Self {
        Self { client_tls, ..self }
    }

    /// Replaces what it knows of the schemes of these URLs' addresses.
    pub fn learn_urls(&self, urls: impl IntoIterator<Item = String>) {
        let mut known = self.urls.lock();
        for url in urls {
            known.retain(|earlier| address(earlier) != address(&url));
            known.insert(url.trim_end_matches('/').to_owned());
        }
    }

    /// Adds to an error's message what keeps this node from its peers.
    pub(crate) fn append_peer_errors(&self, message: &str) -> String {
        let add = |text, (address, why)| format!("{text}; {address}: {why}");
        self.obstacles.lock().iter().fold(message.to_owned(), add)
    }

    /// Records the outcome of an attempt. Returns an obstacle that is new, and so worth a log line.
    pub(super) fn record_attempt(&self, address: &str, obstacle: Option<String>) -> Option<String> {
        const TRACKED_ADDRESSES_MAX: usize = 1024;
        let mut obstacles = self.obstacles.lock();
        let last = obstacles.remove(address);
        if obstacles.len() >= TRACKED_ADDRESSES_MAX {
            obstacles.clear();
        }
        obstacles.insert(address.to_owned(), obstacle.clone()?);
        obstacle.filter(|obstacle| Some(obstacle) != last.as_ref())
    }

    /// Sends a handshake to `HOST:PORT`, and returns the response. `limit` excludes the look-up.
    pub(super) async fn dial(
        &self,
        address: &str,
        handshake: &Handshake,
        limit: Duration,
    ) -> Result<(Connection, Vec<u8>), String> {
        let candidates = self.resolver.resolve(address).await?;
        let mut first_error = None;

        for tls in self.tls_modes_to_try(address) {
            let stream = with_timeout(limit, connect_to_any(&candidates)).await?;
            let exchange = async {
                let mut connection =
                    Connection::new(start_tls_if_configured(tls, address, stream).await?);
                let response = connection.exchange_handshake(handshake).await?;
                Ok((connection, response))
            };
            match with_timeout(limit, exchange).await {
                Ok(answered) => {
                    if tls.is_none() && matches!(self.plain_text, PlainText::ForHttpUrls) {
                        tracing::warn!("the connection to the peer http://{address} has no TLS");
                    }
                    return Ok(answered);
                }
                Err(why) => _ = first_error.get_or_insert(why),
            }
        }
        Err(first_error.unwrap_or_default())
    }

    pub(super) async fn has_open_port(&self, address: &str, limit: Duration) -> bool {
        let Ok(candidates) = self.resolver.resolve(address).await else { return false };
        with_timeout(limit, connect_to_any(&candidates)).await.is_ok()
    }

    pub(super) async fn accept(&self, accepted: Accepted) -> io::Result<Connection> {
        let wants_tls = accepted.wants_tls().await?;
        let Accepted { stream, address, .. } = accepted;
        configure_socket(&stream)?;

        let Some(tls) = self.tls.as_ref().filter(|_| wants_tls) else {
            if starts_with_tls(&stream).await? {
                return Err(io::Error::other("the peer uses TLS, and this port does not"));
            }
            return Ok(Connection::new(Either::Left(stream)));
        };

        let accepted = tls.get().acceptor.accept(stream).await;
        let stream = accepted
            .and_then(|stream| tls.admit(stream.into()))
            .inspect_err(|error| log_failed_handshake("peer", Some(address), error))?;

        let needs_server_use = tls.has_authorities() && self.client_tls.is_none();
        if needs_server_use && !certificate_allows_server_auth(&stream) {
            tracing::warn!("rejected a peer that presented a client certificate");
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Connection::new(stream))
    }

    /// Returns the ways to try, in order. `None` is plain TCP.
    fn tls_modes_to_try(&self, address: &str) -> Vec<Option<&ReloadingTls<PeerTls>>> {
        let tls = self.client_tls.as_deref().or(self.tls.as_deref());
        let has_scheme = |scheme| self.urls.lock().contains(&format!("{scheme}://{address}"));
        match self.plain_text {
            _ if tls.is_none() => vec![None],
            PlainText::ForHttpUrls if has_scheme("http") => vec![tls, None],
            PlainText::Never | PlainText::ForHttpUrls => vec![tls],
            PlainText::Usually if has_scheme("https") => vec![tls, None],
            PlainText::Usually => vec![None, tls],
        }
    }
}

impl Connection {
    fn new(stream: Stream) -> Self {
        let (reader, writer) = split(stream);
        Self { reader: FrameReader::new(reader), writer }
    }

    /// Sends one frame.
    pub(super) async fn send(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), FrameError> {
        let mut frame = Vec::new();
        FrameWriter::write(&mut frame, encode);
        self.writer.write_all(&frame).await?;
        Ok(self.writer.flush().await?)
    }

    /// Sends a handshake, and returns the response.
    pub(super) async fn exchange_handshake(
        &mut self,
        handshake: &Handshake,
    ) -> Result<Vec<u8>, String> {
        self.send(|payload| handshake.encode(payload)).await.map_err(|error| error.to_string())?;
        self.reader.next().await.map(<[u8]>::to_vec).map_err(|error| error.to_string())
    }
}

pub(super) async fn with_timeout<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    timeout(limit, step).await.map_err(|_| "timed out waiting for a response")?
}

/// Races the addresses, because one can drop all packets.
async fn connect_to_any(candidates: &[SocketAddr]) -> Result<TcpStream, String> {
    let mut candidates = candidates.iter().copied();
    let mut attempts = FuturesUnordered::new();
    let mut why = "the name has no address".to_owned();
    loop {
        attempts.extend(candidates.next().map(TcpStream::connect));
        match timeout(NEXT_ADDRESS_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => why = error.to_string(),
            Ok(None) => return Err(why),
            Err(_) => {}
        }
    }
}

async fn start_tls_if_configured(
    tls: Option<&ReloadingTls<PeerTls>>,
    address: &str,
    stream: TcpStream,
) -> Result<Stream, String> {
    configure_socket(&stream).map_err(|error| error.to_string())?;
    let Some(tls) = tls else { return Ok(Either::Left(stream)) };
    let name = server_name(address).map_err(|error| error.to_string())?;
    let dialed = tls.get().connector.connect(name, stream).await;
    dialed
        .and_then(|stream| tls.admit(stream.into()))
        .map_err(|error| format!("TLS handshake failed: {error}"))
}

/// Sets TCP options that disable Nagle's algorithm and detect a dead peer within seconds.
fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(TCP_TIMEOUT).with_interval(TCP_TIMEOUT / 5);
    socket.set_tcp_keepalive(&keepalive)?;
    althing_os::socket::limit_unacknowledged_time(&socket, TCP_TIMEOUT)
}
