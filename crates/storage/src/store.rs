//! Opens a data folder: identity check, log recovery and snapshot reconciliation.

use std::fmt;

#[cfg(feature = "real-disk")]
use althing_core::DiskError;
use althing_core::{Disk, LogId, Record};

#[cfg(feature = "real-disk")]
use crate::RealDisk;
use crate::frame::BLOCK;
use crate::identity::{self, IdentityFile, InitStage};
use crate::planted::{Bug, planted};
use crate::preallocated::SpareSegment;
use crate::recovery::recover;
use crate::scan::SEGMENT_SIZE_MAX;
use crate::segment_header::SegmentNumber;
use crate::snapshot::{is_partial_snapshot_file, parse_snapshot_file_name, snapshot_file_name};
use crate::{Identity, OpenError, RecoveredLog, SnapshotStore, Wal, WalWriteError};
#[cfg(feature = "real-disk")]
use crate::{commit_mark, lease_promise, peer_positions, recognition, restored_from};

/// Settings for the sizes of new log segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of a new log segment, in bytes: a multiple of 4096, from 8192 to 1 GiB. Existing
    /// segments keep their size.
    pub segment_size: u64,
    /// The size of the first segment, in bytes, capped at `segment_size`. A small one makes a new
    /// node start faster.
    pub first_segment_size: u64,
}

impl Default for Options {
    /// Returns 16 MiB segments, and 4 MiB for the first.
    ///
    /// A node keeps three mostly empty segments (the current one and two spares), and three nodes
    /// may share a machine or a RAM disk. So segments are just large enough to make rotation
    /// negligible: two syncs per four thousand commits.
    fn default() -> Self {
        Self { segment_size: 16 << 20, first_segment_size: 4 << 20 }
    }
}

/// The entry point to a node's data folder.
#[derive(Debug)]
pub struct Store;

/// An open store.
pub struct OpenedStore<D: Disk> {
    /// The log, for the thread that writes it.
    pub wal: Wal<D>,
    /// The snapshots, for any other thread.
    pub snapshots: SnapshotStore<D>,
    /// The state recovered from the log.
    pub recovered: RecoveredLog,
    /// The newest snapshot. `recovered` contains the entries after it, and possibly some before it.
    pub snapshot: Option<LogId>,
    /// The owner of the data folder.
    pub identity: Identity,
    /// Whether this call initialized the folder, so the node has no history.
    pub is_new: bool,
}

impl<D: Disk> fmt::Debug for OpenedStore<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenedStore")
            .field("wal", &self.wal)
            .field("snapshot", &self.snapshot)
            .field("identity", &self.identity)
            .field("is_new", &self.is_new)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Reads the identity file, if it exists.
    ///
    /// # Errors
    /// The file is damaged or has a newer format, or the disk failed.
    pub fn identity<D: Disk>(disk: &D) -> Result<Option<Identity>, OpenError> {
        Ok(identity::load(disk)?.map(|found| found.identity))
    }

    /// Opens the store on this disk, or creates it if the disk is empty.
    ///
    /// `seed` salts new segments. It must differ on every open, so that the old content of a
    /// recycled file is not mistaken for new frames.
    ///
    /// If a power loss left a received snapshot durable but not recorded in the log, this call
    /// records it. `recovered` then starts after the snapshot.
    ///
    /// # Errors
    /// The folder has another identity or is damaged, or the disk failed.
    ///
    /// # Panics
    /// A size in `options` is out of range or not a multiple of 4096.
    pub fn open<D: Disk + Clone>(
        disk: D,
        identity: Identity,
        options: Options,
        seed: u64,
    ) -> Result<OpenedStore<D>, OpenError> {
        for size in [options.segment_size, options.first_segment_size] {
            let is_possible = (2 * BLOCK as u64..=SEGMENT_SIZE_MAX).contains(&size);
            assert!(
                is_possible && size.is_multiple_of(BLOCK as u64),
                "invalid segment size: {size} bytes"
            );
        }
        let stage = check_or_write_identity(&disk, &identity)?;
        let snapshots = SnapshotStore::open(disk.clone())?;
        let (mut wal, mut recovered) = match stage {
            InitStage::Claimed => {
                let wal = Wal::create(disk.clone(), options, seed)?;
                identity::save(&disk, &identity, InitStage::Initialized)?;
                (wal, RecoveredLog::default())
            }
            InitStage::Initialized => {
                // A previous process may have crashed before it synced the directory.
                disk.sync_directory()?;
                let recovery = recover(&disk)?;
                Wal::resume(disk.clone(), options, seed, recovery)?
            }
        };
        let snapshot = newest_snapshot(&disk)?;
        reconcile_with_snapshot(&mut wal, &mut recovered, snapshot)?;
        let is_new = stage == InitStage::Claimed;
        Ok(OpenedStore { wal, snapshots, recovered, snapshot, identity, is_new })
    }
}

#[cfg(feature = "real-disk")]
impl Store {
    /// Returns whether `name` is the identity file, the restore marker, a segment, a spare or a
    /// snapshot.
    pub fn is_store_file(name: &str) -> bool {
        is_data_file(name) || [identity::FILE, restored_from::FILE].contains(&name)
    }

    /// Returns whether `name` is one of those, or a record that a running node keeps beside them.
    pub fn is_node_file(name: &str) -> bool {
        let records = [
            commit_mark::FILE,
            lease_promise::FILE,
            peer_positions::FILE,
            recognition::record::FILE,
        ];
        Self::is_store_file(name) || records.contains(&name)
    }

    /// Moves all files of a store to an empty folder on the same file system. The identity file
    /// moves last, so no node can start on a partial copy.
    ///
    /// # Errors
    /// The disk failed. Files that were already moved stay in the target folder.
    pub fn relocate(from: &RealDisk, to: &RealDisk) -> Result<(), DiskError> {
        let (last, first): (Vec<_>, Vec<_>) =
            from.list()?.into_iter().partition(|name| name == identity::FILE);
        for names in [first, last] {
            for name in names {
                from.move_to(&name, to)?;
            }
            to.sync_directory()?;
        }
        Ok(())
    }
}

/// Returns whether `name` is a segment, a spare or a snapshot.
fn is_data_file(name: &str) -> bool {
    SegmentNumber::from_file_name(name).is_some()
        || SpareSegment::parse_file_name(name).is_some()
        || parse_snapshot_file_name(name).is_some()
        || is_partial_snapshot_file(name)
}

/// Checks the folder's identity, or writes it if the folder is new.
fn check_or_write_identity<D: Disk>(disk: &D, identity: &Identity) -> Result<InitStage, OpenError> {
    if let Some(IdentityFile { identity: found, stage }) = identity::load(disk)? {
        identity::check_matches(found, identity)?;
        return Ok(stage);
    }
    if let Some(file) = disk.list()?.into_iter().find(|name| is_data_file(name)) {
        return Err(OpenError::NoIdentity { file });
    }
    identity::save(disk, identity, InitStage::Claimed)?;
    Ok(InitStage::Claimed)
}

fn newest_snapshot<D: Disk>(disk: &D) -> Result<Option<LogId>, OpenError> {
    let ids = disk.list()?;
    Ok(ids
        .iter()
        .filter_map(|name| parse_snapshot_file_name(name))
        .max_by_key(|id| (id.index, id.ballot)))
}

/// Makes the log consistent with the newest snapshot.
///
/// A received snapshot becomes durable before the log records it. After a crash in between, the log
/// conflicts with the snapshot or ends before it.
fn reconcile_with_snapshot<D: Disk>(
    wal: &mut Wal<D>,
    recovered: &mut RecoveredLog,
    snapshot: Option<LogId>,
) -> Result<(), OpenError> {
    let begin = recovered.begin;
    let Some(id) = snapshot.filter(|id| id.index >= begin.index) else {
        if begin == LogId::ZERO {
            return Ok(());
        }
        let why = "the snapshot that the log starts from is missing";
        return Err(OpenError::Damaged { file: snapshot_file_name(begin), offset: 0, why });
    };
    let is_consistent = wal.contains(id);
    let is_consistent = is_consistent || planted(Bug::SkipsReconciling);
    if is_consistent {
        return Ok(());
    }
    wal.commit(&[Record::Begin(id)]).map_err(|error| match error {
        WalWriteError::Disk(error) => OpenError::Disk(error),
        WalWriteError::Poisoned => unreachable!("the log was just opened"),
    })?;
    recovered.begin = id;
    recovered.entries.clear();
    recovered.acceptances.clear();
    Ok(())
}
