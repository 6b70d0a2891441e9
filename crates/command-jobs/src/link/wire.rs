//! A message on a stream: two lengths, its JSON, and a payload of bytes.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The size of the payloads in which long data travels.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of the JSON, and of the payload.
const PART_BYTES_MAX: usize = 16 << 20;

pub(crate) trait WireReader: AsyncRead + Send + Unpin {}
impl<T: AsyncRead + Send + Unpin> WireReader for T {}

pub(crate) trait WireWriter: AsyncWrite + Send + Unpin {}
impl<T: AsyncWrite + Send + Unpin> WireWriter for T {}

pub(crate) async fn send(to: &mut impl WireWriter, message: impl Serialize) -> io::Result<()> {
    send_with_payload(to, message, &[]).await
}

pub(crate) async fn send_with_payload(
    to: &mut impl WireWriter,
    message: impl Serialize,
    payload: &[u8],
) -> io::Result<()> {
    send_json(to, &serde_json::to_vec(&message)?, payload).await
}

pub(crate) async fn send_json(
    to: &mut impl WireWriter,
    json: &[u8],
    payload: &[u8],
) -> io::Result<()> {
    let lengths = [json.len(), payload.len()].map(|length| (length as u32).to_be_bytes());
    to.write_all(&[lengths.as_flattened(), json].concat()).await?;
    to.write_all(payload).await
}

pub(crate) async fn receive<T: DeserializeOwned>(from: &mut impl WireReader) -> io::Result<T> {
    Ok(receive_with_payload(from).await?.0)
}

pub(crate) async fn receive_with_payload<T: DeserializeOwned>(
    from: &mut impl WireReader,
) -> io::Result<(T, Vec<u8>)> {
    let lengths = [from.read_u32().await? as usize, from.read_u32().await? as usize];
    if lengths.iter().any(|length| *length > PART_BYTES_MAX) {
        return Err(unexpected_message());
    }
    let [mut json, mut payload] = lengths.map(|length| vec![0; length]);
    from.read_exact(&mut json).await?;
    from.read_exact(&mut payload).await?;
    Ok((serde_json::from_slice(&json)?, payload))
}

pub(crate) fn unexpected_message() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the other side does not follow the protocol")
}
