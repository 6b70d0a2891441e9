//! Decides when to save a snapshot, and installs snapshots from the leader.

use std::sync::Arc;

use althing_consensus::Replica;
use althing_core::{Entry, LogId, Time};
use althing_keyspace::Keyspace;

use super::Driver;
use crate::snapshots::SnapshotJob;

/// The thresholds that trigger a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotPolicy {
    /// Number of applied entries that triggers a snapshot.
    pub(crate) entries: u64,
    /// Minimum applied bytes that trigger a snapshot. The threshold grows with the keyspace size,
    /// so that snapshots cost no more I/O than the log.
    pub(crate) bytes: u64,
    /// Applied bytes that trigger a snapshot regardless of the keyspace size, because the log is
    /// held in memory.
    pub(crate) bytes_max: u64,
}

/// Counts the entries and bytes applied since the last snapshot.
#[derive(Debug, Default)]
pub(super) struct AppliedSinceSnapshot {
    pub(super) entries: u64,
    pub(super) bytes: u64,
    pub(super) is_saving: bool,
}

impl AppliedSinceSnapshot {
    pub(super) fn record_entry(&mut self, entry: &Entry) {
        self.entries += 1;
        self.bytes += entry.payload.size() as u64;
    }
}

impl<R: Replica> Driver<R> {
    pub(super) fn send_snapshot_job(&self, job: SnapshotJob) -> Result<(), String> {
        self.snapshots.send(job).map_err(|_| "the snapshot thread has stopped".to_owned())
    }

    /// Starts saving a snapshot in the background if one is due.
    pub(super) fn save_snapshot_if_due(&mut self, now: Time) -> Result<(), String> {
        let since = &mut self.since_snapshot;
        let SnapshotPolicy { entries, bytes, bytes_max } = self.snapshot_policy;
        if since.is_saving || (since.entries < entries && since.bytes < bytes) {
            return Ok(());
        }
        let keyspace_bytes = self.shared.keyspace().size_bytes();
        let is_due =
            since.entries >= entries || since.bytes >= keyspace_bytes.clamp(bytes, bytes_max);
        // Defer while a peer downloads a snapshot, but not for too long: the log retained behind
        // the next snapshot must still cover the entries after the downloaded one.
        let is_downloading = now < self.snapshot_download_until && since.bytes < bytes_max / 4 * 3;
        if !is_due || is_downloading || self.installing.is_some() {
            return Ok(());
        }
        let Some(configuration) = self.replica.configuration_at(self.applied.index) else {
            return Ok(());
        };
        let configuration = Arc::clone(configuration);
        *since = AppliedSinceSnapshot { is_saving: true, ..AppliedSinceSnapshot::default() };
        let snapshot = self.shared.keyspace().snapshot();
        self.send_snapshot_job(SnapshotJob::Save { id: self.applied, configuration, snapshot })
    }

    /// Replaces the keyspace with a snapshot from the leader.
    pub(super) fn install_snapshot(&mut self, id: LogId, keyspace: Keyspace) {
        if self.installing != Some(id) {
            return;
        }
        self.installing = None;
        self.leases.on_snapshot_installed();
        self.applied = id;
        self.since_snapshot.entries = 0;
        self.since_snapshot.bytes = 0;
        let mut current = self.shared.keyspace_mut();
        let replaced = std::mem::replace(&mut *current, keyspace);
        self.shared.sync_auth_flag_and_tokens(&current);
        self.shared.watches.notify(&current);
        drop(current);
        if let Some(configuration) = self.replica.configuration_at(id.index) {
            self.shared.publish_committed_configuration(id.index, Arc::clone(configuration));
        }
        // If the snapshot thread is gone, the old keyspace is freed here.
        let _ = self.snapshots.send(SnapshotJob::Discard(Box::new(replaced)));
        self.publish_ballot_and_release_reads();
        tracing::info!("installed snapshot {id} from the leader");
    }
}
