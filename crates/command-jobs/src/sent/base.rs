//! The paths of `--basefile`. Their content travels and is verified as that of `--send` is.
//!
//! Tasks find them as they find transferred files, so the modes and times follow.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use althing_engine_api::Error;
use althing_process::blocking;
use althing_share::share::Selection;
use althing_share::share::stream::{Receiver, Sender};
use tokio::io::{AsyncRead, AsyncWrite};
use walkdir::os::unix::PermissionsExt as _;
use walkdir::{DirEntry, WalkDir};

use crate::link::tree::{STAGING_PREFIX, is_staging, mode_of_copy};
use crate::link::wire::{self, WireReader, WireWriter};

/// The folder of Python's bytecode. It is ignored, because Python rewrites it whenever a script
/// runs, also outside of the job.
pub(crate) const PYTHON_CACHE: &str = "__pycache__";

/// One path, as the submitter has read it.
pub(crate) struct BaseFile {
    pub(crate) sender: Sender,
    /// The mode and the time in nanoseconds of each entry, in the order of [`walk`].
    attributes: Vec<u8>,
}

impl BaseFile {
    pub(crate) async fn read(path: PathBuf) -> Result<Self, Error> {
        let left_out = [format!("{STAGING_PREFIX}*"), PYTHON_CACHE.to_owned()];
        let sender = Sender::of_path(path.clone(), Selection::new(&left_out, true)?).await?;

        let attributes = blocking(move || walk(&path).flat_map(attributes_of).collect()).await;
        Ok(Self { sender, attributes })
    }

    /// Tells a host what [`fetch`] needs.
    pub(crate) async fn announce(&self, to: &mut impl WireWriter) -> io::Result<()> {
        wire::send_with_payload(to, self.sender.digest(), &self.attributes).await
    }
}

/// Puts the path that is announced next on `control` at `place`.
pub(crate) async fn fetch(
    control: &mut impl WireReader,
    receiver: &mut Receiver<impl AsyncRead + AsyncWrite + Unpin>,
    place: PathBuf,
) -> Result<(), String> {
    let announced = wire::receive_with_payload::<String>(control).await;
    let (digest, attributes) = announced.map_err(|error| error.to_string())?;

    let parent = place.with_file_name("");
    blocking(move || fs::create_dir_all(parent)).await.map_err(|error| error.to_string())?;
    let fetched = receiver.fetch(&digest, place.clone(), Vec::new()).await;
    fetched.map_err(|error| super::message_with_cause(&error))?;

    blocking(move || walk(&place).zip(attributes.as_chunks().0).for_each(apply_attributes)).await;
    Ok(())
}

fn walk(root: &Path) -> impl Iterator<Item = DirEntry> {
    let travels = |entry: &DirEntry| {
        entry.depth() == 0 || entry.file_name() != PYTHON_CACHE && !is_staging(entry.file_name())
    };
    WalkDir::new(root)
        .follow_links(true)
        .sort_by_file_name()
        .into_iter()
        .filter_entry(travels)
        .flatten()
}

fn attributes_of(entry: DirEntry) -> [u8; 12] {
    let found = entry.metadata().ok();
    let mode = found.as_ref().map_or(0o600, |found| found.permissions().mode());
    let time = found.and_then(|found| found.modified().ok()?.duration_since(UNIX_EPOCH).ok());

    let mut bytes = [0; 12];
    bytes[..4].copy_from_slice(&mode.to_be_bytes());
    bytes[4..].copy_from_slice(&(time.unwrap_or_default().as_nanos() as u64).to_be_bytes());
    bytes
}

fn apply_attributes((entry, &[a, b, c, d, nanoseconds @ ..]): (DirEntry, &[u8; 12])) {
    let mode = mode_of_copy(u32::from_be_bytes([a, b, c, d]), entry.file_type().is_dir());
    let time = UNIX_EPOCH + Duration::from_nanos(u64::from_be_bytes(nanoseconds));

    // Some disks have no modes or times.
    let _ = File::open(entry.path()).and_then(|file| file.set_modified(time));
    let _ = fs::set_permissions(entry.path(), Permissions::from_mode(mode));
}
