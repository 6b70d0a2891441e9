//! Applies committed entries to the keyspace and notifies waiting clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_consensus::ProposalId;
use althing_core::{Entry, LogId, Payload, Time};
use althing_keyspace::{Alarm, AlarmKind, Command, Keyspace, Rejection, Reply};
use althing_replication::runtime::{Progress, Proposals, ProposedCommand, UnknownCommand};
use bytes::Bytes;

use super::long_command::{INLINE_KEYS_MAX, LongCommand};
use super::{KeyStore, Outcome};
use crate::handle::{Applied, Shared};
use crate::known_commands::check_decoded;
use crate::leases::Leases;

/// Maximum time for one batch, because a small entry can delete thousands of keys.
const APPLY_TIME_MAX: Duration = Duration::from_millis(20);

impl KeyStore {
    pub(super) fn apply_batch<'a>(
        &mut self,
        now: Time,
        entries: impl Iterator<Item = &'a Entry>,
        progress: &mut Progress<Outcome>,
    ) -> Result<(), UnknownCommand> {
        let started = Instant::now();
        let Self { shared, leases, long_command, .. } = self;
        let mut keyspace = shared.keyspace_mut();
        for entry in entries {
            match &entry.payload {
                Payload::Noop => {
                    keyspace.skip_entry(entry.id.index);
                    leases.on_leader_noop_applied(now, &keyspace);
                }
                Payload::Configuration(_) | Payload::Withheld => {
                    keyspace.skip_entry(entry.id.index)
                }
                Payload::Command(bytes) => {
                    let proposals = &mut progress.proposals;
                    *long_command =
                        apply_command(&mut keyspace, entry, bytes, shared, proposals, leases, now)?;
                    if long_command.is_some() {
                        break;
                    }
                }
            }
            progress.record(now, entry);
            if started.elapsed() > APPLY_TIME_MAX {
                break;
            }
        }
        shared.watches.notify(&keyspace);
        drop(keyspace);
        shared.record_apply(started.elapsed());
        Ok(())
    }
}

/// Applies one command and responds to its client, if the client is local. A long command is only
/// started, and is returned.
fn apply_command(
    keyspace: &mut Keyspace,
    entry: &Entry,
    bytes: &Arc<[u8]>,
    shared: &Shared,
    proposals: &mut Proposals<Outcome>,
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
        uncompacted = (shared.options.follows_etcd && shared.replica.has_leader())
            .then(|| keyspace.snapshot());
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
    proposals: &mut Proposals<Outcome>,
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
        proposals.complete(proposal, Ok(applied));
    }
}

/// Whether the command clears NOSPACE for this node. Any member can have received that request.
fn disarms_space_alarm(command: &[u8], shared: &Shared) -> bool {
    let alarm = Alarm { kind: AlarmKind::NoSpace, member: shared.node.number() };
    Command::decode(command) == Ok(Command::Alarm { alarm, is_raised: false })
}
