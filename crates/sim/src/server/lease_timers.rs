//! Drives the lease timers of a simulated server as the real node does.

use althing_consensus::{ProposalId, ReadId, Replica};
use althing_keyspace::{Command, LeaseTtl, Range, Reply as KeyspaceReply};

use super::Server;
use crate::ServerBug;
use crate::convert::lease_key;
use crate::coverage::Mark;
use crate::invariants::Invariant;
use crate::proposed_command::ProposedCommand;
use crate::shared::{Reply, Shared};

impl<R: Replica> Server<R> {
    /// Starts the lease timers after this leader has applied all earlier entries.
    pub(super) fn start_lease_timers(&mut self, shared: &Shared) {
        self.lease_timers.start_leading(self.clock.local_time(shared.now), self.keyspace.leases());
    }

    /// Proposes the lease expiries and checkpoints that are due.
    pub(super) fn propose_due_lease_commands(&mut self, shared: &Shared) {
        let now = self.clock.local_time(shared.now);
        while now >= self.lease_timers_paused_until
            && let Some(command) = self.lease_timers.due_command(now)
        {
            let id = ProposalId(self.next_request_id(shared));
            if self
                .replica
                .propose(now, id, ProposedCommand::encode(self.id, id, &command))
                .is_err()
            {
                self.lease_timers_paused_until = now + shared.profile.timing.heartbeat_interval;
                return;
            }
            self.lease_timers.on_proposed(&command);
        }
    }

    /// Passes an applied command to the lease timers and checks expired leases.
    pub(super) fn update_lease_timers(&mut self, shared: &mut Shared, reply: &KeyspaceReply) {
        let now = self.clock.local_time(shared.now);
        self.lease_timers.on_applied(now, reply);
        match reply {
            KeyspaceReply::LeaseExpire { ids } => {
                ids.iter().for_each(|id| self.check_expired_lease(shared, *id))
            }
            KeyspaceReply::LeaseCheckpoint { remaining } if !remaining.is_empty() => {
                shared.mark(Mark::LeaseNoted)
            }
            _ => {}
        }
    }

    fn check_expired_lease(&self, shared: &mut Shared, lease: i64) {
        shared.mark(Mark::LeaseEnded);
        if let Some(why) = shared.leases.record_expiry(lease, shared.now) {
            shared.checker.report(Invariant::Lease, why);
        }
        let key = Range::key(lease_key(lease).as_str());
        let left = self.keyspace.range(&key).map_or(0, |found| found.kvs.len());
        if left > 0 {
            let detail = format!("lease {lease} expired on {}, but its key still exists", self.id);
            shared.checker.report(Invariant::Lease, detail);
        }
    }

    /// Handles a keep-alive. It is acknowledged only after the leadership is confirmed or, if one
    /// is needed, a checkpoint is applied.
    pub(super) fn on_keep_alive(
        &mut self,
        shared: &mut Shared,
        request: usize,
        number: u64,
        lease: i64,
    ) {
        let now = self.clock.local_time(shared.now);
        match self.lease_timers.renew(now, lease) {
            None => shared.replies.push((request, Reply::Refused)),
            Some(LeaseTtl { needs_checkpoint: true, ttl, .. }) => {
                let remaining = vec![(lease, ttl)];
                self.propose(shared, request, number, &Command::LeaseCheckpoint { remaining });
            }
            Some(LeaseTtl { .. }) if shared.is_planted(ServerBug::RenewsUnconfirmed) => {
                shared.replies.push((request, Reply::DoneUnobserved));
            }
            Some(LeaseTtl { .. }) => {
                self.pending_renewals.insert(ReadId(number), request);
                self.replica.read(now, ReadId(number));
            }
        }
    }
}
