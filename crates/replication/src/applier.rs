//! Runs a user's machine as an application of the runtime. `apply` has its own thread, so that a
//! slow one delays no heartbeat.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::{io, thread};

use althing_consensus::{ProposalId, Replica};
use althing_core::{Entry, Index, LogId, NodeId, Payload, Time};
use althing_state_machine::{Record, Refusal, Roster};
use althing_storage::{RealDisk, SnapshotStore};
use tokio::sync::oneshot;

use crate::factory::Factory;
use crate::host::{MachineHost, SharedState, unshared};
use crate::runtime::{
    Application, Context, Frozen, Host, MemberAddress, NodeError, Progress, ProposedCommand,
    Responder, Standing, Verdict,
};
use crate::snapshots::{self, FrozenMachine};
use crate::{Error, ErrorKind, StateMachine};

/// The stack size of the thread, as large as that of a main thread. A command that its proposer
/// could decode must not overflow it.
const STACK_BYTES: usize = 8 << 20;

/// The result of applying a record. It is `None` for a record that is not a command.
pub(crate) type ApplyOutcome<M> = Option<Result<<M as StateMachine>::Output, Refusal>>;

pub(crate) struct Proposal<M: StateMachine> {
    pub(crate) id: ProposalId,
    pub(crate) payload: Arc<[u8]>,
    pub(crate) respond: Responder<ApplyOutcome<M>>,
}

pub(crate) struct Applier<M: StateMachine> {
    host: Arc<MachineHost<M>>,
    /// The next batch is sent when the last is finished or abandoned.
    batches: mpsc::Sender<Batch<M>>,
    running: Option<oneshot::Receiver<FinishedBatch<M>>>,
    leader: Option<NodeId>,
    /// Whether the state may have changed since the members last compared it.
    needs_comparison: bool,
    /// The members of the configuration, and the addresses among them that the driver has.
    listed: Vec<MemberAddress>,
    listed_addresses: BTreeMap<NodeId, String>,
}

/// Each entry has its local proposer, if there is one.
type Entries<M> = Vec<(Entry, Option<Responder<ApplyOutcome<M>>>)>;
type FinishedBatch<M> = (Entries<M>, Arc<Roster>);

struct Batch<M: StateMachine> {
    state: SharedState<M>,
    entries: Entries<M>,
    finished: oneshot::Sender<FinishedBatch<M>>,
}

impl<M: StateMachine> Applier<M> {
    /// Starts the thread, which ends when the result is dropped.
    pub(crate) fn start(host: Arc<MachineHost<M>>, listed: Vec<MemberAddress>) -> io::Result<Self> {
        let (batches, inbox) = mpsc::channel::<Batch<M>>();
        let own = host.clone();
        let thread = thread::Builder::new().name("althing-apply".into()).stack_size(STACK_BYTES);
        thread.spawn(move || inbox.into_iter().try_for_each(|batch| batch.apply(&own)))?;
        Ok(Self {
            host,
            batches,
            running: None,
            leader: None,
            needs_comparison: false,
            listed,
            listed_addresses: BTreeMap::new(),
        })
    }

    fn publish_roster(&self, roster: Arc<Roster>) {
        let before = std::mem::replace(&mut *self.host.roster.lock(), roster.clone());
        if !Arc::ptr_eq(&before, &roster) {
            self.publish_leader();
        }
        self.host.changes.send_replace(());
    }

    fn publish_leader(&self) {
        let name = self.leader.map(|leader| self.name_of(leader));
        self.host.leader.send_if_modified(|leader| std::mem::replace(leader, name) != *leader);
    }

    fn name_of(&self, node: NodeId) -> String {
        <dyn Host>::member_name(&*self.host, node)
    }
}

impl<M: StateMachine> Batch<M> {
    /// Returns `None` after a fault.
    fn apply(mut self, host: &MachineHost<M>) -> Option<()> {
        let mut state = self.state.blocking_write();
        let mut responses = Vec::new();
        let applied = self.entries.iter_mut().try_for_each(|(entry, respond)| {
            let Some(proposed) = command_of(entry) else { return Ok(()) };
            let index = entry.id.index;
            let outcome = state.apply(index, proposed.command).map_err(|fault| (index, fault))?;
            responses.extend(respond.take().map(|respond| (respond, outcome)));
            Ok(())
        });

        if let Err((index, fault)) = &applied {
            let message = format!(
                "log entry {index}: {fault}; the log is whole, so start a version that can apply it"
            );
            host.fault.get_or_init(|| Error::new(ErrorKind::Stopped, message));
        }

        host.publish_times(&state);
        let roster = state.roster.clone();
        drop(state);

        for (respond, outcome) in responses {
            // The proposer may have stopped waiting.
            let _ = respond.send(Ok(outcome));
        }
        // The driver may have abandoned it.
        applied.ok().map(|()| _ = self.finished.send((self.entries, roster)))
    }
}

impl<M: StateMachine> Application for Applier<M> {
    type State = SharedState<M>;
    type Factory = Factory<M>;
    type Request = Proposal<M>;
    type Output = ApplyOutcome<M>;
    /// `None` after a fault, which the host has.
    type Finished = Option<FinishedBatch<M>>;

    fn factory(&self) -> Factory<M> {
        self.host.factory.clone()
    }

    fn initial(factory: &Factory<M>) -> Result<Self::State, String> {
        factory.empty().map(|state| Arc::new(state.into()))
    }

    fn restore(
        factory: &Factory<M>,
        store: &SnapshotStore<RealDisk>,
        id: LogId,
    ) -> Result<Self::State, String> {
        snapshots::restore(factory, store, id).map(|state| Arc::new(state.into()))
    }

    fn has_started_members(state: &Self::State) -> bool {
        !unshared(state).roster.names().is_empty()
    }

    fn apply<'a>(
        &mut self,
        _: Time,
        entries: impl Iterator<Item = &'a Entry>,
        progress: &mut Progress<ApplyOutcome<M>>,
    ) -> Result<(), NodeError> {
        let with_proposer = |entry: &Entry| {
            let proposed = command_of(entry);
            self.needs_comparison |=
                !proposed.as_ref().is_some_and(|proposed| Record::is_verdict(proposed.command));
            let own = proposed.filter(|proposed| proposed.origin == Some(self.host.replica.node));
            (entry.clone(), own.and_then(|proposed| progress.proposals.take(proposed.proposal)))
        };
        let entries = entries.map(with_proposer).collect();

        let (finished, running) = oneshot::channel();
        self.running = Some(running);
        let state = self.host.state.lock().clone();
        self.batches.send(Batch { state, entries, finished }).map_err(|_| NodeError::Panicked)
    }

    fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    async fn finished(&mut self) -> Option<Self::Finished> {
        let finished = self.running.as_mut()?.await;
        self.running = None;
        Some(finished.ok())
    }

    fn finish(
        &mut self,
        now: Time,
        finished: Self::Finished,
        progress: &mut Progress<ApplyOutcome<M>>,
    ) -> Result<(), NodeError> {
        let (entries, roster) = finished.ok_or(NodeError::Panicked)?;
        entries.iter().for_each(|(entry, _)| progress.record(now, entry));
        self.publish_roster(roster);
        Ok(())
    }

    fn abandon(&mut self) {
        self.running = None;
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        let state = self.host.state.lock().clone().try_read_owned().expect("no batch runs");
        Box::new(FrozenMachine { state, host: self.host.clone() })
    }

    fn install(&mut self, state: Self::State) -> Self::State {
        let roster = unshared(&state).roster.clone();
        self.host.publish_times(&unshared(&state));
        let replaced = std::mem::replace(&mut *self.host.state.lock(), state);
        self.publish_roster(roster);
        replaced
    }

    fn size_bytes(&self) -> u64 {
        self.host.size_bytes.load(Ordering::Relaxed)
    }

    fn on_request(
        &mut self,
        proposal: Proposal<M>,
        context: Context<'_, impl Replica, ApplyOutcome<M>>,
    ) {
        context.proposals.park(context.now, proposal.id, proposal.payload, proposal.respond);
    }

    fn standing(&self, member: NodeId) -> Standing {
        let roster = self.host.roster.lock();
        Standing {
            has_diverged: roster.diverged_by(member).is_some(),
            is_copy: roster.is_copy(member),
        }
    }

    /// A member that is too old stops, and must not count for the majority then.
    fn may_vote(&self, member: NodeId) -> bool {
        let roster = self.host.roster.lock();
        roster.cluster_version().is_none() || roster.version(member) >= roster.cluster_version()
    }

    fn take_listed_addresses(&mut self) -> Option<BTreeMap<NodeId, String>> {
        let members = <dyn Host>::members(&*self.host).into_iter();
        let addresses = BTreeMap::from_iter(members.filter_map(|(id, member)| {
            let listed = self.listed.iter().find(|listed| listed.name == member.name)?;
            Some((id, listed.peer.clone()))
        }));

        let has_changed = addresses != self.listed_addresses;
        self.listed_addresses = addresses;
        has_changed.then(|| self.listed_addresses.clone())
    }

    fn on_snapshot_sent(
        &mut self,
        to: NodeId,
        mut context: Context<'_, impl Replica, ApplyOutcome<M>>,
    ) {
        if !self.standing(to).is_copy {
            context.propose(|bytes| Record::Copied(to).encode(bytes));
        }
    }

    fn on_snapshot_saved(&mut self, outcome: &Result<(), String>) {
        *self.host.snapshot_error.lock() = outcome.clone().err();
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>) {
        self.leader = leader;
        self.publish_leader();
    }

    /// Proposes an entry for the comparison to follow, so that the last commands before a quiet
    /// time are checked too.
    fn on_comparison_started(&mut self, mut context: Context<'_, impl Replica, ApplyOutcome<M>>) {
        if self.needs_comparison {
            let empty = Record::Verdict { index: Index::ZERO, members: Vec::new() };
            context.propose(|bytes| empty.encode(bytes));
        }
        self.needs_comparison = false;
    }

    fn on_compared(
        &mut self,
        Verdict { index, agreeing, mismatched }: Verdict,
        mut context: Context<'_, impl Replica, ApplyOutcome<M>>,
    ) {
        for name in mismatched.iter().map(|node| self.name_of(*node)) {
            tracing::error!("the state of member {name} has diverged by log entry {index}");
        }
        let is_tie = agreeing.is_empty() && !mismatched.is_empty();

        let change = |node| {
            let standing = self.standing(node);
            // A silent copy would otherwise break the tie in favour of its source.
            if mismatched.contains(&node) || is_tie && standing.is_copy {
                return (!standing.has_diverged).then_some((node, true));
            }
            (agreeing.contains(&node) && standing != Standing::default()).then_some((node, false))
        };

        let members = Vec::from_iter(self.host.member_ids().into_iter().filter_map(change));
        // The proposal can be lost, and a member can have missed the comparison.
        self.needs_comparison |=
            !members.is_empty() || agreeing.len() < self.host.member_ids().len();
        if !members.is_empty() {
            context.propose(|bytes| Record::Verdict { index, members }.encode(bytes));
        }
    }
}

pub(crate) fn command_of(entry: &Entry) -> Option<ProposedCommand<'_>> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    ProposedCommand::of_entry(entry.id.index, bytes)
}
