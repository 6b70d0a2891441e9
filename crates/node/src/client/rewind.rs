//! A stream wrapper that replays the bytes read during protocol detection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use althing_replication::runtime::connection_limit::Slot;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::authority::AuthorityFilter;

/// A connection that first replays bytes that were already read. Each later read marks its
/// connection slot as active.
pub(super) struct Rewind<S> {
    /// Bytes to deliver before the stream is read again.
    pending: Vec<u8>,
    consumed: usize,
    filter: Option<AuthorityFilter>,
    stream: S,
    slot: Arc<Slot>,
}

impl<S> Rewind<S> {
    pub(super) const fn new(first: Vec<u8>, stream: S, slot: Arc<Slot>) -> Self {
        Self { pending: first, consumed: 0, filter: None, stream, slot }
    }

    /// Enables the repair of `:authority`. The first bytes must be exactly the HTTP/2 preface.
    pub(super) fn with_authority_filter(self) -> Self {
        Self { filter: Some(AuthorityFilter::default()), ..self }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Rewind<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.consumed == this.pending.len() {
            (this.pending, this.consumed) = (Vec::new(), 0);
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            this.slot.mark_active();
            let read = &buffer.filled()[start..];
            let Some(filter) = this.filter.as_mut().filter(|_| !read.is_empty()) else {
                return Poll::Ready(Ok(()));
            };
            if filter.feed(read, &mut this.pending).is_break() {
                this.filter = None;
            }
            buffer.set_filled(start);
        }
        let rest = &self.pending[self.consumed..];
        let count = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..count]);
        self.consumed += count;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Rewind<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;
    use althing_replication::runtime::connection_limit::ConnectionLimiter;

    #[tokio::test]
    async fn the_first_bytes_come_before_the_rest_in_pieces_of_any_size() {
        for piece in 1..8 {
            let slot = ConnectionLimiter::new(1).acquire().expect("a free slot");
            let mut stream = Rewind::new(b"abcd".to_vec(), &b"efg"[..], Arc::new(slot));
            let mut whole = Vec::new();
            let mut buffer = vec![0; piece];
            loop {
                let count = stream.read(&mut buffer).await.expect("memory can be read");
                if count == 0 {
                    break;
                }
                whole.extend_from_slice(&buffer[..count]);
            }
            assert_eq!(whole, b"abcdefg", "in pieces of {piece}");
        }
    }
}
