//! Files and folders on a stream.
//!
//! Both sides have their own list of roots, and an entry names only a place below one of them. The
//! sender follows links and the receiver creates none, so nothing is written anywhere else.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use althing_process::blocking;
use serde::{Deserialize, Serialize};
use walkdir::{DirEntry, WalkDir};

use super::wire::{self, CHUNK_BYTES, WireReader, WireWriter};
use crate::stored::Text;

/// The start of the name of a folder with returned files that do not count yet.
pub(crate) const STAGING_PREFIX: &str = ".althing-run-";

/// Why a tree has not arrived.
#[derive(Debug)]
pub(crate) enum TransferError {
    Link,
    /// The sender cannot read it.
    Unreadable(String),
    /// The receiver cannot write below the root at this position.
    Unwritable(usize, io::Error),
}

/// Whether a tree must outlast a crash of the machine that receives it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    Temporary,
    Synced,
}

#[derive(Serialize, Deserialize)]
enum Message {
    Entry(Entry),
    /// The payload continues a file. An empty payload ends it.
    Data,
    End,
    Unreadable(String),
}

#[derive(Serialize, Deserialize)]
struct Entry {
    root: usize,
    below: Text,
    is_folder: bool,
    mode: u32,
    modified: Duration,
}

impl From<io::Error> for TransferError {
    fn from(_: io::Error) -> Self {
        Self::Link
    }
}

pub(crate) fn is_staging(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(STAGING_PREFIX.as_bytes())
}

/// Returns the permissions of a copy. Its owner must be able to fill a folder, and to remove it.
pub(crate) const fn mode_of_copy(mode: u32, is_folder: bool) -> u32 {
    mode & 0o777 | if is_folder { 0o700 } else { 0 }
}

/// Sends the `roots`, which start at `folder`.
pub(crate) async fn send(
    to: &mut impl WireWriter,
    folder: &Path,
    roots: &[Text],
) -> Result<(), TransferError> {
    send_skipping_broken_links(to, folder, roots, |_| false).await
}

/// Like [`send`]. `skips` gets each link to nothing in a folder, and says whether to go on.
pub(crate) async fn send_skipping_broken_links(
    to: &mut impl WireWriter,
    folder: &Path,
    roots: &[Text],
    mut skips: impl FnMut(&Path) -> bool,
) -> Result<(), TransferError> {
    for (root, name) in roots.iter().enumerate() {
        let sent = send_root(to, folder, root, name.as_path(), &mut skips).await;
        if let Err(TransferError::Unreadable(reason)) = &sent {
            wire::send(to, Message::Unreadable(reason.clone())).await?;
        }
        sent?;
    }
    Ok(wire::send(to, Message::End).await?)
}

/// Writes the sender's roots to these paths.
pub(crate) async fn receive(
    from: &mut impl WireReader,
    roots: &[PathBuf],
    durability: Durability,
) -> Result<(), TransferError> {
    loop {
        let entry = match wire::receive(from).await? {
            Message::Entry(entry) => entry,
            Message::End => return Ok(()),
            Message::Unreadable(reason) => return Err(TransferError::Unreadable(reason)),
            Message::Data => return Err(TransferError::Link),
        };

        let mut path = roots.get(entry.root).ok_or(TransferError::Link)?.clone();
        for part in entry.below.as_path().components() {
            let Component::Normal(name) = part else { return Err(TransferError::Link) };
            path.push(name);
        }

        receive_entry(from, path, entry, durability).await?;
    }
}

async fn send_root(
    to: &mut impl WireWriter,
    folder: &Path,
    root: usize,
    name: &Path,
    mut skips: impl FnMut(&Path) -> bool,
) -> Result<(), TransferError> {
    let start = folder.join(name);
    let unreadable = |path: &Path, error: io::Error| {
        TransferError::Unreadable(format!(
            "{:?}: {error}",
            path.strip_prefix(folder).unwrap_or(path)
        ))
    };
    let is_wanted = |entry: &DirEntry| !is_staging(entry.file_name());
    let mut walk = WalkDir::new(&start).follow_links(true).into_iter().filter_entry(is_wanted);

    loop {
        let next;
        (next, walk) = blocking(move || (walk.next().map(open), walk)).await;
        let Some((path, opened)) = next else { return Ok(()) };

        let is_absent = opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if is_absent && path != start && path.is_symlink() && skips(&path) {
            continue;
        }

        let (file, found) = opened.map_err(|error| unreadable(&path, error))?;
        let entry = Entry {
            root,
            below: Text::of_path(path.strip_prefix(&start).map_err(io::Error::other)?),
            is_folder: found.is_dir(),
            mode: found.permissions().mode(),
            modified: found.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default(),
        };
        wire::send(to, Message::Entry(entry)).await?;

        let mut has_more = found.is_file();
        let opened = Arc::new((file, found));
        while has_more {
            let opened = opened.clone();
            let chunk = blocking(move || read_chunk(&opened.0, &opened.1)).await;
            let chunk = chunk.map_err(|error| unreadable(&path, error))?;
            wire::send_with_payload(to, Message::Data, &chunk).await?;
            has_more = !chunk.is_empty();
        }
    }
}

fn open(entry: Result<DirEntry, walkdir::Error>) -> (PathBuf, io::Result<(File, Metadata)>) {
    match entry {
        Ok(entry) if entry.file_type().is_file() || entry.file_type().is_dir() => {
            let opened = File::open(entry.path())
                .and_then(|file| file.metadata().map(|found| (file, found)));
            (entry.into_path(), opened)
        }
        Ok(entry) => (entry.into_path(), Err(io::Error::other("it is no file and no folder"))),
        Err(error) => {
            let path = error.path().map(Path::to_owned).unwrap_or_default();
            (
                path,
                Err(error
                    .into_io_error()
                    .unwrap_or_else(|| io::Error::other("its links form a loop"))),
            )
        }
    }
}

fn read_chunk(file: &File, before: &Metadata) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    file.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    let now = file.metadata()?;
    if now.len() == before.len() && now.modified()? == before.modified()? {
        Ok(chunk)
    } else {
        Err(io::Error::other("it has changed while it was read"))
    }
}

async fn receive_entry(
    from: &mut impl WireReader,
    path: PathBuf,
    Entry { root, is_folder, mode, modified, .. }: Entry,
    durability: Durability,
) -> Result<(), TransferError> {
    let unwritable = |error| TransferError::Unwritable(root, error);
    let parent = path.parent().ok_or(TransferError::Link)?.to_owned();
    let mut file =
        blocking(move || create_or_replace(&path, is_folder)).await.map_err(unwritable)?;

    if !is_folder {
        while let Some(chunk) = receive_chunk(from).await? {
            file = blocking(move || file.write_all(&chunk).map(|()| file))
                .await
                .map_err(unwritable)?;
        }
    }

    let finish = move || {
        // Some disks have no modes or times.
        let _ = file.set_permissions(Permissions::from_mode(mode_of_copy(mode, is_folder)));
        let _ = file.set_modified(UNIX_EPOCH.checked_add(modified).unwrap_or(UNIX_EPOCH));
        if durability == Durability::Synced && !is_folder {
            file.sync_all()?;
            // Not every disk can sync a folder.
            let _ = File::open(parent).and_then(|folder| folder.sync_all());
        }
        Ok(())
    };
    blocking(finish).await.map_err(unwritable)
}

async fn receive_chunk(from: &mut impl WireReader) -> Result<Option<Vec<u8>>, TransferError> {
    match wire::receive_with_payload(from).await? {
        (Message::Data, chunk) => Ok(Some(chunk).filter(|chunk| !chunk.is_empty())),
        (Message::Unreadable(reason), _) => Err(TransferError::Unreadable(reason)),
        _ => Err(TransferError::Link),
    }
}

fn create_or_replace(path: &Path, is_folder: bool) -> io::Result<File> {
    if is_folder {
        return fs::create_dir_all(path).and_then(|()| File::open(path));
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    // The file can exist already, because one root can lie inside another.
    let _ = fs::remove_file(path);
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

#[cfg(test)]
#[tokio::test]
async fn a_sender_cannot_name_a_place_outside_of_the_roots() {
    let folder = tempfile::tempdir().expect("a folder");
    let outside = folder.path().join("outside");
    for (root, below) in [(0, Path::new("../outside")), (0, &outside), (1, Path::new(""))] {
        let below = Text::of_path(below);
        let entry = Entry { root, below, is_folder: true, mode: 0o700, modified: Duration::ZERO };
        let mut stream = Vec::new();
        for message in [Message::Entry(entry), Message::End] {
            wire::send(&mut stream, message).await.expect("memory has room");
        }
        let roots = [folder.path().join("inside")];
        receive(&mut &stream[..], &roots, Durability::Temporary).await.expect_err("a refusal");
        assert!(!outside.exists());
    }
}
