//! Who may use the API of `althing txn serve`, and what it may call for them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use althing::services::Targets;
use althing_console::{Token, tls_config};
use althing_spawn::JoinSetExt as _;
use clap::Args;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::commands::console::read;
use crate::failure::Failure;
use crate::input;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Further connections wait in the kernel's queue.
const HANDSHAKES_MAX: usize = 512;

#[derive(Args, Debug)]
pub(super) struct AccessArguments {
    /// Admit only clients that send `Authorization: Bearer` with the token in this file
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Serve HTTPS with this certificate chain
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Accept only addresses with these starts, such as http://bank or task:QUEUE [default: all]
    #[arg(long, value_name = "ADDRESS,..", value_delimiter = ',')]
    allow_target: Vec<String>,
}

/// Does the handshakes of many clients at once, so that a silent one holds up no other.
pub(super) struct TlsListener {
    socket: TcpListener,
    acceptor: TlsAcceptor,
    handshakes: JoinSet<Option<(TlsStream<TcpStream>, SocketAddr)>>,
}

impl AccessArguments {
    pub(super) fn token(&self) -> Result<Option<Token>, Failure> {
        let parse = |path: &Path| {
            Ok(Token::new(read("--token-file", path, input::read_file)?.trim().to_owned())?)
        };
        self.token_file.as_deref().map(parse).transpose()
    }

    pub(super) fn targets(&self) -> Result<Targets, Failure> {
        let starts = self.allow_target.iter().map(|start| input::trim(start).to_owned());
        Ok(Targets::new(&Vec::from_iter(starts))?)
    }

    pub(super) fn tls(&self) -> Result<Option<TlsAcceptor>, Failure> {
        let (Some(chain), Some(key)) = (&self.tls_cert, &self.tls_key) else { return Ok(None) };
        let chain = read("--tls-cert", chain, input::read_pem)?;
        let mut config = tls_config(&chain, &read("--tls-key", key, input::read_pem)?)?;

        // gRPC needs HTTP/2.
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Some(Arc::new(config).into()))
    }
}

impl TlsListener {
    pub(super) fn new(socket: TcpListener, acceptor: TlsAcceptor) -> Self {
        Self { socket, acceptor, handshakes: JoinSet::new() }
    }
}

impl axum::serve::Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let has_room = self.handshakes.len() < HANDSHAKES_MAX;
            tokio::select! {
                (stream, peer) = axum::serve::Listener::accept(&mut self.socket), if has_room => {
                    let _ = stream.set_nodelay(true);
                    let handshake = timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(stream));
                    let connection = async move { Some((handshake.await.ok()?.ok()?, peer)) };
                    self.handshakes.spawn_boxed(connection);
                }
                Some(ended) = self.handshakes.join_next() => {
                    if let Ok(Some(connection)) = ended {
                        return connection;
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}
