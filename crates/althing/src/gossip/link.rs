//! A TCP connection to a node, and the requests on it.
//!
//! Each side first sends [`PROTOCOL_MAGIC`] and a random challenge. Frames follow, with their
//! length before them. Each is sealed for its place in this connection, so none can be replayed. A
//! node answers a frame that it cannot open with an empty one.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_gossip::State;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Keys;
use super::keys::SEAL_OVERHEAD_BYTES;
use crate::{Error, ErrorKind};

/// Its last byte is the version of all messages. It is also the context of a datagram.
pub(super) const PROTOCOL_MAGIC: &[u8; 16] = b"althing gossip 1";
/// The time for one request or exchange.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a request. It bounds the memory that a caller without the key can take.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The first frame of a caller.
pub(super) enum Request {
    /// The node sends its state, and then the caller does.
    Exchange,
    /// The node sends its members.
    Members,
    /// The node sends them at each change, and at least once in [`REQUEST_TIMEOUT`].
    Watch,
    /// The node sends `true` and its own member, or `false` and a reason.
    ChangeTags(Vec<(String, Option<String>)>),
}

pub(super) struct Link {
    stream: TcpStream,
    peer: SocketAddr,
    /// A node goes on with the key of the request.
    keys: Keys,
    /// The receiver's challenge and the sender's, and the number of the next frame.
    sending: ([u8; 32], u64),
    receiving: ([u8; 32], u64),
}

impl Link {
    pub(super) async fn connect_and_request(
        peer: SocketAddr,
        keys: Keys,
        request: &Request,
    ) -> Result<Self, Error> {
        let stream = TcpStream::connect(peer).await.map_err(|error| {
            Error::new(ErrorKind::Unreachable, format!("cannot connect to {peer}"))
                .with_source(error)
                .with_hint("check that `althing gossip join` listens there")
        })?;

        let mut link = Self::handshake(stream, peer, keys).await?;
        link.send(|writer| request.encode(writer)).await.map(|()| link)
    }

    pub(super) async fn accept_request(
        (stream, peer): (TcpStream, SocketAddr),
        keys: Keys,
    ) -> Result<(Self, Request), Error> {
        let mut link = Self::handshake(stream, peer, keys).await?;
        let request = link.receive_at_most(REQUEST_BYTES_MAX, Request::decode).await;
        if request.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied) {
            let _ = link.stream.write_u32(0).await;
        }
        Ok((link, request?))
    }

    async fn handshake(mut stream: TcpStream, peer: SocketAddr, keys: Keys) -> Result<Self, Error> {
        let own = rand::random::<[u8; 16]>();
        let mut theirs = [[0; 16]; 2];

        let exchange = async {
            stream.set_nodelay(true)?;
            stream.write_all([*PROTOCOL_MAGIC, own].as_flattened()).await?;
            stream.read_exact(theirs.as_flattened_mut()).await
        };
        let result = exchange.await;

        let what = match theirs {
            [name, _] if name[..15] != PROTOCOL_MAGIC[..15] && name != [0; 16] => {
                "is no gossip node"
            }
            _ if result.is_err() => {
                return Err(connection_error(peer, io::ErrorKind::UnexpectedEof.into()));
            }
            [name, _] if name != *PROTOCOL_MAGIC => "has another version of the protocol",
            [_, challenge] if challenge == own => "repeats what it receives",
            [_, challenge] => {
                let pair = |pair: [[u8; 16]; 2]| (pair.as_flattened().as_chunks().0[0], 0);
                let sending = pair([challenge, own]);
                let receiving = pair([own, challenge]);
                return Ok(Self { stream, peer, keys, sending, receiving });
            }
        };

        Err(Error::new(ErrorKind::Unsupported, format!("{peer} {what}"))
            .with_hint("pass the address of an `althing gossip join` of this version"))
    }

    pub(super) async fn send(&mut self, encode: impl FnOnce(&mut Writer<'_>)) -> Result<(), Error> {
        let sealed = self.keys.seal(&next_associated_data(&mut self.sending), encoded(encode));
        let frame = [&(sealed.len() as u32).to_be_bytes()[..], &sealed].concat();
        self.stream.write_all(&frame).await.map_err(|error| connection_error(self.peer, error))
    }

    pub(super) async fn receive<T>(&mut self, decode: Decode<T>) -> Result<T, Error> {
        self.receive_at_most(State::BYTES_MAX + SEAL_OVERHEAD_BYTES, decode).await
    }

    async fn receive_at_most<T>(&mut self, max: usize, decode: Decode<T>) -> Result<T, Error> {
        let peer = self.peer;
        let mut sealed = Vec::new();

        let read = async {
            let length = self.stream.read_u32().await? as usize;
            let mut frame = (&mut self.stream).take(length.min(max) as u64);
            let is_whole = frame.read_to_end(&mut sealed).await? == length;
            if is_whole { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
        };
        read.await.map_err(|error| connection_error(peer, error))?;

        let opened = self.keys.open(&next_associated_data(&mut self.receiving), &sealed);
        let (bytes, key) = opened.ok_or_else(|| {
            Error::new(ErrorKind::Denied, format!("{peer} does not have the same key")).with_hint(
                "set ALTHING_GOSSIP_KEY or --key-file as for that node; the first key counts",
            )
        })?;

        self.keys = key;
        decode(&mut Reader::new(&bytes)).map_err(|error| {
            Error::new(ErrorKind::Server, format!("{peer} has sent nonsense")).with_source(error)
        })
    }
}

type Decode<T> = fn(&mut Reader<'_>) -> Result<T, DecodeError>;

impl Request {
    fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Exchange => writer.u8(0),
            Self::Members => writer.u8(1),
            Self::Watch => writer.u8(2),
            Self::ChangeTags(changes) => {
                writer.u8(3);
                for (key, value) in changes {
                    writer.bytes(key.as_bytes());
                    writer.bool(value.is_some());
                    value.iter().for_each(|value| writer.bytes(value.as_bytes()));
                }
            }
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let change = |reader: &mut Reader<'_>| {
            let key = reader.string(REQUEST_BYTES_MAX)?;
            Ok((key, reader.bool()?.then(|| reader.string(REQUEST_BYTES_MAX)).transpose()?))
        };
        match reader.u8()? {
            0 => Ok(Self::Exchange),
            1 => Ok(Self::Members),
            2 => Ok(Self::Watch),
            3 => decode_all(reader, change).map(Self::ChangeTags),
            tag => Err(DecodeError::UnknownTag { what: "request", tag }),
        }
    }
}

pub(super) fn decode_all<T>(
    reader: &mut Reader<'_>,
    one: Decode<T>,
) -> Result<Vec<T>, DecodeError> {
    std::iter::from_fn(|| (reader.remaining() > 0).then(|| one(reader))).collect()
}

pub(super) fn encoded(encode: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut Writer(&mut bytes));
    bytes
}

/// Fails if `work` with `peer` takes longer than `time`.
pub(super) async fn with_timeout<T>(
    time: Duration,
    peer: SocketAddr,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(time, work).await.unwrap_or_else(|_| {
        Err(Error::new(ErrorKind::Unreachable, format!("{peer} does not answer within {time:?}"))
            .with_hint("check the address, and that a firewall lets its TCP and UDP port through"))
    })
}

fn next_associated_data((challenges, count): &mut ([u8; 32], u64)) -> Vec<u8> {
    *count += 1;
    [&challenges[..], &count.to_le_bytes()].concat()
}

fn connection_error(peer: SocketAddr, error: io::Error) -> Error {
    Error::new(ErrorKind::Unreachable, format!("{peer} has closed the connection"))
        .with_source(error)
}
