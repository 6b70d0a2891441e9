//! A connection between two peers: TLS 1.3, and messages with their length before them.
//!
//! A peer makes its certificate at its start, and lists the fingerprint in the engine. That proves
//! the side that listens. A secret proves the side that dials.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use althing_core::codec::Writer;
use althing_swarm::{Digest, Message, SILENCE_MAX};
use althing_tls::{Verifier, provider};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::files::digest;
use super::frame::Frame;

const SERVER_NAME: &str = "peer.invalid";
/// The bytes that must leave within the limit of silence.
const CHUNK_BYTES: usize = 64 << 10;
/// How much earlier each address of a peer is dialled than its next one.
const DIAL_STAGGER: Duration = Duration::from_millis(200);

/// The certificate of this peer.
pub(super) struct TlsIdentity {
    acceptor: TlsAcceptor,
    pub(super) fingerprint: Digest,
}

/// Each call fails if the other side is silent for too long.
pub(super) struct Link<S = TlsStream<TcpStream>> {
    pub(super) stream: S,
    silence_max: Duration,
}

impl TlsIdentity {
    pub(super) fn new() -> Self {
        let made = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()]);
        let rcgen::CertifiedKey { cert, signing_key } = made.expect("the system has randomness");
        let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());

        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13]);
        let config = builder.and_then(|builder| {
            builder.with_no_client_auth().with_single_cert(vec![cert.der().clone()], key.into())
        });
        let acceptor = Arc::new(config.expect("the provider supports its own key")).into();
        Self { acceptor, fingerprint: digest(cert.der()) }
    }

    /// The other side has yet to prove itself.
    pub(super) async fn accept(&self, socket: TcpStream) -> io::Result<Link> {
        socket.set_nodelay(true)?;
        Ok(Link::new(with_timeout(self.acceptor.accept(socket)).await?.into(), SILENCE_MAX))
    }
}

impl Link {
    /// Connects to the first of the `addresses` that has the certificate with this `fingerprint`.
    pub(super) async fn dial(addresses: &[String], fingerprint: Digest) -> io::Result<Self> {
        let mut attempts = FuturesUnordered::new();
        for (rank, address) in (0..).zip(addresses) {
            attempts.push(async move {
                sleep(DIAL_STAGGER * rank).await;
                (rank, Self::dial_one(address, fingerprint).await)
            });
        }

        let mut failure = io::ErrorKind::AddrNotAvailable.into();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                (_, Ok(link)) => return Ok(link),
                // Messages name a peer by its first address.
                (0, Err(error)) => failure = error,
                (_, Err(_)) => {}
            }
        }
        Err(failure)
    }

    async fn dial_one(address: &str, fingerprint: Digest) -> io::Result<Self> {
        let socket = with_timeout(TcpStream::connect(address)).await?;
        socket.set_nodelay(true)?;

        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier::pinned(fingerprint)))
            .with_no_client_auth();
        let name = ServerName::try_from(SERVER_NAME).expect("it is a name");
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, socket);
        Ok(Self::new(with_timeout(handshake).await?.into(), SILENCE_MAX))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Link<S> {
    pub(super) const fn new(stream: S, silence_max: Duration) -> Self {
        Self { stream, silence_max }
    }

    pub(super) async fn send(&mut self, message: &Message) -> io::Result<()> {
        self.send_frame(&Frame::Transfer(message.clone())).await
    }

    pub(super) async fn send_frame(&mut self, message: &Frame) -> io::Result<()> {
        let mut frame = vec![0; 4];
        message.encode(&mut Writer(&mut frame));
        let length = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        self.write(&frame).await
    }

    pub(super) async fn send_data(&mut self, data: &[u8]) -> io::Result<()> {
        self.send(&Message::Data(data.len() as u32)).await?;
        self.write(data).await
    }

    pub(super) async fn receive(&mut self) -> io::Result<Message> {
        match self.receive_frame().await? {
            Frame::Transfer(message) => Ok(message),
            _ => Err(unexpected_message()),
        }
    }

    pub(super) async fn receive_frame(&mut self) -> io::Result<Frame> {
        let length = timeout(self.silence_max, self.stream.read_u32()).await?? as usize;
        let frame = self.read_bytes(length, Message::BYTES_MAX, || {}).await?;
        Frame::decode(&frame).map_err(io::Error::other)
    }

    /// Calls `on_arrival` whenever some of the data has arrived.
    pub(super) async fn receive_data(
        &mut self,
        limit: usize,
        on_arrival: impl Fn(),
    ) -> io::Result<Vec<u8>> {
        match self.receive().await? {
            Message::Data(length) => self.read_bytes(length as usize, limit, on_arrival).await,
            _ => Err(unexpected_message()),
        }
    }

    async fn read_bytes(
        &mut self,
        length: usize,
        limit: usize,
        on_arrival: impl Fn(),
    ) -> io::Result<Vec<u8>> {
        if length > limit {
            return Err(unexpected_message());
        }

        let mut data = vec![0; length];
        for chunk in data.chunks_mut(CHUNK_BYTES) {
            timeout(self.silence_max, self.stream.read_exact(chunk)).await??;
            on_arrival();
        }
        Ok(data)
    }

    async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        for chunk in data.chunks(CHUNK_BYTES) {
            timeout(self.silence_max, self.stream.write_all(chunk)).await??;
        }
        timeout(self.silence_max, self.stream.flush()).await?
    }
}

pub(super) fn unexpected_message() -> io::Error {
    io::Error::other("the peer does not follow the protocol")
}

pub(super) async fn with_timeout<T>(call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(SILENCE_MAX, call).await?
}
