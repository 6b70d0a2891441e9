//! One output stream of a command: in memory while it is small, and then in a temporary file.

use std::io::{self, Read, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tempfile::SpooledTempFile;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::task::block_in_place;

/// The size above which a spool is a file.
const MEMORY_BYTES_MAX: usize = 1 << 20;

/// Clones share the content, so one can read while another appends.
#[derive(Clone, Debug)]
pub struct Spool(Arc<Mutex<(SpooledTempFile, u64)>>);

/// Reads a spool up to its current end.
pub struct SpoolReader {
    spool: Spool,
    at: u64,
}

impl Default for Spool {
    fn default() -> Self {
        Self(Arc::new(Mutex::new((SpooledTempFile::new(MEMORY_BYTES_MAX), 0))))
    }
}

impl Spool {
    pub(crate) fn in_folder(folder: &Path) -> Self {
        Self(Arc::new(Mutex::new((SpooledTempFile::new_in(MEMORY_BYTES_MAX, folder), 0))))
    }

    pub fn size(&self) -> u64 {
        self.0.lock().1
    }

    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.with_blocking_access(|(file, size)| {
            file.seek(SeekFrom::Start(*size))?;
            file.write_all(bytes).map(|()| *size += bytes.len() as u64)
        })
    }

    pub fn read_from(&self, at: u64) -> SpoolReader {
        SpoolReader { spool: self.clone(), at }
    }

    /// A slow disk must not hold up the other tasks of this thread, which renew leases.
    fn with_blocking_access<T>(&self, action: impl FnOnce(&mut (SpooledTempFile, u64)) -> T) -> T {
        let is_file = self.0.lock().0.is_rolled();
        let action = || action(&mut self.0.lock());
        if is_file { block_in_place(action) } else { action() }
    }
}

impl Read for SpoolReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.spool.with_blocking_access(|(file, _)| {
            file.seek(SeekFrom::Start(self.at))?;
            file.read(buffer)
        })?;
        self.at += count as u64;
        Ok(count)
    }
}

impl AsyncRead for SpoolReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(self.read(buffer.initialize_unfilled()).map(|count| buffer.advance(count)))
    }
}
