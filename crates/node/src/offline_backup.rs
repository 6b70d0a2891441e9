//! Creates a backup from the data folder of a stopped node, for recovery after the loss of a
//! quorum.

use std::io::{self, Write};
use std::path::Path;

use althing_core::Payload;
use althing_keyspace::Keyspace;
use althing_replication::runtime::recovery::open_stopped;
use althing_replication::runtime::{ProposedCommand, UnknownCommand};
use althing_storage::{OpenError, OpenedStore, RealDisk, SnapshotError};

use crate::application::snapshots;
use crate::backup::{self, Backup, BackupFormat, BackupSummary};
use crate::data_folder::locate;
use crate::known_commands::check_decoded;

/// An error from creating an offline backup.
#[derive(Debug, thiserror::Error)]
pub enum OfflineBackupError {
    /// The path is not the data folder of a node.
    #[error("not the data folder of a node")]
    NotADataFolder,
    /// The data folder is in use or damaged.
    #[error("{0}")]
    Open(OpenError),
    /// The node's newest snapshot cannot be read.
    #[error("{0}")]
    Snapshot(String),
    /// The data folder belongs to the witness, which stores no keys.
    #[error("the data folder belongs to the witness, which stores no keys")]
    Witness,
    /// The log holds a command of a newer version.
    #[error(transparent)]
    UnknownCommand(#[from] UnknownCommand),
    /// The backup cannot be written.
    #[error("cannot write the backup: {0}")]
    Write(#[from] io::Error),
}

/// Replays the whole log in `folder` and writes the resulting state as a backup.
///
/// A running node exposes only entries that it knows to be committed. This function applies every
/// entry in the log. The backup can therefore end with writes that were never acknowledged, or that
/// the cluster has overwritten.
///
/// # Errors
/// See [`OfflineBackupError`].
pub fn backup_offline(
    folder: &Path,
    format: BackupFormat,
    target: &mut impl Write,
) -> Result<BackupSummary, OfflineBackupError> {
    let keyspace = replay(open(folder)?)?;
    let bytes = backup::write_backup(format, &keyspace.snapshot(), target)?;
    Ok(BackupSummary::of(&keyspace, bytes))
}

impl Backup {
    /// Reads the state that [`backup_offline`] writes. [`Backup::members`] counts the members at
    /// the end of the log, and is zero unless the log names this node as one.
    ///
    /// # Errors
    /// See [`OfflineBackupError`].
    pub fn of_stopped_node(folder: &Path) -> Result<Self, OfflineBackupError> {
        let opened = open(folder)?;
        let logged = opened.recovered.entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Configuration(configuration) => Some((**configuration).clone()),
            _ => None,
        });
        let last = logged.or_else(|| opened.snapshots.configuration(opened.snapshot?).ok());
        let members = last
            .filter(|it| it.contains(opened.identity.node))
            .map_or(0, |it| it.members().count());
        Ok(Self {
            keyspace: replay(opened)?,
            format: BackupFormat::Althing,
            bytes: 0,
            detached: Vec::new(),
            members,
            peer_urls: Vec::new(),
        })
    }
}

fn open(folder: &Path) -> Result<OpenedStore<RealDisk>, OfflineBackupError> {
    let opened = open_stopped(&locate(folder)).map_err(OfflineBackupError::Open)?;
    opened.ok_or(OfflineBackupError::NotADataFolder)
}

/// Returns the state after the last log entry.
fn replay(opened: OpenedStore<RealDisk>) -> Result<Keyspace, OfflineBackupError> {
    let mut keyspace = Keyspace::new();
    if let Some(id) = opened.snapshot {
        let failed = |error: SnapshotError| OfflineBackupError::Snapshot(error.to_string());
        let configuration = opened.snapshots.configuration(id).map_err(failed)?;
        if configuration.is_witness(opened.identity.node) {
            return Err(OfflineBackupError::Witness);
        }
        keyspace =
            snapshots::restore(&opened.snapshots, id).map_err(OfflineBackupError::Snapshot)?;
    }
    for entry in opened.recovered.entries {
        let index = entry.id.index;
        if index <= keyspace.applied() {
            continue;
        }
        match &entry.payload {
            Payload::Withheld => return Err(OfflineBackupError::Witness),
            Payload::Noop | Payload::Configuration(_) => keyspace.skip_entry(index),
            Payload::Command(bytes) => match ProposedCommand::of_entry(index, bytes) {
                // Rejected commands are rejected again, as on the running node.
                Some(it) => check_decoded(index, &keyspace.apply_without_reads(index, it.command))?,
                None => keyspace.skip_entry(index),
            },
        }
    }
    Ok(keyspace)
}
