//! Decides when a server saves a snapshot. Under a steady load it takes turns, as a node does.

use std::sync::Arc;

use althing_consensus::{ProposalId, Replica};
use althing_core::Quorum as _;
use althing_storage::{SnapshotActivity, TurnMessage};

use super::Server;
use super::snapshots::Job;
use crate::invariants::Invariant;
use crate::machine::Step;
use crate::shared::Shared;

impl<R: Replica> Server<R> {
    /// Queues a snapshot if one is due, and if the server needs no turn or has one.
    pub(super) fn save_snapshot_if_due(&mut self, shared: &mut Shared) {
        let has_turn = self.turns.is_own_turn(self.clock.local_time(shared.now));
        let may_start = !self.needs_turn(shared) || (has_turn && !self.is_saving);
        if self.is_snapshot_due(shared)
            && may_start
            && let Some(configuration) = self.replica.configuration_at(self.applied.index)
        {
            let configuration = Arc::clone(configuration);
            self.snapshotted = self.applied.index;
            let id = self.applied;
            shared.record_step(self.id, Step::Save(id.index));
            let snapshot = self.keyspace.snapshot();
            self.jobs.push_back(Job::Write { id, configuration, snapshot });
            if self.needs_turn(shared) {
                self.begin_turn(shared);
            }
        }
    }

    /// Requests, renews or releases this server's turn.
    pub(super) fn propose_turn_message(&mut self, shared: &Shared) {
        let activity = match self.is_saving {
            _ if !self.needs_turn(shared) => SnapshotActivity::Idle,
            true => SnapshotActivity::Saving,
            false if self.is_snapshot_due(shared) => SnapshotActivity::Waiting,
            false => SnapshotActivity::Idle,
        };
        self.send_turn_message(shared, activity);
    }

    pub(super) fn apply_turn_message(&mut self, shared: &Shared, message: TurnMessage) {
        self.turns.apply(self.clock.local_time(shared.now), message);
        // The entries of one turn must not make the next snapshot due.
        self.snapshotted = self.snapshotted.next();
    }

    pub(super) fn end_turn(&mut self, shared: &mut Shared) {
        if std::mem::take(&mut self.is_saving) {
            shared.saving_in_turn.remove(&self.node);
            self.send_turn_message(shared, SnapshotActivity::Idle);
        }
    }

    /// Returns whether a snapshot waits for its turn. None may wait forever.
    pub(crate) fn awaits_turn(&self, shared: &Shared) -> bool {
        self.needs_turn(shared) && self.is_snapshot_due(shared)
    }

    /// Faults and changes of members may let turns overlap, so only a calm run checks that.
    fn begin_turn(&mut self, shared: &mut Shared) {
        self.is_saving = true;
        shared.saving_in_turn.insert(self.node);
        shared.log_to_timeline(self.node, || "saves a snapshot in its turn".into());
        let saving = shared.saving_in_turn.len();
        let voters = self.configuration().voters().nodes().len();
        if shared.is_calm && saving > 1 && 2 * saving >= voters {
            let detail = format!("{saving} of {voters} voters save a snapshot together");
            shared.checker.report(Invariant::SnapshotTurns, detail);
        }
    }

    fn send_turn_message(&mut self, shared: &Shared, activity: SnapshotActivity) {
        let now = self.clock.local_time(shared.now);
        if let Some(message) = self.turns.poll(now, activity) {
            let id = ProposalId(self.next_request_id(shared));
            // A lost request is repeated, and a turn whose release is lost expires.
            let _ = self.replica.propose(now, id, message.encode());
        }
    }

    fn is_snapshot_due(&self, shared: &Shared) -> bool {
        self.applied.index >= self.snapshotted.plus(shared.profile.sizes.snapshot_every)
    }

    /// Turns last for seconds, which only a run with the server's real timeouts has.
    fn needs_turn(&self, shared: &Shared) -> bool {
        shared.profile.load.period.is_some() && self.turns.is_taking_part() && !self.is_witness()
    }
}
