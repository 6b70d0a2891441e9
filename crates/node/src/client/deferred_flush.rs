//! Sends the HTTP/2 frames of one poll of a connection with one system call.
//!
//! The h2 crate flushes after every data frame of 256 bytes or more. An event for a hundred watches
//! on one connection would cost a hundred system calls, and as many TLS records.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// The size of the write buffer in bytes. A larger write bypasses it.
const BUFFER_BYTES: usize = 16 << 10;

/// A buffered stream that ignores flushes. [`Self::flush_after_each_poll`] sends its data.
pub(super) struct DeferredFlush<S>(Arc<Mutex<BufWriter<S>>>);

impl<S: AsyncWrite + Unpin> DeferredFlush<S> {
    /// Returns two handles of the stream: one for the connection, and one to flush it.
    pub(super) fn pair(stream: S) -> (Self, Self) {
        let shared = Arc::new(Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, stream)));
        (Self(Arc::clone(&shared)), Self(shared))
    }

    /// Runs `connection` until it ends or a write fails.
    pub(super) async fn flush_after_each_poll(self, connection: impl Future) {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            let is_done = connection.as_mut().poll(context).is_ready();
            // If the socket is full, this wakes the task when there is room.
            let has_failed = matches!(self.with(|it| it.poll_flush(context)), Poll::Ready(Err(_)));
            if is_done || has_failed { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Both handles belong to one task, so the lock is never contended.
    fn with<T>(&self, act: impl FnOnce(Pin<&mut BufWriter<S>>) -> T) -> T {
        act(Pin::new(&mut self.0.lock()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for DeferredFlush<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_read(context, buffer))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for DeferredFlush<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Sends the buffered data first.
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn data_leaves_when_the_connection_waits_and_as_fast_as_the_peer_reads() {
        let (near, mut far) = duplex(4);
        let (mut stream, flusher) = DeferredFlush::pair(near);
        stream.write_all(b"ten bytes.").await.expect("the buffer has room");
        stream.flush().await.expect("nothing fails");
        assert!(far.read_u8().now_or_never().is_none(), "a flush sends nothing");
        let connection = tokio::spawn(flusher.flush_after_each_poll(async move {
            assert_eq!(stream.read_u8().await.ok(), Some(1));
        }));
        let mut received = [0; 10];
        far.read_exact(&mut received).await.expect("the connection is open");
        assert_eq!(&received, b"ten bytes.");
        far.write_u8(1).await.expect("the connection is open");
        connection.await.expect("the answer arrives");
    }
}
