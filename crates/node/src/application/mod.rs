//! The keyspace and its leases, as an application of the replication runtime.

mod apply;
mod long_command;
pub(crate) mod snapshots;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_consensus::Replica;
use althing_core::codec::Reader;
use althing_core::{Ballot, Entry, LogId, NodeId, Time};
use althing_keyspace::{Alarm, AlarmKind, Command, Keyspace, Principal, Rejection};
use althing_replication::runtime::{
    Application, Context, Frozen, NodeError, Progress, Verdict, random,
};
use althing_storage::{RealDisk, SnapshotStore};

use self::long_command::{LongCommand, LongCommandResult};
use self::snapshots::FrozenKeyspace;
use crate::handle::{Applied, Request, Shared};
use crate::leases::{LeaseMessage, Leases};

/// How often the keyspace is checked for compacted history.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// Number of compacted changes freed per sweep. Each takes about a microsecond.
const SWEEP_CHANGES_MAX: usize = 400;
/// A wake-up that is later than this counts as a stall.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// Ratio of pause to work while more compacted history remains. It is small because the writers of
/// a full store wait for that space.
const SWEEP_PAUSE_FACTOR: u32 = 4;

type Outcome = Result<Applied, Rejection>;

pub(crate) struct KeyStore {
    shared: Arc<Shared>,
    leases: Leases,
    /// The next entry, while another thread applies it.
    long_command: Option<LongCommand>,
    /// When lease expiry was last postponed because of a stall.
    last_stall_at: Time,
    sweep_at: Time,
}

impl KeyStore {
    /// A lease request that is forwarded to the leader fails after `timeout`.
    pub(crate) fn new(shared: Arc<Shared>, timeout: Duration) -> Self {
        Self {
            shared,
            leases: Leases::new(timeout, random()),
            long_command: None,
            last_stall_at: Time::ZERO,
            sweep_at: Time::ZERO + SWEEP_INTERVAL,
        }
    }

    /// Gives renewals time to arrive after a stall. The rate limit lets leases expire under
    /// overload.
    fn postpone_lease_expiry(&mut self, now: Time) {
        if now >= self.last_stall_at + 10 * STALL_THRESHOLD {
            self.leases.postpone_expiry(now + STALL_THRESHOLD);
            self.last_stall_at = now;
        }
    }

    /// Frees a bounded amount of compacted history.
    fn sweep_compacted_history(&mut self, now: Time) {
        let started = Instant::now();
        // The result of a long command would replace the swept keyspace.
        let has_more =
            self.long_command.is_none() && self.shared.keyspace_mut().sweep(SWEEP_CHANGES_MAX);
        self.shared.space_alarm.clear_if_space_freed(self.shared.keyspace().size_bytes());
        let end = now + started.elapsed();
        let pause = if has_more { end.since(now) * SWEEP_PAUSE_FACTOR } else { SWEEP_INTERVAL };
        self.sweep_at = end + pause.min(SWEEP_INTERVAL);
    }
}

impl Application for KeyStore {
    type State = Keyspace;
    type Factory = ();
    type Request = Request;
    type Output = Outcome;
    type Finished = LongCommandResult;

    fn factory(&self) {}

    fn initial((): &()) -> Result<Keyspace, String> {
        Ok(Keyspace::new())
    }

    fn restore((): &(), store: &SnapshotStore<RealDisk>, id: LogId) -> Result<Keyspace, String> {
        snapshots::restore(store, id)
    }

    fn has_started_members(keyspace: &Keyspace) -> bool {
        !keyspace.members().is_empty()
    }

    fn apply<'a>(
        &mut self,
        now: Time,
        entries: impl Iterator<Item = &'a Entry>,
        progress: &mut Progress<Outcome>,
    ) -> Result<(), NodeError> {
        self.apply_batch(now, entries, progress).map_err(NodeError::UnknownCommand)
    }

    fn is_busy(&self) -> bool {
        self.long_command.is_some()
    }

    async fn finished(&mut self) -> Option<LongCommandResult> {
        LongCommand::finished(&mut self.long_command).await
    }

    fn finish(
        &mut self,
        now: Time,
        finished: LongCommandResult,
        progress: &mut Progress<Outcome>,
    ) -> Result<(), NodeError> {
        self.finish_long_command(now, finished, progress);
        Ok(())
    }

    fn abandon(&mut self) {
        self.long_command = None;
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(FrozenKeyspace(self.shared.keyspace().snapshot()))
    }

    fn install(&mut self, keyspace: Keyspace) -> Keyspace {
        self.leases.on_snapshot_installed();
        let mut current = self.shared.keyspace_mut();
        let replaced = std::mem::replace(&mut *current, keyspace);
        self.shared.sync_auth_flag_and_tokens(&current);
        self.shared.watches.notify(&current);
        replaced
    }

    fn size_bytes(&self) -> u64 {
        self.shared.keyspace().size_bytes()
    }

    fn on_request(&mut self, request: Request, context: Context<'_, impl Replica, Outcome>) {
        let now = context.now;
        match request {
            Request::Propose { id, payload, respond } => {
                context.proposals.park(now, id, payload, respond);
            }
            Request::Lease { request, respond } => {
                // A leader whose lease timers have not started yet behaves as if there were no
                // leader.
                let leader = context.leader.filter(|leader| *leader != self.shared.node);
                let forward = self.leases.serve_or_forward(now, request, leader, respond);
                if let Some((leader, message)) = forward {
                    context.send(leader, |it| message.encode(it));
                }
            }
        }
    }

    fn on_message(
        &mut self,
        from: NodeId,
        message: &[u8],
        context: Context<'_, impl Replica, Outcome>,
    ) {
        let mut reader = Reader::new(message);
        match LeaseMessage::decode(&mut reader).and_then(|it| reader.finish().map(|()| it)) {
            Ok(message) => {
                if let Some(response) = self.leases.receive(context.now, message) {
                    context.send(from, |it| response.encode(it));
                }
            }
            Err(error) => tracing::debug!("a lease message from {from} is malformed: {error}"),
        }
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>) {
        if leader != Some(self.shared.node) {
            self.leases.on_leader_change();
        }
    }

    fn on_leadership_applied(&mut self, now: Time, own: Option<Ballot>) {
        match own {
            Some(ballot) => self.leases.start_timers(now, ballot, &self.shared.keyspace()),
            None => self.leases.on_leader_change(),
        }
    }

    /// Raises a CORRUPT alarm for every member whose hash differs.
    fn on_compared(&mut self, verdict: Verdict, mut context: Context<'_, impl Replica, Outcome>) {
        for member in verdict.mismatched {
            tracing::error!(
                "data corruption detected: the state hash of member {member} differs at log \
                 index {}",
                verdict.index
            );
            let alarm = Alarm { kind: AlarmKind::Corrupt, member: member.number() };
            if !self.shared.alarms().contains(&alarm) {
                // If the proposal is lost, the next check finds the mismatch again.
                propose(&self.shared, &Command::Alarm { alarm, is_raised: true }, &mut context);
            }
        }
    }

    fn wake_at(&self) -> Time {
        self.leases_wake_at().min(self.sweep_at)
    }

    fn on_wake(&mut self, now: Time, late: Duration) {
        if late > STALL_THRESHOLD {
            self.postpone_lease_expiry(now);
        }
        if now >= self.sweep_at {
            self.leases.expire_forwarded(now);
            self.sweep_compacted_history(now);
        }
    }

    /// Proposes due lease expiries and checkpoints. They are never forwarded, because they may be
    /// wrong according to another leader's timers.
    fn propose_due(&mut self, mut context: Context<'_, impl Replica, Outcome>) {
        if self.leases_wake_at() <= context.now {
            self.leases.propose_lease_commands(context.now, |ballot, command| {
                context.leads_under(ballot) && propose(&self.shared, command, &mut context)
            });
        }
    }
}

fn propose(
    shared: &Shared,
    command: &Command,
    context: &mut Context<'_, impl Replica, Outcome>,
) -> bool {
    let authorized = shared.keyspace().authorize(&Principal::Server, command);
    let authorized = authorized.expect("the server may expire leases and raise alarms");
    context.propose(|it| authorized.encode(it))
}
