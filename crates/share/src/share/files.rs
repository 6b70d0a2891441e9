//! Reads and writes the pieces of files. Its calls block, and have one file open at a time.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use althing_engine_api::{Error, ErrorKind};
use althing_spawn::blocking;
use althing_swarm::{Digest, Entry, Layout, Manifest};

use super::peer::{Phase, SharedProgress};
use super::tracker::hex;

pub(super) const HIDDEN_PREFIX: &str = ".althing-";

/// The place of a layout's first entry, whose name can be another.
#[derive(Clone, Debug)]
pub(super) struct Root(pub(super) PathBuf);

impl Root {
    pub(super) fn entry_path(&self, entry: &Entry) -> PathBuf {
        let inner = inner_path(entry);
        if inner.as_os_str().is_empty() { self.0.clone() } else { self.0.join(inner) }
    }

    pub(super) fn read_piece(&self, layout: &Layout, piece: u32) -> Result<Vec<u8>, Error> {
        let mut data = vec![0; layout.piece_length(piece)];
        let mut at = 0;
        for part in layout.parts(piece) {
            let path = self.entry_path(part.entry);
            let room = &mut data[at..at + part.length];
            let read = File::open(&path).and_then(|file| file.read_exact_at(room, part.offset));
            read.map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => changed_file_error(&path, ""),
                _ => file_error("read", &path, error),
            })?;
            at += part.length;
        }
        Ok(data)
    }

    pub(super) fn write_piece(
        &self,
        layout: &Layout,
        piece: u32,
        mut data: &[u8],
    ) -> Result<(), Error> {
        for part in layout.parts(piece) {
            let path = self.entry_path(part.entry);
            let bytes = &data[..part.length];
            self.require_size(part.entry)?;
            let file = File::options().write(true).open(&path);
            let written = file.and_then(|file| file.write_all_at(bytes, part.offset));
            written.map_err(|error| file_error("write", &path, error))?;
            data = &data[part.length..];
        }
        Ok(())
    }

    /// A file has its size from the start. After a cut, a write would fill it up with zeros.
    pub(super) fn require_size(&self, entry: &Entry) -> Result<(), Error> {
        let path = self.entry_path(entry);
        let size = path.metadata().map_err(|error| file_error("read", &path, error))?.len();
        if size == entry.size() { Ok(()) } else { Err(changed_file_error(&path, "")) }
    }

    /// Returns the digest of each piece.
    pub(super) fn piece_digests(
        &self,
        layout: &Layout,
        work: &BlockingWork,
    ) -> Result<Vec<Digest>, Error> {
        work.report.begin_phase(Phase::Checking, 0, layout.size());
        (0..layout.piece_count()).map(|piece| self.piece_digest(layout, piece, work)).collect()
    }

    pub(super) fn first_wrong_piece(
        &self,
        manifest: &Manifest,
        work: &BlockingWork,
    ) -> Result<Option<u32>, Error> {
        work.report.begin_phase(Phase::Checking, 0, manifest.layout.size());
        for (piece, wanted) in (0..).zip(&manifest.digests) {
            if self.piece_digest(&manifest.layout, piece, work)? != *wanted {
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    fn piece_digest(
        &self,
        layout: &Layout,
        piece: u32,
        work: &BlockingWork,
    ) -> Result<Digest, Error> {
        work.check_not_cancelled()?;
        let data = self.read_piece(layout, piece)?;
        work.report.progress.lock().bytes += data.len() as u64;
        Ok(digest(&data))
    }

    /// Names the files of a piece that no longer matches its digest.
    pub(super) fn changed_piece_error(&self, layout: &Layout, piece: u32) -> Error {
        let mut parts = layout.parts(piece);
        let path = self.entry_path(parts.next().expect("a piece is not empty").entry);
        match parts.count() {
            0 => changed_file_error(&path, ""),
            more => changed_file_error(&path, &format!(", or one of the {more} files after it,")),
        }
    }
}

/// Returns the path of an entry within the first one.
pub(super) fn inner_path(entry: &Entry) -> &Path {
    let rest = entry.path.splitn(2, |byte| *byte == b'/').nth(1);
    Path::new(OsStr::from_bytes(rest.unwrap_or_default()))
}

/// Returns the start of the names of all that a fetch keeps beside `target`.
pub(super) fn hidden_name_prefix(target: &Path) -> String {
    format!(
        "{HIDDEN_PREFIX}{}",
        hex(&digest(target.file_name().unwrap_or_default().as_bytes())[..8])
    )
}

/// Long work on a blocking thread.
pub(super) struct BlockingWork {
    pub(super) report: Arc<SharedProgress>,
    is_cancelled: Arc<AtomicBool>,
}

impl BlockingWork {
    /// Runs `action`. If this call is cancelled, that ends at its next
    /// [`BlockingWork::check_not_cancelled`].
    pub(super) async fn run<T: Send + 'static>(
        report: &Arc<SharedProgress>,
        action: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        struct Cancel(Arc<AtomicBool>);
        impl Drop for Cancel {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let work = Self { report: report.clone(), is_cancelled: Arc::default() };
        let _cancel = Cancel(work.is_cancelled.clone());
        blocking(move || action(&work)).await
    }

    pub(super) fn check_not_cancelled(&self) -> Result<(), Error> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            Err(Error::new(ErrorKind::Aborted, "the peer has stopped"))
        } else {
            Ok(())
        }
    }
}

pub(super) fn digest(bytes: &[u8]) -> Digest {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

pub(super) fn file_error(verb: &str, path: &Path, error: io::Error) -> Error {
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let error = Error::new(ErrorKind::Server, format!("cannot {verb} {path:?}")).with_source(error);
    if is_full { error.with_hint(DISK_FULL_HINT) } else { error }
}

pub(super) const DISK_FULL_HINT: &str = "make room, and fetch again: the stored pieces are kept";

pub(super) fn changed_file_error(path: &Path, others: &str) -> Error {
    Error::new(ErrorKind::Aborted, format!("{path:?}{others} has changed"))
        .with_hint("start again when nothing writes to it")
}
