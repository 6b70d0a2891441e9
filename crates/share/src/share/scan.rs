//! Makes the manifest of a file or folder on this machine. Its calls block.

use std::fs::{self, Metadata};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use althing_engine_api::{Error, ErrorKind};
use althing_swarm::{Entry, Kind, Layout, Manifest, Modes};

use super::content::Content;
use super::files::{BlockingWork, Root, changed_file_error, file_error, inner_path};
use super::selection::Selection;

pub(super) const EXCLUDE_HINT: &str = "leave it out with --exclude";

/// The inode, time and size of a file. A write to the file changes at least one of them.
pub(super) type FileStamp = (u64, i64, i64, u64);

/// Fails if a file changes meanwhile, because its pieces would mix two versions.
pub(super) fn scan_content(
    root: &Root,
    name: &[u8],
    selection: &Selection,
    work: &BlockingWork,
) -> Result<(Content, Vec<FileStamp>), Error> {
    let (layout, stamps, modes) = list_entries(root, name, selection, work)?;
    let digests = root.piece_digests(&layout, work)?;

    for (entry, before) in layout.entries().iter().zip(&stamps) {
        let path = root.entry_path(entry);
        let is_same = || fs::metadata(&path).is_ok_and(|metadata| file_stamp(&metadata) == *before);
        if matches!(entry.kind, Kind::File { .. }) && !is_same() {
            return Err(changed_file_error(&path, ""));
        }
    }
    Ok((Content::new(Manifest { layout, digests }, modes), stamps))
}

/// Returns the first path at which `root` differs from a manifest.
pub(super) fn first_difference(
    root: &Root,
    manifest: &Manifest,
    work: &BlockingWork,
) -> Result<Option<PathBuf>, Error> {
    let wanted = manifest.layout.entries();
    let layout = match list_entries(root, &wanted[0].path, &Selection::default(), work) {
        Err(error) if error.kind() == ErrorKind::Input || !root.0.exists() => {
            return Ok(Some(root.0.clone()));
        }
        found => found?.0,
    };

    let found = layout.entries();
    // A strict umask makes every copy private, so that bit does not count.
    let same = found
        .iter()
        .zip(wanted)
        .take_while(|(a, b)| (&a.path, &a.kind) == (&b.path, &b.kind))
        .count();

    let others = [found.get(same), wanted.get(same)].into_iter().flatten();
    if let Some(path) = others.map(|entry| root.entry_path(entry)).min() {
        return Ok(Some(path));
    }

    let piece = root.first_wrong_piece(manifest, work)?;
    Ok(piece.and_then(|piece| layout.parts(piece).next()).map(|part| root.entry_path(part.entry)))
}

/// Follows `root` if it is a link, and others only if the `selection` says so.
pub(super) fn list_entries(
    root: &Root,
    name: &[u8],
    selection: &Selection,
    work: &BlockingWork,
) -> Result<(Layout, Vec<FileStamp>, Modes), Error> {
    let mut modes = Vec::new();
    let mut entries = Vec::new();
    let mut stamps = Vec::new();
    let mut folders_above = Vec::new();
    let mut unread = vec![name.to_vec()];

    while let Some(path) = unread.pop().filter(|_| entries.len() <= Layout::ENTRIES_MAX) {
        work.check_not_cancelled()?;
        let mut entry = Entry { path, kind: Kind::Folder, is_private: false };
        let path = root.entry_path(&entry);
        let inner = inner_path(&entry);
        if selection.matches_exclude_pattern(inner, || path.is_dir()) {
            continue;
        }

        let depth = inner.components().count();
        let unreadable = |error| file_error("read", &path, error);
        let follows = entries.is_empty() || selection.follows_links();
        let read = if follows { fs::metadata } else { fs::symlink_metadata };
        let metadata = read(&path).map_err(unreadable)?;

        // A peer that knows only this bit must not open what is closed to anyone.
        entry.is_private = !metadata.is_symlink() && metadata.mode() & 0o044 != 0o044;
        modes.push(metadata.mode());
        if metadata.is_file() {
            let is_executable = metadata.mode() & 0o100 != 0;
            entry.kind = Kind::File { size: metadata.len(), is_executable };
        } else if metadata.is_symlink() {
            entry.kind =
                Kind::Link(fs::read_link(&path).map_err(unreadable)?.into_os_string().into_vec());
        } else if metadata.is_dir() {
            folders_above.truncate(depth);
            let identity = (metadata.dev(), metadata.ino());
            if selection.follows_links() && folders_above.contains(&identity) {
                let message = format!("{path:?} leads back to a folder that it is in");
                return Err(Error::new(ErrorKind::Input, message).with_hint(EXCLUDE_HINT));
            }
            folders_above.push(identity);

            let first = unread.len();
            for child in fs::read_dir(&path).map_err(unreadable)? {
                let name = child.map_err(unreadable)?.file_name();
                unread.push([&entry.path, &b"/"[..], name.as_bytes()].concat());
            }
            unread[first..].sort_unstable_by(|a, b| b.cmp(a));
        } else {
            return Err(special_file_error(&path));
        }

        entries.push(entry);
        stamps.push(file_stamp(&metadata));
    }

    let layout = Layout::new(entries).map_err(|invalid| {
        let error = Error::new(ErrorKind::Input, invalid.to_string());
        if invalid.reason.contains("link") {
            error.with_hint(
                "pass --follow-links to send what it leads to, or leave it out with --exclude",
            )
        } else {
            error
        }
    })?;
    let modes = Modes::new(&layout, modes);
    Ok((layout, stamps, modes))
}

fn special_file_error(path: &Path) -> Error {
    Error::new(ErrorKind::Input, format!("{path:?} is a pipe, a socket or a device"))
        .with_hint("a share has only files, folders and links; leave it out with --exclude")
}

fn file_stamp(metadata: &Metadata) -> FileStamp {
    (metadata.ino(), metadata.mtime(), metadata.mtime_nsec(), metadata.len())
}
