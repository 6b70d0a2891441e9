//! Passes committed entries to the application, and follows its progress.

use std::sync::Arc;
use std::time::Duration;

use althing_consensus::Replica;
use althing_core::{Ballot, Configuration, Entry, Index, LogId, Payload, Time};
use althing_storage::{SnapshotTurns, TurnMessage};

use super::Driver;
use super::snapshots::AppliedSinceSnapshot;
use crate::runtime::application::Application;
use crate::runtime::{NodeError, Proposals};

/// Approximate number of entry bytes to apply before the driver checks its inputs again.
const APPLY_BYTES_MAX: usize = 1 << 20;
/// Requests wait this much longer behind a busy application. A timeout would report an unknown
/// outcome for writes that are already committed.
const TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// What follows from the entries that an application has applied.
pub struct Progress<O> {
    pub proposals: Proposals<O>,
    /// The last applied entry.
    pub applied: LogId,
    pub(super) since_snapshot: AppliedSinceSnapshot,
    pub(super) snapshot_turns: SnapshotTurns,
    /// The latest leadership and configuration that the driver has not acted on yet.
    leadership: Option<Ballot>,
    configuration: Option<(Index, Arc<Configuration>)>,
}

impl<O> Progress<O> {
    pub fn new(applied: LogId, timeout: Duration, snapshot_turns: SnapshotTurns) -> Self {
        Self {
            proposals: Proposals::new(timeout),
            applied,
            since_snapshot: AppliedSinceSnapshot::default(),
            snapshot_turns,
            leadership: None,
            configuration: None,
        }
    }

    /// Records the next applied entry. Its proposal must be completed or taken by then.
    pub fn record(&mut self, now: Time, entry: &Entry) {
        match &entry.payload {
            Payload::Noop => {
                self.proposals.on_leader_noop_applied(entry.id.ballot);
                self.leadership = Some(entry.id.ballot);
            }
            Payload::Configuration(configuration) => {
                self.configuration = Some((entry.id.index, Arc::clone(configuration)));
            }
            // It may be a local proposal from before this node learned that it is the witness.
            Payload::Withheld => self.proposals.mark_in_doubt(),
            Payload::Command(bytes) => {
                if let Some(message) = TurnMessage::decode(bytes) {
                    self.snapshot_turns.apply(now, message);
                }
            }
        }
        self.applied = entry.id;
        self.since_snapshot.record_entry(entry);
    }
}

impl<R: Replica, A: Application> Driver<R, A> {
    pub(super) fn can_apply(&self) -> bool {
        self.installing.is_none()
            && !self.application.is_busy()
            && self.commit > self.progress.applied.index
    }

    /// Applies one bounded batch of committed entries.
    pub(super) fn apply_committed_batch(&mut self, now: Time) -> Result<(), NodeError> {
        if !self.can_apply() {
            return Ok(());
        }

        let applied = self.progress.applied.index;
        self.pending_hash.take_if(|request| request.index <= applied);
        let last = self.pending_hash.map_or(Index(u64::MAX), |request| request.index);
        let entries = self.replica.committed(applied, APPLY_BYTES_MAX);
        self.application.apply(
            now,
            entries.take_while(|entry| entry.id.index <= last),
            &mut self.progress,
        )?;

        self.publish_apply_progress(now);
        Ok(())
    }

    pub(super) fn on_apply_finished(&mut self, finished: A::Finished) -> Result<(), NodeError> {
        let now = self.clock.now();
        self.application.finish(now, finished, &mut self.progress)?;
        self.delayed_through = self.commit;
        self.publish_apply_progress(now);
        // The next step can make it busy again at once, so these get no other chance.
        self.call(now, |application, context| application.propose_due(context));
        self.save_snapshot_if_due(now)
    }

    /// Returns how long requests may currently wait beyond their timeout.
    pub(super) fn timeout_extension(&self) -> Duration {
        let is_delayed =
            self.application.is_busy() || self.progress.applied.index < self.delayed_through;
        if is_delayed { TIMEOUT_EXTENSION } else { Duration::ZERO }
    }

    pub(super) fn publish_ballot_and_release_reads(&mut self) {
        self.shared.published.publish_applied_ballot(self.progress.applied.ballot);
        self.reads.on_applied(self.progress.applied.index);
    }

    fn publish_apply_progress(&mut self, now: Time) {
        if let Some((index, configuration)) = self.progress.configuration.take() {
            self.shared.publish_committed_configuration(index, configuration);
        }
        if let Some(ballot) = self.progress.leadership.take() {
            self.call(now, |application, context| {
                application
                    .on_leadership_applied(now, context.leads_under(ballot).then_some(ballot));
            });
            self.propose_cluster_identity(now);
        }
        if let Some(request) =
            self.pending_hash.take_if(|request| request.index == self.progress.applied.index)
        {
            self.start_hash(request);
        }
        self.publish_ballot_and_release_reads();
    }
}
