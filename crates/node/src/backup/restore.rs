//! Creates the data folder of a new node from a backup.

use std::fs;
use std::path::Path;

use althing_core::{Ballot, Disk as _, DiskError, LogId, Record};
use althing_keyspace::Keyspace;
use althing_replication::runtime::random;
use althing_replication::runtime::recovery::{expected_store_identity, initial_configuration};
use althing_storage::{Options, RealDisk, SnapshotError, Store, WalWriteError};

use super::{Backup, BackupSummary, ReadOrRestoreError};
use crate::data_folder::locate;
use crate::settings::Settings;

/// Creates the data folder of a new node from a backup.
///
/// Every member of the new cluster must be restored from the same backup with the same revision
/// bump, `revision_bump`.
///
/// # Errors
/// Fails if the settings are invalid, or if the data folder is not empty or not
/// writable.
pub fn restore(
    settings: &Settings,
    backup: Backup,
    revision_bump: u32,
) -> Result<BackupSummary, ReadOrRestoreError> {
    if !settings.join.is_empty() {
        return Err(ReadOrRestoreError::JoinNotAllowed);
    }
    let settings = &settings.for_runtime();
    settings.validate()?;
    let Backup { mut keyspace, bytes, .. } = backup;
    keyspace
        .reset_for_new_cluster(revision_bump)
        .map_err(|_| ReadOrRestoreError::RevisionOverflow)?;
    // The folder is reused, because it may be a mount point. Its lock keeps nodes from starting
    // during the restore.
    let data = RealDisk::open(&settings.data).map_err(ReadOrRestoreError::Open)?;
    let write_failed = |error: DiskError| ReadOrRestoreError::Write(error.to_string());
    // Write to a subfolder first: a node started on a partial restore would start with no data.
    let staging = data.path().join("restoring");
    let was_interrupted =
        staging.exists() && Store::identity(&data).map_err(ReadOrRestoreError::Open)?.is_none();
    for name in data.list().map_err(write_failed)? {
        if !was_interrupted || !Store::is_store_file(&name) {
            return Err(ReadOrRestoreError::InUse);
        }
        data.remove(&name).map_err(write_failed)?;
    }
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    let disk = RealDisk::open(&staging).map_err(ReadOrRestoreError::Open)?;
    write_data_folder(disk.clone(), settings, &keyspace)?;
    Store::relocate(&disk, &data).map_err(write_failed)?;
    settings.save_initial().map_err(|error| ReadOrRestoreError::Write(error.to_string()))?;
    fs::remove_dir_all(&staging)?;
    Ok(BackupSummary::of(&keyspace, bytes))
}

impl Backup {
    /// Returns whether the stopped node in `folder` was restored or imported from this state.
    pub fn is_origin_of(&self, folder: &Path) -> bool {
        let mut keyspace = self.keyspace.clone();
        keyspace.reset_for_new_cluster(0).is_ok()
            && Store::is_restored_from(&locate(folder), keyspace.hash())
    }
}

fn write_data_folder(
    disk: RealDisk,
    settings: &althing_replication::runtime::Settings,
    keyspace: &Keyspace,
) -> Result<(), ReadOrRestoreError> {
    let write_failed = |error: SnapshotError| ReadOrRestoreError::Write(error.to_string());
    let log_failed = |error: WalWriteError| ReadOrRestoreError::Write(error.to_string());
    let backup = keyspace.hash();
    Store::save_restored_from(&disk, backup)
        .map_err(|error| ReadOrRestoreError::Write(error.to_string()))?;
    let identity = expected_store_identity(settings, settings.identity(Some(backup)));
    let opened = Store::open(disk, identity, Options::default(), random());
    let mut opened = opened.map_err(ReadOrRestoreError::Open)?;
    let configuration = initial_configuration(settings);
    // All members start from the same synthetic entry of term 1, which had no leader.
    let ballot = Ballot { round: 1, node: configuration.members().next().map(|(node, _)| node) };
    opened.wal.commit(&[Record::Promise(Ballot::unvoted(ballot.round + 1))]).map_err(log_failed)?;
    let id = LogId::new(ballot, keyspace.applied());
    let mut writer = opened.snapshots.write(id, &configuration).map_err(write_failed)?;
    keyspace.snapshot().write(&mut |block| writer.write(block)).map_err(write_failed)?;
    writer.finish().map_err(write_failed)?;
    opened.wal.close().map_err(log_failed)
}
