//! The hidden file beside a copy that records what a fetch has written. Its calls block.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self};
use std::io::{self};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_swarm::{Digest, Layout, Manifest};

use super::disk::is_untrusted_entry;
use super::files::hidden_name_prefix;

const FORMAT_VERSION: u8 = 1;

pub(super) struct Receipt {
    /// The name of the share, without a version.
    pub(super) share: String,
    /// When the version was published, as in its record.
    pub(super) time: u64,
    /// Set if a fetch has found this version in place, and written nothing. It can be the original.
    pub(super) found: Option<Digest>,
    /// The source's mode of each path within the copy.
    pub(super) modes: BTreeMap<PathBuf, u32>,
}

impl Receipt {
    /// A damaged receipt counts as none, which permits less.
    pub(super) fn read(target: &Path) -> Option<Self> {
        let path = receipt_path(target);
        let found = path.symlink_metadata().ok()?;
        if !found.is_file()
            || found.len() > 4 * Manifest::BYTES_MAX as u64
            || is_untrusted_entry(&path)
        {
            return None;
        }

        let bytes = fs::read(path).ok()?;
        Self::decode(&mut Reader::new(bytes.strip_prefix(&[FORMAT_VERSION])?)).ok()
    }

    pub(super) fn write(&self, target: &Path) -> io::Result<()> {
        let mut bytes = vec![FORMAT_VERSION];
        self.encode(&mut Writer(&mut bytes));
        althing_os::files::replace(&receipt_path(target), &bytes, 0o600)
    }

    fn encode(&self, writer: &mut Writer<'_>) {
        writer.bytes(self.share.as_bytes());
        writer.u64(self.time);
        writer.bytes(self.found.as_slice().as_flattened());
        for (path, mode) in &self.modes {
            writer.bytes(path.as_os_str().as_bytes());
            writer.u32(*mode);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let share = reader.string(Layout::PATH_BYTES_MAX)?;
        let time = reader.u64()?;
        let found = reader.bytes(size_of::<Digest>())?.try_into().ok();
        let mut modes = BTreeMap::new();
        while reader.remaining() > 0 {
            let path = OsStr::from_bytes(reader.bytes(Layout::PATH_BYTES_MAX)?);
            modes.insert(path.into(), reader.u32()?);
        }
        Ok(Self { share, time, found, modes })
    }
}

fn receipt_path(target: &Path) -> PathBuf {
    target.with_file_name(format!("{}.receipt", hidden_name_prefix(target)))
}
