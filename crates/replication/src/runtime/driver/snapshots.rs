//! Decides when to save a snapshot, and installs snapshots from the leader.

use std::sync::Arc;

use althing_consensus::Replica;
use althing_core::{Entry, LogId, Time};
use althing_storage::{SnapshotActivity, TurnMessage};

use super::Driver;
use crate::runtime::NodeError;
use crate::runtime::application::Application;
use crate::runtime::pace::Pace;
use crate::runtime::snapshots::{AnyState, SnapshotJob};

/// The thresholds that trigger a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotPolicy {
    /// Number of applied entries that triggers a snapshot.
    pub(crate) entries: u64,
    /// Minimum applied bytes that trigger a snapshot. The threshold grows with the state size,
    /// so that snapshots cost no more I/O than the log.
    pub(crate) bytes: u64,
    /// Applied bytes that trigger a snapshot regardless of the state size, because the log is
    /// held in memory.
    pub(crate) bytes_max: u64,
}

/// A smaller state is saved too quickly to need a turn.
const TURN_STATE_BYTES_MIN: u64 = 16 << 20;

/// Counts the entries and bytes applied since the last snapshot began.
#[derive(Debug, Default)]
pub(super) struct AppliedSinceSnapshot {
    entries: u64,
    bytes: u64,
    /// The pace of that snapshot, until it is saved.
    saving: Option<Pace>,
    /// Whether that snapshot must be replaced.
    pub(super) is_damaged: bool,
}

impl AppliedSinceSnapshot {
    pub(super) fn record_entry(&mut self, entry: &Entry) {
        // The entries of one turn must not make the next snapshot due.
        if TurnMessage::of_entry(entry).is_none() {
            self.entries += 1;
            self.bytes += entry.payload.size() as u64;
        }
    }
}

impl<R: Replica, A: Application> Driver<R, A> {
    pub(super) fn send_snapshot_job(&self, job: SnapshotJob) -> Result<(), NodeError> {
        // The job waits behind a running snapshot, and a peer may wait for the job.
        self.progress.since_snapshot.saving.iter().for_each(Pace::hurry);
        self.snapshots
            .send(job)
            .map_err(|_| NodeError::StorageFailed("the snapshot thread has stopped".to_owned()))
    }

    /// Requests, renews or releases this node's turn at saving a snapshot.
    pub(super) fn update_snapshot_turn(&mut self, now: Time) {
        let activity = match self.progress.since_snapshot.saving {
            Some(_) => SnapshotActivity::Saving,
            None if self.is_snapshot_due(now) => SnapshotActivity::Waiting,
            None => SnapshotActivity::Idle,
        };
        let is_shared = activity != SnapshotActivity::Idle && self.needs_turn();
        self.poll_and_propose_turn(now, if is_shared { activity } else { SnapshotActivity::Idle });
    }

    fn poll_and_propose_turn(&mut self, now: Time, activity: SnapshotActivity) {
        if let Some(message) = self.progress.snapshot_turns.poll(now, activity) {
            // A lost request is repeated, and a turn whose release is lost expires.
            let _ = self.replica.propose(now, self.shared.next_proposal_id(), message.encode());
        }
    }

    /// Starts saving a snapshot in the background if one is due and it is this node's turn.
    pub(super) fn save_snapshot_if_due(&mut self, now: Time) -> Result<(), NodeError> {
        let since = &self.progress.since_snapshot;
        let bytes_max = self.snapshot_policy.bytes_max;
        if let Some(pace) = &since.saving {
            if since.bytes >= bytes_max {
                pace.hurry();
            }
            return Ok(());
        }

        // The log is held in memory, so the wait for a turn has a limit.
        let is_overdue = since.bytes / 2 >= bytes_max;
        let may_start =
            || self.progress.snapshot_turns.is_own_turn(now) || is_overdue || !self.needs_turn();
        if self.application.is_busy() || !self.is_snapshot_due(now) || !may_start() {
            return Ok(());
        }

        let Some(configuration) = self.replica.configuration_at(self.progress.applied.index) else {
            return Ok(());
        };

        let id = self.progress.applied;
        let configuration = Arc::clone(configuration);
        let snapshot = self.application.freeze();
        let pace = Pace::default();
        let job = SnapshotJob::Save { id, configuration, snapshot, pace: pace.clone() };
        self.send_snapshot_job(job)?;
        self.progress.since_snapshot =
            AppliedSinceSnapshot { entries: 0, bytes: 0, saving: Some(pace), is_damaged: false };
        Ok(())
    }

    /// Compacts the log behind a saved snapshot, and ends this node's turn.
    pub(super) fn on_snapshot_saved(&mut self, now: Time, id: LogId, outcome: Result<(), String>) {
        self.progress.since_snapshot.saving = None;
        self.application.on_snapshot_saved(&outcome);
        match outcome {
            Ok(()) => {
                let discarded = self.replica.compact_log(now, id);
                althing_spawn::blocking_task(move || drop(discarded));
            }
            // The log still has all entries, and the next snapshot may succeed.
            Err(why) => tracing::warn!("cannot save snapshot {id}: {why}"),
        }
        self.poll_and_propose_turn(now, SnapshotActivity::Idle);
    }

    fn is_snapshot_due(&self, now: Time) -> bool {
        let since = &self.progress.since_snapshot;
        let SnapshotPolicy { entries, bytes, bytes_max } = self.snapshot_policy;
        let bytes_due = || self.application.size_bytes().clamp(bytes, bytes_max);
        let is_due =
            since.entries >= entries || (since.bytes >= bytes && since.bytes >= bytes_due());
        // Defer while a peer downloads a snapshot, but not for too long: the log retained behind
        // the next snapshot must still cover the entries after the downloaded one.
        let is_downloading = now < self.snapshot_download_until && since.bytes < bytes_max / 4 * 3;
        (since.is_damaged || is_due && !is_downloading) && self.installing.is_none()
    }

    fn needs_turn(&self) -> bool {
        self.progress.snapshot_turns.is_taking_part()
            && self.application.size_bytes() >= TURN_STATE_BYTES_MIN
    }

    /// Replaces the state with a snapshot from the leader.
    pub(super) fn install_snapshot(&mut self, id: LogId, state: AnyState) {
        if self.installing != Some(id) {
            return;
        }
        self.installing = None;

        self.progress.applied = id;
        self.progress.since_snapshot.entries = 0;
        self.progress.since_snapshot.bytes = 0;
        let replaced = self.application.install(*state.downcast().expect("`A::restore` made it"));
        if let Some(configuration) = self.replica.configuration_at(id.index) {
            self.shared.publish_committed_configuration(id.index, Arc::clone(configuration));
        }
        // If the snapshot thread is gone, the old state is freed here.
        let _ = self.snapshots.send(SnapshotJob::Discard(Box::new(replaced)));
        self.publish_ballot_and_release_reads();
        tracing::info!("installed snapshot {id} from the leader");
    }
}
