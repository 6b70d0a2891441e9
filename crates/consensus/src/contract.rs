//! The `Replica` trait: the interface between a consensus protocol and its driver.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{
    Acceptances, Ballot, Change, Configuration, Entry, GatedMessage, Index, LogId, NodeId, Op,
    Record, Time,
};

use crate::{ProposeError, ReadIndexError, ReconfigureError, TransferError};

/// One member of a group that replicates a log.
///
/// There are three kinds of methods. **Inputs** ([`receive`](Self::receive) to
/// [`chunk_stored`](Self::chunk_stored)) report events to the replica. Any number of inputs may
/// precede a drain, so requests that arrive together share one write and one message.
/// **[`drain`](Self::drain)** returns the actions that the driver must perform. **Views** read the
/// state.
///
/// The driver has six obligations:
/// - `now` comes from one monotonic clock and is read *after* the input was dequeued. A lease that
///   is valid at `now` does not cover a read that arrived later.
/// - It writes each [`Output::Persist`] in the order of its `op`, and calls
///   [`persisted`](Self::persisted) once the write is durable.
/// - It passes each [`Output::Send`] through an [`althing_core::Outbox`].
/// - It executes [`Output::Commit`] and [`Output::Install`] in order.
/// - It calls [`tick`](Self::tick) no later than [`wake_at`](Self::wake_at).
/// - It stops using the replica after a failed write.
pub trait Replica {
    /// The protocol's peer message.
    type Message: Message;

    /// Handles a message from a peer. Messages may be lost, duplicated, delayed and reordered.
    fn receive(&mut self, now: Time, from: NodeId, message: Self::Message);

    /// Fires the election and heartbeat timers that are due.
    fn tick(&mut self, now: Time);

    /// Proposes `command`, locally or by forwarding it to the leader. Returns the ballot of the
    /// leader that it was submitted to. The command may be committed from then on, until the
    /// [`Noop`](althing_core::Payload::Noop) entry of a later ballot is committed or
    /// [`Output::Refused`] reports its id.
    ///
    /// # Errors
    /// The command was not submitted and never will be.
    fn propose(
        &mut self,
        now: Time,
        id: ProposalId,
        command: Arc<[u8]>,
    ) -> Result<Ballot, ProposeError>;

    /// Starts a linearizable read. The result is [`Output::ReadReady`] or [`Output::ReadRefused`],
    /// or nothing if a message is lost. A retry must use a new id.
    fn read(&mut self, now: Time, id: ReadId);

    /// Starts a membership change that applies all `changes` atomically. Returns the id of its
    /// entry in this leader's log. The change is decided once that entry is committed. It is
    /// complete once a non-joint configuration is committed at or after that index. If another
    /// entry is committed at that index, the change never happened.
    ///
    /// # Errors
    /// The change was not started.
    fn reconfigure(&mut self, now: Time, changes: &[Change]) -> Result<LogId, ReconfigureError>;

    /// Starts a leadership transfer to `to`. The leader rejects proposals, brings `to` up to date
    /// and sends it `TimeoutNow`. [`Output::Transfer`] reports the outcome. The transfer is
    /// abandoned after an election timeout.
    ///
    /// # Errors
    /// The transfer was not started.
    fn transfer(&mut self, now: Time, to: NodeId) -> Result<(), TransferError>;

    /// Reports that all writes up to `op` are durable.
    fn persisted(&mut self, now: Time, op: Op);

    /// Reports a durable local snapshot up to and including the entry `snapshot`, which allows log
    /// compaction.
    fn snapshotted(&mut self, now: Time, snapshot: LogId);

    /// Like [`snapshotted`](Self::snapshotted), but may return the discarded entries. Freeing a
    /// million of them takes long, so a driver can do that on another thread.
    fn compact_log(&mut self, now: Time, snapshot: LogId) -> VecDeque<Entry> {
        self.snapshotted(now, snapshot);
        VecDeque::new()
    }

    /// Completes an [`Output::LoadChunk`]. `chunk` is `None` if the snapshot no longer exists.
    fn chunk_loaded(&mut self, now: Time, to: NodeId, chunk: Option<Chunk>);

    /// Completes an [`Output::StoreChunk`].
    fn chunk_stored(&mut self, now: Time, snapshot: LogId, stored: ChunkOutcome);

    /// Appends all pending actions to `outputs`.
    fn drain(&mut self, now: Time, outputs: &mut Vec<Output<Self::Message>>);

    /// Returns the deadline for the next [`tick`](Self::tick).
    fn wake_at(&self) -> Time;

    /// Returns the committed entries after `after`, up to about `bytes_max` bytes. Returns at least
    /// one entry if any exists.
    ///
    /// # Panics
    /// Entries after `after` have been compacted.
    fn committed(&self, after: Index, bytes_max: usize) -> impl Iterator<Item = &Entry>;

    /// Returns the configuration in effect at `index`, to store in a snapshot. Returns `None` if a
    /// new member does not know it yet, in which case no snapshot may be taken.
    fn configuration_at(&self, index: Index) -> Option<&Arc<Configuration>>;

    /// Returns the replica's current status.
    fn status(&self) -> Status;
}

/// A peer message with a wire encoding.
pub trait Message: Clone + fmt::Debug + fmt::Display + Send + Sized + 'static {
    /// The protocol's name and encoding version, for the peer handshake.
    const PROTOCOL: &'static str;

    /// Appends the message to `writer`.
    fn encode(&self, writer: &mut Writer<'_>);

    /// Decodes a message.
    ///
    /// # Errors
    /// The bytes are not a valid message of this version. The peer is at fault.
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

/// An action that the driver must perform, or an event that it must handle.
#[derive(Clone, Debug)]
pub enum Output<M> {
    /// Append these records after all earlier ones, sync, then call [`Replica::persisted`].
    Persist {
        /// The sequence number of this write.
        op: Op,
        /// The records, in write order.
        records: Vec<Record>,
    },
    /// Send this message once the write that it depends on is durable.
    Send(GatedMessage<M>),
    /// Entries up to `to` are committed. Fetch them with [`Replica::committed`].
    Commit {
        /// The new commit index.
        to: Index,
    },
    /// A proposal that [`Replica::propose`] accepted was rejected later. It is not in the log and
    /// never will be.
    Refused {
        /// The id that was passed to `propose`.
        id: ProposalId,
        /// The reason for the rejection.
        reason: ProposeError,
    },
    /// The read may be served once the state machine has applied `index`. The state then includes
    /// every write that was acknowledged before the read started.
    ReadReady {
        /// The id that was passed to `read`.
        id: ReadId,
        /// The read index.
        index: Index,
    },
    /// The read failed. Retry it with a new id.
    ReadRefused {
        /// The id that was passed to `read`.
        id: ReadId,
        /// The reason for the failure.
        reason: ReadIndexError,
    },
    /// Read a snapshot chunk and pass it to [`Replica::chunk_loaded`].
    LoadChunk {
        /// The follower that needs the chunk.
        to: NodeId,
        /// The last entry that the snapshot covers.
        snapshot: LogId,
        /// The chunk's byte offset in the snapshot.
        offset: u64,
        /// True for the witness, which gets only the snapshot's id and configuration, without
        /// state.
        header_only: bool,
    },
    /// Store a snapshot chunk and call [`Replica::chunk_stored`].
    StoreChunk(Chunk),
    /// Restore the state machine from the stored snapshot. Later commits continue after it.
    Install {
        /// The last entry that the snapshot covers.
        snapshot: LogId,
    },
    /// The latest configuration in the log has changed. This output precedes any message to new
    /// members. An uncommitted configuration may still be rolled back.
    Configured {
        /// The index of the configuration entry. Without one, the snapshot's index or zero.
        index: Index,
        /// The configuration now in effect.
        configuration: Arc<Configuration>,
    },
    /// A leadership transfer that this node started has ended.
    Transfer {
        /// The transfer's target.
        to: NodeId,
        /// Whether the target became the leader.
        outcome: TransferOutcome,
    },
    /// The known leader or the epoch has changed.
    Leader {
        /// The term in Raft, the whole ballot in Multi-Paxos. Only the whole epoch identifies a
        /// leadership, because two Multi-Paxos leaders may share a round.
        epoch: Ballot,
        /// The leader, or `None` if it is unknown.
        leader: Option<NodeId>,
    },
}

/// A byte range of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The last entry that the snapshot covers.
    pub snapshot: LogId,
    /// The chunk's byte offset in the snapshot.
    pub offset: u64,
    /// The chunk's content.
    pub data: Arc<[u8]>,
    /// Whether this is the snapshot's last chunk.
    pub last: bool,
}

/// The result of storing a snapshot chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkOutcome {
    /// The chunk was unusable, and the transfer must restart.
    Rejected,
    /// The chunk is stored, and more chunks follow.
    Partial,
    /// This was the last chunk. The snapshot is complete, verified and durable.
    Complete {
        /// The configuration stored in the snapshot.
        configuration: Arc<Configuration>,
    },
}

/// Identifies a proposal on the proposing node. An id is never reused for another proposal, even
/// after a restart, and is submitted at most once per ballot. The leader uses it to drop duplicated
/// messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// A command that a follower forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The id on the proposing node.
    pub id: ProposalId,
    /// The command, opaque to consensus.
    pub command: Arc<[u8]>,
}

/// Identifies one read attempt on the reading node. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// The result of a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    /// The target became the leader.
    Done,
    /// The target did not catch up, respond or win the election in time. This node remains the
    /// leader unless another one was elected.
    Abandoned,
}

/// The durable state that a replica starts from: the result of replaying its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredState {
    /// The last promise: term and vote in Raft, the promised ballot in Multi-Paxos.
    pub promise: Ballot,
    /// The configuration at `begin`: from the snapshot, or the initial one without a snapshot.
    /// Empty for a node that waits to be added to a group.
    pub configuration: Configuration,
    /// The last entry of the snapshot that the state machine was restored from, or zero.
    pub begin: LogId,
    /// The entries after `begin`.
    pub entries: Vec<Entry>,
    /// The ballots under which entries were accepted again (Multi-Paxos only).
    pub acceptances: Acceptances,
    /// The longest lease promise that an earlier run may have made, which is its longest election
    /// timeout with lease reads enabled. The replica does not vote for this long. Zero if lease
    /// reads were never enabled.
    pub no_vote_for: Duration,
}

/// A replica's role in leader election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Accepts entries from a leader, or waits for one.
    Follower,
    /// Requests pre-votes or votes.
    Candidate,
    /// Accepts proposals and replicates the log.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

/// A replica's membership in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipStatus {
    /// A voter, or a former voter whose removal is not known to be committed.
    Voter,
    /// A non-voting member that receives the log.
    Learner,
    /// Not a member according to its own log. It waits to be added.
    Outsider,
    /// Permanently removed from the group.
    Removed,
}

/// A point-in-time view of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Follower, candidate or leader.
    pub role: Role,
    /// Term and vote in Raft, the promised ballot in Multi-Paxos.
    pub promise: Ballot,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The last entry in the log.
    pub last: LogId,
    /// The last index that is durable on the local disk.
    pub durable: Index,
    /// The commit index.
    pub commit: Index,
    /// The last compacted entry. The log starts after it.
    pub begin: LogId,
    /// Each follower's match index. Empty unless this node is the leader.
    pub matched: Vec<(NodeId, Index)>,
    /// Whether this node is a voter, a learner or not a member.
    pub membership: MembershipStatus,
    /// The latest configuration in the log, committed or not.
    pub configuration: Arc<Configuration>,
    /// The index of that configuration's entry. Without one, the snapshot's index or zero.
    pub configured: Index,
    /// The target of the leadership transfer in progress.
    pub transferring: Option<NodeId>,
    /// When the leader's read lease expires, on the driver's clock. Zero without a lease.
    pub lease_until: Time,
}
