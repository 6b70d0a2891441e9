//! Applies committed entries and snapshots to the keyspace, and responds to clients.

use althing_consensus::{ProposalId, Replica};
use althing_core::{Entry, Index, LogId, Payload};
use althing_keyspace::{LeaseTimers, Range, Reply as KeyspaceReply};
use althing_storage::TurnMessage;

use super::{FatalError, Server};
use crate::ServerBug;
use crate::convert::{key_name, to_client_reply, to_key_version, unsigned_revision};
use crate::coverage::Mark;
use crate::invariants::Invariant;
use crate::linearizability::Observed;
use crate::machine::Step;
use crate::proposed_command::ProposedCommand;
use crate::shared::{Reply, Shared};
use crate::startup::read_snapshot;
use crate::watch_checker::WatchPoll;

/// Maximum size in bytes of one batch of entries to apply.
const APPLY_BYTES_MAX: usize = 16 << 10;

impl<R: Replica> Server<R> {
    /// Applies the entries up to `to`, then serves reads and watches and takes a snapshot if one is
    /// due.
    pub(super) fn apply_and_serve(
        &mut self,
        shared: &mut Shared,
        to: Index,
    ) -> Result<(), FatalError> {
        while self.applied.index < to {
            let entries: Vec<Entry> =
                self.replica.committed(self.applied.index, APPLY_BYTES_MAX).cloned().collect();
            for entry in &entries {
                self.apply_entry(shared, entry)?;
            }
            assert!(!entries.is_empty(), "{} has not committed {to}", self.id);
        }
        self.answer_reads(shared);
        let keeps_keys = !shared.checker.is_witness(self.id);
        let read = keeps_keys.then(|| shared.watches.poll_node_watches(self.node, &self.keyspace));
        match read.unwrap_or(Ok(WatchPoll::Current)) {
            Ok(WatchPoll::Current) => {}
            Ok(WatchPoll::Compacted) => shared.mark(Mark::WatchCompacted),
            Err(why) => {
                let detail = format!("on {}: {why}", self.id);
                shared.checker.report(Invariant::Watch, detail);
            }
        }
        self.save_snapshot_if_due(shared);
        Ok(())
    }

    fn apply_entry(&mut self, shared: &mut Shared, entry: &Entry) -> Result<(), FatalError> {
        let index = entry.id.index;
        let mut answer = None;
        let turn = TurnMessage::of_entry(entry);
        turn.into_iter().for_each(|message| self.apply_turn_message(shared, message));
        match &entry.payload {
            Payload::Command(_) if turn.is_some() => self.keyspace.skip_entry(index),
            Payload::Noop | Payload::Configuration(_) => self.keyspace.skip_entry(index),
            Payload::Withheld => {
                self.keyspace.skip_entry(index);
                // The entry may be a proposal of this node from before it knew that it is the
                // witness.
                self.fail_pending_as_unknown(shared);
            }
            Payload::Command(bytes) => {
                let Ok(ProposedCommand { origin, id, command }) = ProposedCommand::decode(bytes)
                else {
                    let detail = format!("the committed entry {} was never proposed", entry.id);
                    shared.checker.report(Invariant::StateMachineSafety, detail);
                    return Err(FatalError::Violation);
                };
                let is_awaited = origin == self.id && self.proposals.contains_key(&id);
                let reply = match is_awaited {
                    true => self.keyspace.apply(index, command),
                    false => self.keyspace.apply_without_reads(index, command),
                };
                if let Ok(reply) = &reply {
                    self.update_lease_timers(shared, reply);
                }
                shared.record_step(self.id, Step::Apply(index));
                shared.checker.record_applied_proposal(origin, id, index);
                if origin == self.id
                    && let Some((request, _)) = self.proposals.remove(&id)
                {
                    answer = Some((request, reply));
                }
            }
        }
        self.applied = entry.id;
        if !shared.checker.is_witness(self.id) {
            shared.watches.record_expected_events(&self.keyspace);
        }
        shared.checker.check_applied(self.id, entry, self.keyspace.applied_hash());
        shared.log_to_timeline(self.node, || format!("applies {}", entry.id));
        if let Some((request, reply)) = answer {
            if matches!(reply, Ok(KeyspaceReply::Compact { .. })) {
                shared.mark(Mark::Compacted);
            }
            let reply = reply.map_or(Reply::DoneUnobserved, to_client_reply);
            shared.replies.push((request, reply));
        }
        if entry.payload == Payload::Noop {
            self.lease_timers
                .on_new_leadership(self.clock.local_time(shared.now), self.keyspace.leases());
            if self.leads() && entry.id.ballot == self.replica.status().promise {
                self.start_lease_timers(shared);
            }
            // A proposal from an earlier ballot that is not applied by now never will be.
            let lost: Vec<ProposalId> = self
                .proposals
                .iter()
                .filter(|(_, (_, ballot))| *ballot < entry.id.ballot)
                .map(|(id, _)| *id)
                .collect();
            for id in lost {
                shared.mark(Mark::ProposalLost);
                self.refuse_proposal(shared, id);
            }
        }
        Ok(())
    }

    pub(super) fn answer_reads(&mut self, shared: &mut Shared) {
        let applied = self.applied.index;
        let applied =
            if shared.is_planted(ServerBug::ReadsEarly) { Index(u64::MAX) } else { applied };
        if !self.ready.is_empty() && self.is_witness() {
            let refused = self.ready.drain(..).map(|(_, request, _)| (request, Reply::Refused));
            shared.replies.extend(refused);
        }
        let keyspace = &self.keyspace;
        self.ready.retain(|(index, request, key)| {
            if *index > applied {
                return true;
            }
            let found = keyspace
                .range(&Range::key(key_name(*key).as_str()))
                .expect("a read at the current revision is valid");
            let revision = unsigned_revision(found.revision);
            let found = found.kvs.first().map(to_key_version);
            shared.replies.push((*request, Reply::Done(Observed::Get { revision, found })));
            false
        });
    }

    /// Replaces the keyspace with a received snapshot.
    pub(super) fn install_snapshot(
        &mut self,
        shared: &mut Shared,
        id: LogId,
    ) -> Result<(), FatalError> {
        self.lease_timers = LeaseTimers::default();
        match read_snapshot(&self.snapshots, id) {
            Ok(_) if shared.is_planted(ServerBug::InstallsNothing) => {}
            Ok((keyspace, _)) => self.keyspace = keyspace,
            Err(_) if shared.is_corrupted[self.node] => return Err(FatalError::Corruption),
            Err(why) => {
                let detail = format!("{} cannot install a snapshot: {why}", self.id);
                shared.checker.report(Invariant::Recovery, detail);
                return Err(FatalError::Violation);
            }
        }
        let is_witness = shared.checker.is_witness(self.id);
        shared.mark(if is_witness { Mark::HeadInstalled } else { Mark::SnapshotInstalled });
        shared.snapshots_installed += 1;
        shared.record_step(self.id, Step::Install(id.index));
        shared.log_to_timeline(self.node, || format!("installs the snapshot at {id}"));
        shared.checker.check_installed_snapshot(self.id, id, self.keyspace.applied_hash());
        self.applied = id;
        self.snapshotted = self.snapshotted.max(id.index);
        self.fail_pending_as_unknown(shared);
        Ok(())
    }

    /// Fails all pending proposals with an unknown outcome, because a snapshot or a withheld entry
    /// may contain them.
    fn fail_pending_as_unknown(&mut self, shared: &mut Shared) {
        let unknown = std::mem::take(&mut self.proposals);
        let reply = Reply::Unknown;
        let reply =
            if shared.is_planted(ServerBug::RefusesUnknown) { Reply::Refused } else { reply };
        shared.replies.extend(unknown.into_values().map(|(request, _)| (request, reply)));
    }
}
