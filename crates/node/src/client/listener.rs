//! Accepts client connections and serves each one in a task.
//!
//! One port serves HTTP/1.1 (curl, the JSON gateway, Prometheus) and HTTP/2 (gRPC). The first bytes
//! of a connection select the protocol, also under TLS. The number of connections is limited, and
//! so are the streams, buffered bytes and idle time of each.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use althing_replication::runtime::connection_limit::{ConnectionLimiter, Slot};
use althing_replication::runtime::listener_set::{Accepted, ListenerSet, starts_with_tls};
use althing_replication::runtime::tls::{
    ReloadingTls, Stream, certificate_common_name, log_failed_handshake,
};
use futures_util::FutureExt as _;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{SetOnce, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::connection_service::{ClientInfo, ConnectionService};
use super::credentials::ClientAddress;
use super::deferred_flush::DeferredFlush;
use super::rewind::Rewind;
use super::{CertificateName, Limits, Services, starting};
use crate::handle::Handle;
use crate::life::Life;
use crate::tls::ClientTls;

/// What a listener knows before its node has started.
pub(crate) struct Port {
    pub(crate) tls: Option<Arc<ReloadingTls<ClientTls>>>,
    pub(crate) life: watch::Receiver<Life>,
    pub(crate) limits: Limits,
    /// Whether every connection is that of a probe or a scraper.
    pub(crate) is_for_monitoring: bool,
}

/// Serves clients until `shutdown` resolves, then waits for requests in flight. While the node
/// starts, probes get an answer and other connections wait.
///
/// Requires a Tokio runtime of either flavor with I/O and timers enabled.
pub(crate) async fn serve(
    listeners: impl Into<ListenerSet>,
    port: Port,
    build: impl FnOnce(Handle) -> Services,
    shutdown: impl Future<Output = ()>,
) {
    let mut listeners = listeners.into();
    let (closing, _) = watch::channel(Shutdown::No);
    let mut started = pin!(Life::serving(port.life.clone()).map(build).fuse());
    let server = Arc::new(Server::new(port));
    let mut shutdown = pin!(shutdown);
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown => break,
            services = &mut started => {
                let _ = server.services.set(services);
                continue;
            }
            accepted = listeners.accept() => accepted,
        };
        match accepted {
            Ok(accepted) => server.spawn_connection(accepted, &closing),
            Err(error) => back_off_after_accept_error(&error).await,
        }
    }
    drop(listeners);
    closing.send_replace(Shutdown::AfterRequestsInFlight);
    if timeout(server.port.limits.shutdown_grace, closing.closed()).await.is_err() {
        closing.send_replace(Shutdown::Now);
        closing.closed().await;
    }
}

/// The shutdown signal for connection tasks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    No,
    AfterRequestsInFlight,
    Now,
}

struct Server {
    services: SetOnce<Services>,
    port: Port,
    http1: http1::Builder,
    http2: http2::Builder<TokioExecutor>,
    limiter: Arc<ConnectionLimiter>,
}

impl Server {
    fn new(port: Port) -> Self {
        let limits = &port.limits;
        let mut http1 = http1::Builder::new();
        http1
            .timer(TokioTimer::new())
            .max_buf_size(HTTP1_HEAD_BYTES_MAX)
            .header_read_timeout(limits.http1_idle_timeout);

        let mut http2 = http2::Builder::new(TokioExecutor::new());
        http2
            .timer(TokioTimer::new())
            // No gRPC client reads the `Date` header.
            .auto_date_header(false)
            .max_concurrent_streams(limits.streams_per_connection)
            // A client resets all its streams together if they time out together. hyper's default
            // of 20 would close the connection in that case.
            .max_pending_accept_reset_streams(limits.streams_per_connection as usize)
            .initial_connection_window_size(limits.connection_window_bytes)
            // Limit a stream to half of the window, so that a large request cannot stall the
            // others.
            .initial_stream_window_size(limits.connection_window_bytes / 2)
            .keep_alive_interval(limits.http2_ping_interval)
            .keep_alive_timeout(limits.http2_ping_timeout);

        let limiter = ConnectionLimiter::new(limits.connections);
        Self { services: SetOnce::new(), port, http1, http2, limiter }
    }

    /// Spawns the task for a connection, or closes it if no connection slot is available.
    fn spawn_connection(self: &Arc<Self>, accepted: Accepted, closing: &watch::Sender<Shutdown>) {
        let Some(slot) = self.limiter.acquire() else {
            return self.count_eviction();
        };
        let server = Arc::clone(self);
        let closing = closing.subscribe();
        althing_spawn::task(async move {
            server.serve_connection(accepted, Arc::new(slot), closing).await
        });
    }

    async fn serve_connection(
        &self,
        accepted: Accepted,
        slot: Arc<Slot>,
        mut closing: watch::Receiver<Shutdown>,
    ) {
        let early = self.services.get().map(ConnectionGaugeGuard::new);
        let address = Some(ClientAddress(accepted.address.ip()));
        let opened = tokio::select! {
            opened = self.open(accepted, &slot) => opened,
            _ = closing.changed() => return,
            () = slot.evicted() => return self.count_eviction(),
        };
        let Some((ReadyConnection { protocol, stream, certificate, .. }, services)) = opened else {
            return;
        };
        let _open = early.unwrap_or_else(|| ConnectionGaugeGuard::new(services));
        let response_memory = services.new_response_memory();
        let streams = self.port.limits.streams_per_connection;
        let client = ClientInfo { certificate, address };
        let mut services =
            ConnectionService::new(services, &slot, &response_memory, client, streams);
        let serving = async {
            // Connection errors are caused by the client and are not logged.
            match protocol {
                Protocol::Http1 => {
                    let connection = self
                        .http1
                        .serve_connection(TokioIo::new(stream), &services)
                        .with_upgrades();
                    run_until_closed(
                        pin!(connection),
                        |it| it.graceful_shutdown(),
                        closing.clone(),
                    )
                    .await;
                    // A WebSocket stays in this task, where eviction and shutdown reach it.
                    run_until_closed(pin!(services.serve_upgrade()), |_| {}, closing).await;
                }
                Protocol::Http2 => {
                    let (stream, flusher) = DeferredFlush::pair(stream.with_authority_filter());
                    let connection =
                        pin!(self.http2.serve_connection(TokioIo::new(stream), services));
                    let served = run_until_closed(connection, |it| it.graceful_shutdown(), closing);
                    flusher.flush_after_each_poll(served).await;
                }
            }
        };
        tokio::select! {
            () = serving => {}
            () = slot.evicted() => self.count_eviction(),
            () = response_memory.stalled(self.port.limits.response_timeout) => {
                tracing::debug!("closed the connection of a client that stopped reading responses");
            }
        }
    }

    fn count_eviction(&self) {
        if let Some(services) = self.services.get() {
            services.handle.metrics.client_connections_refused.increment();
        }
    }
}

/// Maximum size of an HTTP/1.1 request head in bytes.
const HTTP1_HEAD_BYTES_MAX: usize = 64 << 10;

/// A connection that is ready for its first request.
struct ReadyConnection {
    protocol: Protocol,
    stream: Rewind<Stream>,
    certificate: Option<CertificateName>,
    is_probe: bool,
}

impl Server {
    /// Returns the connection once the node serves, unless it has ended by then.
    async fn open(
        &self,
        accepted: Accepted,
        slot: &Arc<Slot>,
    ) -> Option<(ReadyConnection, &Services)> {
        let ready = self.negotiate_connection(accepted, slot).await.ok()?;
        let reason = match *self.port.life.borrow() {
            Life::Starting(reason) if ready.is_probe => Some(reason),
            _ => None,
        };
        let Some(reason) = reason else { return Some((ready, self.services.wait().await)) };
        let respond = service_fn(move |request| {
            std::future::ready(Ok::<_, Infallible>(starting::respond(&request, reason)))
        });
        let stream = TokioIo::new(ready.stream);
        match ready.protocol {
            Protocol::Http1 => {
                let _ =
                    self.http1.clone().keep_alive(false).serve_connection(stream, respond).await;
            }
            Protocol::Http2 => tokio::select! {
                _ = self.http2.serve_connection(stream, respond) => {}
                _ = self.services.wait() => {}
            },
        }
        None
    }

    /// Performs the TLS handshake, if configured, and detects the HTTP version.
    async fn negotiate_connection(
        &self,
        accepted: Accepted,
        slot: &Arc<Slot>,
    ) -> io::Result<ReadyConnection> {
        let wants_tls =
            timeout(self.port.limits.first_bytes_timeout, accepted.wants_tls()).await??;
        let stream = accepted.stream;
        // Each response is a single write, so Nagle's algorithm would only delay it. A Unix socket
        // has none, and fails here.
        let _ = stream.set_nodelay(true);
        let tls = self.port.tls.as_ref().filter(|_| wants_tls);
        let mut stream = match tls {
            None => Either::Left(stream),
            Some(tls) => self.tls_handshake(tls, stream).await?,
        };
        let (protocol, first) =
            timeout(self.port.limits.first_bytes_timeout, detect_protocol(&mut stream)).await??;
        let is_user = tls.is_some_and(|tls| !tls.policy.ignores_common_names);
        let name = certificate_common_name(&stream).filter(|_| is_user);
        let certificate = name.map(|name| CertificateName(name.into()));
        let is_probe = self.port.is_for_monitoring || starting::is_probe(&first);
        let stream = Rewind::new(first, stream, Arc::clone(slot));
        Ok(ReadyConnection { protocol, stream, certificate, is_probe })
    }

    async fn tls_handshake(
        &self,
        tls: &ReloadingTls<ClientTls>,
        stream: TcpStream,
    ) -> io::Result<Stream> {
        let from = stream.peer_addr().ok();
        let config = tls.get();
        let acceptor =
            if self.services.initialized() { &config.acceptor } else { &config.while_starting };
        let handshake = async { tls.admit(accept_tls(acceptor, stream).await?.into()) };
        match timeout(self.port.limits.handshake_timeout, handshake).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => log_failed_handshake("client", from, &error),
            Err(_) => tracing::debug!("TLS handshake with a client timed out"),
        }
        if let Some(services) = self.services.get() {
            services.handle.metrics.client_handshakes_failed.increment();
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}

async fn accept_tls(
    acceptor: &TlsAcceptor,
    mut stream: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    /// The response to plain HTTP on a TLS port, with the same text as Go's server.
    const PLAIN_HTTP_RESPONSE: &[u8] =
        b"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\r\n\
        Client sent an HTTP request to an HTTPS server.\n";
    if !starts_with_tls(&stream).await? {
        stream.write_all(PLAIN_HTTP_RESPONSE).await?;
        close_gracefully(stream).await;
        return Err(io::Error::other("the client sent plain text to a TLS port"));
    }
    match acceptor.accept(stream).into_fallible().await {
        Ok(stream) => Ok(stream),
        Err((error, stream)) => {
            close_gracefully(stream).await;
            Err(error)
        }
    }
}

/// Closes a connection after draining its input. Closing with unread input would make the client's
/// system discard the last response (RFC 9112 section 9.6).
async fn close_gracefully(mut stream: TcpStream) {
    const LINGER_MAX: Duration = Duration::from_secs(1);
    const DRAIN_BYTES_MAX: u64 = 64 << 10;
    if stream.shutdown().await.is_ok() {
        let mut rest = stream.take(DRAIN_BYTES_MAX);
        // The connection closes regardless of the result.
        let _ = timeout(LINGER_MAX, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
    }
}

/// Drives a connection to completion and forwards the shutdown signal to it.
async fn run_until_closed<C: Future>(
    mut connection: Pin<&mut C>,
    close: impl Fn(Pin<&mut C>),
    mut closing: watch::Receiver<Shutdown>,
) {
    loop {
        tokio::select! {
            biased;
            _ = connection.as_mut() => return,
            // The sender is dropped when the listener no longer waits for connections.
            changed = closing.changed() => if changed.is_err() { return },
        }
        match *closing.borrow_and_update() {
            Shutdown::No => {}
            Shutdown::AfterRequestsInFlight => close(connection.as_mut()),
            Shutdown::Now => return,
        }
    }
}

enum Protocol {
    Http1,
    Http2,
}

/// Detects the HTTP version. Also returns the bytes that were read for that.
///
/// An HTTP/2 client starts with a fixed preface (RFC 9113 section 3.4). Reading all of it here
/// means that the HTTP/2 handshake, which has no timeout, never waits.
async fn detect_protocol(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Protocol, Vec<u8>)> {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let mut first = Vec::with_capacity(PREFACE.len());
    let mut limited = stream.take(PREFACE.len() as u64);
    loop {
        if limited.read_buf(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != PREFACE[..first.len()] {
            return Ok((Protocol::Http1, first));
        }
        if first.len() == PREFACE.len() {
            return Ok((Protocol::Http2, first));
        }
    }
}

/// Counts a connection in the metrics until dropped.
struct ConnectionGaugeGuard<'a>(&'a Services);

impl<'a> ConnectionGaugeGuard<'a> {
    fn new(services: &'a Services) -> Self {
        services.handle.metrics.client_connections.increment();
        Self(services)
    }
}

impl Drop for ConnectionGaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.handle.metrics.client_connections.decrement();
    }
}

/// Sleeps after a failed accept. Without free file descriptors, the loop would otherwise spin.
async fn back_off_after_accept_error(error: &io::Error) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
        return;
    }
    tracing::warn!(%error, "cannot accept a client connection");
    sleep(Duration::from_millis(200)).await;
}
