//! Applies a command that visits many keys on another thread, so that consensus continues.
//!
//! The command runs on a clone of the keyspace, which then replaces the original in one step.
//! Reads, watches and snapshots see the state before or after the command. Later entries wait.

use std::sync::Arc;
use std::time::Duration;

use althing_consensus::{ProposalId, Replica};
use althing_core::{Entry, Time};
use althing_keyspace::{Keyspace, Rejection, Reply};
use tokio::task::{JoinHandle, spawn_blocking};

use super::apply::complete_proposal;
use super::{Driver, STALL_THRESHOLD};

/// A command is long if it visits more keys than this. One key takes about a microsecond.
pub(super) const INLINE_KEYS_MAX: usize = 10_000;

/// Requests wait this much longer behind a long command. A timeout would report an unknown outcome
/// for writes that are already committed.
const TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// A running long command. Dropping it discards the result.
pub(super) struct LongCommand(JoinHandle<LongCommandResult>);

/// The result of a long command.
pub(super) struct LongCommandResult {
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
        Self(spawn_blocking(move || {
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

impl<R: Replica> Driver<R> {
    /// Publishes the result of a long command.
    pub(super) fn finish_long_command(&mut self, finished: LongCommandResult) {
        let LongCommandResult { entry, proposal, started, keyspace, outcome } = finished;
        let now = self.clock.now();
        let shared = Arc::clone(&self.shared);
        let mut current = shared.keyspace_mut();
        let replaced = std::mem::replace(&mut *current, keyspace);
        shared.watches.notify_by_range(&current);
        drop(current);
        self.applied = entry.id;
        self.delayed_through = self.commit;
        self.since_snapshot.record_entry(&entry);
        shared.record_apply(now.since(started));
        if let Ok(reply) = &outcome {
            self.leases.on_applied(now, reply);
            shared.metrics.operations.record(reply);
        }
        let mut outcome = Some(outcome);
        if let Some(proposal) = proposal
            && let Some(outcome) = outcome.take()
        {
            complete_proposal(&mut self.proposals, proposal, entry.id, outcome, &shared, now);
        }
        // Freeing millions of keys also takes longer than a heartbeat may wait.
        spawn_blocking(move || drop((replaced, outcome)));
        if let Some(request) = self.pending_hash.take_if(|hash| hash.index == entry.id.index) {
            self.start_hash(request, shared.keyspace().snapshot());
        }
        self.publish_ballot_and_release_reads();
        if now > started + STALL_THRESHOLD {
            self.postpone_lease_expiry(now);
        }
        // Consecutive long commands must not keep leases alive indefinitely.
        self.propose_lease_commands(now);
    }

    /// Returns how long requests may currently wait beyond their timeout.
    pub(super) fn timeout_extension(&self) -> Duration {
        let is_delayed = self.long_command.is_some() || self.applied.index < self.delayed_through;
        if is_delayed { TIMEOUT_EXTENSION } else { Duration::ZERO }
    }

    /// Returns when the lease timers need attention. They wait during a long command, because
    /// renewals get no response then.
    pub(super) fn leases_wake_at(&self) -> Time {
        if self.long_command.is_some() { Time::NEVER } else { self.leases.wake_at() }
    }
}
