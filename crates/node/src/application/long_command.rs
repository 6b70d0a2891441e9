//! Applies a command that visits many keys on another thread, so that consensus continues.
//!
//! The command runs on a clone of the keyspace, which then replaces the original in one step.
//! Reads, watches and snapshots see the state before or after the command. Later entries wait.

use std::sync::Arc;

use althing_consensus::ProposalId;
use althing_core::{Entry, Time};
use althing_keyspace::{Keyspace, Rejection, Reply};
use althing_replication::runtime::Progress;
use tokio::task::JoinHandle;

use super::apply::complete_proposal;
use super::{KeyStore, Outcome, STALL_THRESHOLD};

/// A command is long if it visits more keys than this. One key takes about a microsecond.
pub(super) const INLINE_KEYS_MAX: usize = 10_000;

/// A running long command. Dropping it discards the result.
pub(super) struct LongCommand(JoinHandle<LongCommandResult>);

/// The result of a long command.
pub(crate) struct LongCommandResult {
    entry: Entry,
    /// The local proposal that waits for the outcome.
    proposal: Option<ProposalId>,
    started: Time,
    keyspace: Keyspace,
    outcome: Result<Reply, Rejection>,
}

impl LongCommand {
    pub(super) fn start(
        mut keyspace: Keyspace,
        entry: Entry,
        command: Vec<u8>,
        proposal: Option<ProposalId>,
        started: Time,
    ) -> Self {
        Self(althing_spawn::blocking_task(move || {
            let outcome = match proposal {
                Some(_) => keyspace.apply(entry.id.index, &command),
                None => keyspace.apply_without_reads(entry.id.index, &command),
            };
            LongCommandResult { entry, proposal, started, keyspace, outcome }
        }))
    }

    /// Waits for the running command, if there is one. This is cancel safe.
    pub(super) async fn finished(running: &mut Option<Self>) -> Option<LongCommandResult> {
        let finished = (&mut running.as_mut()?.0).await;
        *running = None;
        Some(finished.expect("applying a command does not panic"))
    }
}

impl KeyStore {
    /// Publishes the result of a long command.
    pub(super) fn finish_long_command(
        &mut self,
        now: Time,
        finished: LongCommandResult,
        progress: &mut Progress<Outcome>,
    ) {
        let LongCommandResult { entry, proposal, started, keyspace, outcome } = finished;
        let shared = Arc::clone(&self.shared);
        let mut current = shared.keyspace_mut();
        let replaced = std::mem::replace(&mut *current, keyspace);
        shared.watches.notify_by_range(&current);
        drop(current);
        progress.record(now, &entry);
        shared.record_apply(now.since(started));
        if let Ok(reply) = &outcome {
            self.leases.on_applied(now, reply);
            shared.metrics.operations.record(reply);
        }
        let mut outcome = Some(outcome);
        if let Some(proposal) = proposal
            && let Some(outcome) = outcome.take()
        {
            complete_proposal(&mut progress.proposals, proposal, entry.id, outcome, &shared, now);
        }
        // Freeing millions of keys also takes longer than a heartbeat may wait.
        althing_spawn::blocking_task(move || drop((replaced, outcome)));
        if now > started + STALL_THRESHOLD {
            self.postpone_lease_expiry(now);
        }
    }

    /// Returns when the lease timers need attention. They wait during a long command, because
    /// renewals get no response then.
    pub(super) fn leases_wake_at(&self) -> Time {
        if self.long_command.is_some() { Time::NEVER } else { self.leases.wake_at() }
    }
}
