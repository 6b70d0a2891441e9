//! Accepts connections, with or without TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use althing::{Error, ErrorKind};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::{App, routes};

/// Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 512;
/// Maximum wait for a handshake, and for the head or the body of the next request.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection then ends after its current response, even if its client never reads that.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(600);

pub(crate) struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<TlsAcceptor>,
}

impl Listener {
    pub(crate) async fn bind(
        address: SocketAddr,
        tls: Option<&(String, String)>,
    ) -> Result<Self, Error> {
        let tls = tls.map(|(chain, key)| tls_config(chain, key)).transpose()?;
        let tls = tls.map(|config| TlsAcceptor::from(Arc::new(config)));
        let failed = |error| {
            Error::new(ErrorKind::Server, format!("cannot listen on {address}"))
                .with_source(error)
                .with_hint("choose another address with --listen; the port 0 takes a free one")
        };
        let socket = TcpListener::bind(address).await.map_err(failed)?;
        Ok(Self { address: socket.local_addr().map_err(failed)?, socket, tls })
    }

    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) async fn serve(self, app: Arc<App>) -> Infallible {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let place = places.clone().acquire_owned().await;
            let Ok((stream, peer)) = self.socket.accept().await else {
                // The process may be out of file descriptors.
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            let _ = stream.set_nodelay(true);
            let app = app.clone();
            let tls = self.tls.clone();
            althing_spawn::task(async move {
                if let Some(tls) = tls {
                    if let Ok(Ok(stream)) = timeout(CLIENT_TIMEOUT, tls.accept(stream)).await {
                        converse(app, stream, peer).await;
                    }
                } else {
                    converse(app, stream, peer).await;
                }
                drop(place);
            });
        }
    }
}

async fn converse(app: Arc<App>, stream: impl AsyncRead + AsyncWrite + Unpin, peer: SocketAddr) {
    let service = service_fn(|request| {
        let response = routes::respond(app.clone(), request, peer);
        Box::pin(async { Ok::<_, Infallible>(response.await) })
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(CLIENT_TIMEOUT);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));
    if timeout(CONNECTION_LIFETIME, connection.as_mut()).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _ = timeout(CONNECTION_LIFETIME, connection).await;
    }
}

/// Takes the PEM of `--tls-cert` and `--tls-key`.
pub fn tls_config(chain: &str, key: &str) -> Result<rustls::ServerConfig, Error> {
    let invalid = |message: &str| Error::new(ErrorKind::Input, message);
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>();
    let chain = chain.ok().filter(|it| !it.is_empty());
    let chain = chain.ok_or_else(|| invalid("--tls-cert has no certificate in PEM"))?;
    // The parser's error may quote the key.
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| {
        invalid("--tls-key has no private key in PEM")
            .with_hint("check or decrypt it with `openssl pkey`")
    })?;
    let provider = althing_tls::provider();
    rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|it| it.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|it| invalid("--tls-cert and --tls-key are no usable pair").with_source(it))
}
