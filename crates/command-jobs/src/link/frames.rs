//! Carries the bytes of a link, and notices when the other side falls silent.
//!
//! A frame is a length, that many bytes, and a line end, because `srun` passes on only whole lines.
//! An empty frame is a heartbeat.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, DuplexStream, split,
};
use tokio::time::timeout;

use super::{LinkEnding, State};

pub(super) const FRAME_BYTES_MAX: usize = 64 << 10;
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn carry_frames(
    plain: DuplexStream,
    connection: impl AsyncRead + AsyncWrite,
    state: &State,
) -> LinkEnding {
    let (outgoing, incoming) = split(plain);
    let (reader, writer) = split(connection);
    let Err(error) = tokio::try_join!(send(outgoing, writer), receive(reader, incoming, state));
    if error.kind() == io::ErrorKind::TimedOut { LinkEnding::Silent } else { LinkEnding::Closed }
}

async fn send(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<Infallible> {
    let mut frame = vec![0; 4 + FRAME_BYTES_MAX + 1];
    loop {
        let count = match timeout(HEARTBEAT_INTERVAL, from.read(&mut frame[4..][..FRAME_BYTES_MAX]))
            .await
        {
            Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => count?,
            Err(_) => 0,
        };
        frame[..4].copy_from_slice(&(count as u32).to_be_bytes());
        frame[4 + count] = b'\n';
        to.write_all(&frame[..4 + count + 1]).await?;
        to.flush().await?;
    }
}

async fn receive(
    from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    state: &State,
) -> io::Result<Infallible> {
    let mut from = BufReader::with_capacity(2 * FRAME_BYTES_MAX, from);
    let mut buffer = vec![0; FRAME_BYTES_MAX + 1];
    loop {
        let limit = state.silence_limit();
        let count = timeout(limit, from.read_u32()).await?? as usize;
        let frame = buffer.get_mut(..=count).ok_or(io::ErrorKind::InvalidData)?;
        read_with_progress(&mut from, frame, limit).await?;
        to.write_all(frame.strip_suffix(b"\n").ok_or(io::ErrorKind::InvalidData)?).await?;
    }
}

/// Fills `frame` in parts with a time `limit` each, because a slow network is not a silent one.
pub(super) async fn read_with_progress(
    from: &mut (impl AsyncRead + Unpin),
    frame: &mut [u8],
    limit: Duration,
) -> io::Result<()> {
    for part in frame.chunks_mut(FRAME_BYTES_MAX / 4) {
        timeout(limit, from.read_exact(part)).await??;
    }
    Ok(())
}
