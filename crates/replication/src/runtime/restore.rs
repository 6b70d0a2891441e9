//! Creates the data folder of a new cluster's member from a backup.

use std::{fs, io};

use althing_core::{Ballot, Disk as _, DiskError, Index, LogId, Record};
use althing_storage::{OpenError, Options, RealDisk, SnapshotError, Store, WalWriteError};

use crate::runtime::recovery::{expected_store_identity, initial_configuration};
use crate::runtime::{Settings, Sink, random};

/// The subfolder of a restore that has not finished.
pub(super) const STAGING_FOLDER: &str = "restoring";

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{0}")]
    Open(OpenError),
    #[error("the data folder is not empty")]
    InUse,
    #[error("{0}")]
    Write(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// `write` supplies the snapshot at `index`. Members with another hash of their `backup` belong to
/// another cluster.
pub fn create_folder(
    settings: &Settings,
    backup: u64,
    index: Index,
    write: impl FnOnce(Sink<'_>) -> io::Result<()>,
) -> Result<(), RestoreError> {
    // The folder is reused, because it may be a mount point. Its lock keeps nodes from starting
    // during the restore.
    let data = RealDisk::open(&settings.data).map_err(RestoreError::Open)?;
    let write_failed = |error: DiskError| RestoreError::Write(error.to_string());

    // Write to a subfolder first: a node started on a partial restore would start with no data.
    let staging = data.path().join(STAGING_FOLDER);
    let was_interrupted =
        staging.exists() && Store::identity(&data).map_err(RestoreError::Open)?.is_none();
    for name in data.list().map_err(write_failed)? {
        if !was_interrupted || !Store::is_store_file(&name) {
            return Err(RestoreError::InUse);
        }
        data.remove(&name).map_err(write_failed)?;
    }

    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    let disk = RealDisk::open(&staging).map_err(RestoreError::Open)?;
    write_data_folder(disk.clone(), settings, backup, index, write)?;
    Store::relocate(&disk, &data).map_err(write_failed)?;

    settings.save_initial().map_err(|error| RestoreError::Write(error.to_string()))?;
    fs::remove_dir_all(&staging)?;
    Ok(())
}

fn write_data_folder(
    disk: RealDisk,
    settings: &Settings,
    backup: u64,
    index: Index,
    write: impl FnOnce(Sink<'_>) -> io::Result<()>,
) -> Result<(), RestoreError> {
    let write_failed = |error: SnapshotError| RestoreError::Write(error.to_string());
    let log_failed = |error: WalWriteError| RestoreError::Write(error.to_string());

    Store::save_restored_from(&disk, backup)
        .map_err(|error| RestoreError::Write(error.to_string()))?;
    let identity = expected_store_identity(settings, settings.identity(Some(backup)));
    let opened = Store::open(disk, identity, Options::default(), random());
    let mut opened = opened.map_err(RestoreError::Open)?;

    let configuration = initial_configuration(settings);
    // All members start from the same synthetic entry of term 1, which had no leader.
    let ballot = Ballot { round: 1, node: configuration.members().next().map(|(node, _)| node) };
    opened.wal.commit(&[Record::Promise(Ballot::unvoted(ballot.round + 1))]).map_err(log_failed)?;
    let id = LogId::new(ballot, index);

    let mut writer = opened.snapshots.write(id, &configuration).map_err(write_failed)?;
    write(&mut |block| writer.write(block).map_err(io::Error::other))
        .map_err(|error| RestoreError::Write(error.to_string()))?;
    writer.finish().map_err(write_failed)?;
    opened.wal.close().map_err(log_failed)
}
