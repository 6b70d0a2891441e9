//! Creates the data folder of a new node from a backup.

use althing_replication::runtime::Sink;
use althing_replication::runtime::restore::{RestoreError, create_folder};

use super::{Backup, BackupSummary, ReadOrRestoreError};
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
    let write = |mut sink: Sink<'_>| keyspace.snapshot().write(&mut sink);
    create_folder(settings, keyspace.hash(), keyspace.applied(), write).map_err(
        |error| match error {
            RestoreError::Open(error) => ReadOrRestoreError::Open(error),
            RestoreError::InUse => ReadOrRestoreError::InUse,
            RestoreError::Write(why) => ReadOrRestoreError::Write(why),
            RestoreError::Io(error) => error.into(),
        },
    )?;
    Ok(BackupSummary::of(&keyspace, bytes))
}

impl Backup {}
