//! The interface between the driver and the state that it replicates.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use althing_consensus::Replica;
use althing_core::codec::Writer;
use althing_core::{Ballot, Entry, Index, LogId, NodeId, Time};
use althing_storage::{RealDisk, SnapshotStore};

use crate::runtime::handle::Shared;
use crate::runtime::pace::Pace;
use crate::runtime::peers::Peers;
use crate::runtime::{NodeError, Progress, Proposals, ProposedCommand};

/// What the driver runs. It is called on the consensus thread, so it moves long work to another
/// thread, and is *busy* until that work is finished.
pub trait Application: Send + 'static {
    /// What a snapshot holds.
    type State: Send + 'static;
    /// What the creation of a state needs.
    type Factory: Send + 'static;
    /// What its clients send to the driver.
    type Request: Send;
    /// The result of a proposal.
    type Output: Send;
    /// The result of the work on another thread.
    type Finished: Send;

    fn factory(&self) -> Self::Factory;

    /// Returns the state before the first entry.
    fn initial(factory: &Self::Factory) -> Result<Self::State, String>;

    /// Reads a snapshot. This runs on another thread.
    fn restore(
        factory: &Self::Factory,
        store: &SnapshotStore<RealDisk>,
        id: LogId,
    ) -> Result<Self::State, String>;

    fn has_started_members(state: &Self::State) -> bool;

    /// Applies some of the `entries`, or becomes busy with them. It reports each applied one.
    fn apply<'a>(
        &mut self,
        now: Time,
        entries: impl Iterator<Item = &'a Entry>,
        progress: &mut Progress<Self::Output>,
    ) -> Result<(), NodeError>;

    fn is_busy(&self) -> bool;

    /// Waits for the running work, if there is any. This must be cancel safe.
    fn finished(&mut self) -> impl Future<Output = Option<Self::Finished>> + Send;

    /// Reports the entries of that work.
    fn finish(
        &mut self,
        now: Time,
        finished: Self::Finished,
        progress: &mut Progress<Self::Output>,
    ) -> Result<(), NodeError>;

    /// Discards the running work, because a snapshot replaces it.
    fn abandon(&mut self);

    /// Returns the current state, for another thread. It is never busy then.
    fn freeze(&self) -> Box<dyn Frozen>;

    /// Replaces the state. Another thread drops the result.
    fn install(&mut self, state: Self::State) -> Self::State;

    /// Returns the approximate size of a snapshot.
    fn size_bytes(&self) -> u64;

    fn on_request(
        &mut self,
        request: Self::Request,
        context: Context<'_, impl Replica, Self::Output>,
    );

    /// Handles what a peer has passed to [`Context::send`].
    fn on_message(
        &mut self,
        _from: NodeId,
        _message: &[u8],
        _: Context<'_, impl Replica, Self::Output>,
    ) {
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>);

    /// The first entry of a leader is applied. `own` is its ballot if this node still leads.
    fn on_leadership_applied(&mut self, _now: Time, _own: Option<Ballot>) {}

    /// This node, as the leader, compares the members' states after the next entry.
    fn on_comparison_started(&mut self, _: Context<'_, impl Replica, Self::Output>) {}

    fn on_compared(&mut self, verdict: Verdict, context: Context<'_, impl Replica, Self::Output>);

    fn standing(&self, _member: NodeId) -> Standing {
        Standing::default()
    }

    /// Returns whether a learner that has caught up may be promoted automatically.
    fn may_vote(&self, _member: NodeId) -> bool {
        true
    }

    /// Returns further addresses to dial, if they have changed since the last call.
    fn take_listed_addresses(&mut self) -> Option<BTreeMap<NodeId, String>> {
        None
    }

    /// This node, as the leader, starts to send its snapshot to a member.
    fn on_snapshot_sent(&mut self, _to: NodeId, _: Context<'_, impl Replica, Self::Output>) {}

    fn on_snapshot_saved(&mut self, _outcome: &Result<(), String>) {}

    /// Returns when [`Self::on_wake`] or [`Self::propose_due`] has work.
    fn wake_at(&self) -> Time {
        Time::NEVER
    }

    /// Starts each step of the driver, which is this `late`.
    fn on_wake(&mut self, _now: Time, _late: Duration) {}

    /// Proposes the application's own commands.
    fn propose_due(&mut self, _: Context<'_, impl Replica, Self::Output>) {}
}

/// The state after one entry, which later entries do not change.
pub trait Frozen: Send {
    /// Passes a snapshot to `sink`, which pauses unless `pace` is hurried.
    fn write(self: Box<Self>, pace: &Pace, sink: Sink<'_>) -> io::Result<()>;

    /// Returns `None` if the state cannot be compared with those of the other members.
    fn hash(self: Box<Self>) -> Option<u64>;
}

/// Takes the bytes of a snapshot.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// How far a member's state can be trusted. Only the members with the best standing vote in a
/// comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Standing {
    /// Such a member sends no snapshot.
    pub has_diverged: bool,
    /// A snapshot has the mistakes of its sender, so it confirms nothing.
    pub is_copy: bool,
}

/// The result of comparing the members' states after the entry at `index`.
pub struct Verdict {
    pub index: Index,
    /// The members that have the state of the majority.
    pub agreeing: Vec<NodeId>,
    /// If the states differ without a majority, these are all that have responded.
    pub mismatched: Vec<NodeId>,
}

/// What an application can do during a call from the driver.
pub struct Context<'a, R, O> {
    pub now: Time,
    pub leader: Option<NodeId>,
    pub proposals: &'a mut Proposals<O>,
    pub(super) replica: &'a mut R,
    pub(super) peers: &'a Peers,
    pub(super) shared: &'a Arc<Shared>,
}

impl<R: Replica, O> Context<'_, R, O> {
    pub fn leads_under(&self, ballot: Ballot) -> bool {
        let status = self.replica.status();
        status.leader == Some(self.shared.node) && status.promise == ballot
    }

    /// Proposes a command that no client waits for, once. Returns whether it was submitted.
    pub fn propose(&mut self, command: impl FnOnce(&mut Vec<u8>)) -> bool {
        let id = self.shared.next_proposal_id();
        let payload = ProposedCommand::encode(self.shared.node, id, command);
        self.replica.propose(self.now, id, payload).is_ok()
    }

    /// Sends a message to the application of a peer. It may be lost.
    pub fn send(&self, to: NodeId, message: impl FnOnce(&mut Writer<'_>)) {
        self.peers.push_application(to, message);
    }
}
