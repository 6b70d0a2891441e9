//! A connection between two peers: TLS 1.3, and messages with their length before them.
//!
//! A peer makes its certificate at its start, and lists the fingerprint in the engine. That proves
//! the server. The secret of the share, which is in the engine too, proves the receiver.

use std::io;
use std::sync::Arc;

use althing_core::codec::{Reader, Writer};
use althing_swarm::{Digest, Message, SILENCE_MAX};
use althing_tls::{Verifier, provider};
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::files::digest;
use super::tracker::Contact;

const SERVER_NAME: &str = "peer.invalid";
/// The bytes that must leave within the limit of silence.
const CHUNK_BYTES: usize = 64 << 10;

/// The certificate of this peer.
pub(super) struct Identity {
    acceptor: TlsAcceptor,
    pub(super) fingerprint: Digest,
}

/// Each call fails if the other side is silent for too long.
pub(super) struct Link(TlsStream<TcpStream>);

impl Identity {
    pub(super) fn new() -> Self {
        let made = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()]);
        let rcgen::CertifiedKey { cert, signing_key } = made.expect("the system has randomness");
        let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13]);
        let config = builder.and_then(|it| {
            it.with_no_client_auth().with_single_cert(vec![cert.der().clone()], key.into())
        });
        let acceptor = Arc::new(config.expect("the provider supports its own key")).into();
        Self { acceptor, fingerprint: digest(cert.der()) }
    }

    /// Fails unless the receiver knows the `secret`.
    pub(super) async fn accept(&self, socket: TcpStream, secret: &[u8; 32]) -> io::Result<Link> {
        socket.set_nodelay(true)?;
        let greet = async {
            let mut link = Link(self.acceptor.accept(socket).await?.into());
            match link.receive().await? {
                // The time that a comparison of digests takes says nothing of the secret.
                Message::Hello(given) if digest(&given) == digest(secret) => Ok(link),
                _ => Err(io::ErrorKind::PermissionDenied.into()),
            }
        };
        limited(greet).await
    }
}

impl Link {
    pub(super) async fn connect(peer: &Contact, secret: &[u8; 32]) -> io::Result<Self> {
        let socket = limited(TcpStream::connect(&peer.address)).await?;
        socket.set_nodelay(true)?;
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier::pinned(peer.fingerprint)))
            .with_no_client_auth();
        let name = ServerName::try_from(SERVER_NAME).expect("it is a name");
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, socket);
        let mut link = Self(limited(handshake).await?.into());
        link.send(&Message::Hello(*secret)).await.map(|()| link)
    }

    pub(super) async fn send(&mut self, message: &Message) -> io::Result<()> {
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
        let length = limited(self.0.read_u32()).await? as usize;
        let frame = self.read(length, Message::BYTES_MAX, || {}).await?;
        Message::decode(&mut Reader::new(&frame)).map_err(io::Error::other)
    }

    /// Calls `on_arrival` whenever some of the data has arrived.
    pub(super) async fn receive_data(
        &mut self,
        limit: usize,
        on_arrival: impl Fn(),
    ) -> io::Result<Vec<u8>> {
        match self.receive().await? {
            Message::Data(length) => self.read(length as usize, limit, on_arrival).await,
            _ => Err(unexpected()),
        }
    }

    async fn read(
        &mut self,
        length: usize,
        limit: usize,
        on_arrival: impl Fn(),
    ) -> io::Result<Vec<u8>> {
        if length > limit {
            return Err(unexpected());
        }
        let mut data = vec![0; length];
        for chunk in data.chunks_mut(CHUNK_BYTES) {
            limited(self.0.read_exact(chunk)).await?;
            on_arrival();
        }
        Ok(data)
    }

    async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        for chunk in data.chunks(CHUNK_BYTES) {
            limited(self.0.write_all(chunk)).await?;
        }
        limited(self.0.flush()).await
    }
}

pub(super) fn unexpected() -> io::Error {
    io::Error::other("the peer does not follow the protocol")
}

async fn limited<T>(call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(SILENCE_MAX, call).await?
}

#[cfg(test)]
#[tokio::test]
async fn each_side_proves_what_the_engine_says_of_it() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let identity = Identity::new();
    let address = listener.local_addr().expect("it is bound");
    for (fingerprint, secret, expected) in [
        (identity.fingerprint, [1; 32], (true, true)),
        (identity.fingerprint, [2; 32], (true, false)),
        (Identity::new().fingerprint, [1; 32], (false, false)),
    ] {
        let role = super::tracker::Role::Source;
        let contact = Contact { address: address.to_string(), fingerprint, role };
        let accept = async { identity.accept(listener.accept().await?.0, &[1; 32]).await };
        let (receiver, server) = tokio::join!(Link::connect(&contact, &secret), accept);
        assert_eq!((receiver.is_ok(), server.is_ok()), expected);
    }
}
