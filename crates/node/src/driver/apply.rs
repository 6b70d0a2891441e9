//! Applies committed entries to the keyspace and notifies waiting clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_consensus::{ProposalId, Replica};
use althing_core::{Ballot, Entry, LogId, Payload, Time};
use althing_keyspace::{Alarm, AlarmKind, Command, Keyspace, Principal, Rejection, Reply};
use althing_storage::TurnMessage;
use bytes::Bytes;

use super::Driver;
use super::long_command::{INLINE_KEYS_MAX, LongCommand};
use crate::handle::{Applied, RequestError, Shared};
use crate::known_commands::{UnknownCommand, check_decoded};
use crate::leases::Leases;
use crate::proposals::Proposals;
use crate::proposed_command::ProposedCommand;

/// Approximate number of entry bytes to apply before the driver checks its inputs again.
const APPLY_BYTES_MAX: usize = 1 << 20;
/// Maximum time for one batch, because a small entry can delete thousands of keys.
const APPLY_TIME_MAX: Duration = Duration::from_millis(20);

impl<R: Replica> Driver<R> {
    pub(super) fn can_apply(&self) -> bool {
        self.installing.is_none() && self.long_command.is_none() && self.commit > self.applied.index
    }

    /// Applies one bounded batch of committed entries.
    pub(super) fn apply_committed_batch(&mut self, now: Time) -> Result<(), UnknownCommand> {
        if !self.can_apply() {
            return Ok(());
        }
        let started = Instant::now();
        let shared = Arc::clone(&self.shared);
        let mut keyspace = shared.keyspace_mut();
        let mut leader_ballot = None;
        let mut committed_configuration = None;
        let mut to_hash = None;
        for entry in self.replica.committed(self.applied.index, APPLY_BYTES_MAX) {
            match &entry.payload {
                Payload::Noop => {
                    keyspace.skip_entry(entry.id.index);
                    self.proposals.on_leader_noop_applied(entry.id.ballot);
                    self.leases.on_leader_noop_applied(now, &keyspace);
                    leader_ballot = Some(entry.id.ballot);
                }
                Payload::Configuration(configuration) => {
                    keyspace.skip_entry(entry.id.index);
                    committed_configuration = Some((entry.id.index, Arc::clone(configuration)));
                }
                Payload::Withheld => {
                    keyspace.skip_entry(entry.id.index);
                    // The entry may be a local proposal from before this node learned that it is
                    // the witness.
                    self.proposals.mark_in_doubt();
                }
                Payload::Command(bytes) => {
                    let proposals = &mut self.proposals;
                    let leases = &mut self.leases;
                    self.long_command = apply_command(
                        &mut keyspace,
                        entry,
                        bytes,
                        &shared,
                        proposals,
                        leases,
                        now,
                    )?;
                    if self.long_command.is_some() {
                        break;
                    }
                }
            }
            if let Some(message) = TurnMessage::of_entry(entry) {
                self.snapshot_turns.apply(now, message);
            }
            self.applied = entry.id;
            self.since_snapshot.record_entry(entry);
            if let Some(request) = self.pending_hash.take_if(|hash| hash.index <= entry.id.index)
                && request.index == entry.id.index
            {
                to_hash = Some((request, keyspace.snapshot()));
            }
            if started.elapsed() > APPLY_TIME_MAX {
                break;
            }
        }
        if let Some(ballot) = leader_ballot {
            self.update_lease_timers(now, ballot, &keyspace);
        }
        shared.watches.notify(&keyspace);
        drop(keyspace);
        shared.record_apply(started.elapsed());
        if let Some((index, configuration)) = committed_configuration {
            shared.publish_committed_configuration(index, configuration);
        }
        if let Some((request, snapshot)) = to_hash {
            self.start_hash(request, snapshot);
        }
        self.publish_ballot_and_release_reads();
        Ok(())
    }

    /// Starts the lease timers if this node is still the leader under `ballot`, and stops them
    /// otherwise.
    fn update_lease_timers(&mut self, now: Time, ballot: Ballot, keyspace: &Keyspace) {
        let status = self.replica.status();
        if status.leader == Some(self.shared.node) && status.promise == ballot {
            self.leases.start_timers(now, ballot, keyspace);
        } else {
            self.leases.on_leader_change();
        }
    }

    /// Proposes due lease expiries and checkpoints. They are never forwarded, because they may be
    /// wrong according to another leader's timers.
    pub(super) fn propose_lease_commands(&mut self, now: Time) {
        if self.leases_wake_at() > now {
            return;
        }
        let replica = &mut self.replica;
        let shared = &self.shared;
        self.leases.propose_lease_commands(now, |ballot, command| {
            let status = replica.status();
            if status.leader != Some(shared.node) || status.promise != ballot {
                return false;
            }
            let id = shared.next_proposal_id();
            let authorized = shared.keyspace().authorize(&Principal::Server, command);
            let authorized = authorized.expect("the server may expire leases");
            let payload = ProposedCommand::encode(shared.node, id, authorized);
            replica.propose(now, id, payload).is_ok()
        });
    }

    pub(super) fn publish_ballot_and_release_reads(&mut self) {
        self.shared.published.publish_applied_ballot(self.applied.ballot);
        self.reads.on_applied(self.applied.index);
    }
}

/// Applies one command and responds to its client, if the client is local. A long command is only
/// started, and is returned.
fn apply_command(
    keyspace: &mut Keyspace,
    entry: &Entry,
    bytes: &Arc<[u8]>,
    shared: &Shared,
    proposals: &mut Proposals,
    leases: &mut Leases,
    now: Time,
) -> Result<Option<LongCommand>, UnknownCommand> {
    let index = entry.id.index;
    let Some(ProposedCommand { origin, proposal, command }) =
        ProposedCommand::of_entry(index, bytes)
    else {
        keyspace.skip_entry(index);
        return Ok(None);
    };
    let mut uncompacted = None;
    if Command::is_compaction(command) {
        uncompacted =
            (shared.options.follows_etcd && shared.has_leader()).then(|| keyspace.snapshot());
        // Notify watches before the compaction deletes the history that shows which of them are
        // affected.
        shared.watches.notify(keyspace);
    }
    let has_local_client = origin == Some(shared.node) && proposals.age(now, proposal).is_some();
    let shared_command = Bytes::from_owner(Arc::clone(bytes)).slice(bytes.len() - command.len()..);
    let Some(outcome) =
        keyspace.apply_within_key_limit(index, &shared_command, has_local_client, INLINE_KEYS_MAX)
    else {
        let copy = keyspace.clone();
        let proposal = has_local_client.then_some(proposal);
        return Ok(Some(LongCommand::start(copy, entry.clone(), command.to_vec(), proposal, now)));
    };
    check_decoded(index, &outcome)?;
    if let Ok(reply) = &outcome {
        leases.on_applied(now, reply);
        shared.metrics.operations.record(reply);
        match reply {
            Reply::Compact { .. } => {
                if let Some(before) = uncompacted {
                    let revision = keyspace.compacted_revision();
                    tracing::info!(revision, "finished scheduled compaction");
                    shared.compacted_hash.compute(revision, before);
                }
            }
            Reply::Auth { .. } => shared.sync_auth_flag_and_tokens(keyspace),
            Reply::SignIn { sign_in, .. } => {
                shared.tokens.add_from_log(sign_in, shared.has_caught_up())
            }
            Reply::Alarm { .. } if disarms_space_alarm(command, shared) => {
                shared.space_alarm.clear()
            }
            _ => {}
        }
    }
    if has_local_client {
        complete_proposal(proposals, proposal, entry.id, outcome, shared, now);
    }
    Ok(None)
}

/// Passes the outcome of an entry to the local client that proposed it.
pub(super) fn complete_proposal(
    proposals: &mut Proposals,
    proposal: ProposalId,
    entry: LogId,
    outcome: Result<Reply, Rejection>,
    shared: &Shared,
    now: Time,
) {
    if let Some(age) = proposals.age(now, proposal) {
        shared.metrics.commit.observe(age);
        let applied =
            outcome.map(|reply| Applied { reply, term: entry.ballot.round, index: entry.index });
        proposals.complete(proposal, applied.map_err(RequestError::Rejected));
    }
}

/// Whether the command clears NOSPACE for this node. Any member can have received that request.
fn disarms_space_alarm(command: &[u8], shared: &Shared) -> bool {
    let alarm = Alarm { kind: AlarmKind::NoSpace, member: shared.node.number() };
    Command::decode(command) == Ok(Command::Alarm { alarm, is_raised: false })
}
