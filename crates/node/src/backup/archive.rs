//! Unpacks a backup from a zip archive, as k3s and RKE2 write it, or from a gzip file.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};

use flate2::read::MultiGzDecoder;
use zip::ZipArchive;

/// Returns the content as an unnamed temporary file, or `None` if the file is not packed. `start`
/// holds the bytes that have been read from `file`.
pub(super) fn unpack(start: &[u8], file: &File) -> io::Result<Option<File>> {
    let is_zip = match start {
        [b'P', b'K', 3, 4, ..] => true,
        [0x1f, 0x8b, ..] => false,
        _ => return Ok(None),
    };
    let unpacked = tempfile::tempfile().and_then(|mut target| {
        match is_zip {
            true => copy_only_file(file, &mut target)?,
            false => io::copy(&mut MultiGzDecoder::new(start.chain(file)), &mut target)?,
        };
        target.rewind().map(|()| Some(target))
    });
    unpacked.map_err(|error| {
        let kind = if is_zip { "zip" } else { "gzip" };
        let folder = std::env::temp_dir();
        let why =
            format!("cannot unpack the {kind} file into TMPDIR ({}): {error}", folder.display());
        io::Error::new(error.kind(), why)
    })
}

fn copy_only_file(archive: &File, target: &mut File) -> io::Result<u64> {
    let mut archive = ZipArchive::new(archive)?;
    let mut files = Vec::new();
    for index in 0..archive.len() {
        let entry = archive.by_index_raw(index)?;
        // The Finder of macOS adds files of its own.
        let is_extra =
            entry.name_raw().starts_with(b"__MACOSX/") || entry.name_raw().ends_with(b".DS_Store");
        files.extend((entry.is_file() && !is_extra).then_some(index));
    }
    let [index] = files[..] else {
        let why = format!("it holds {} files; unpack it, and name the snapshot", files.len());
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    };
    io::copy(&mut archive.by_index(index)?, target)
}
