//! The interface through which the simulator starts Raft or Multi-Paxos replicas.

use std::time::Duration;

use althing_consensus::paxos::MultiPaxos;
use althing_consensus::raft::Raft;
use althing_consensus::replication;
use althing_consensus::{Message, RecoveredState, Replica};
use althing_core::{Ballot, Index, NodeId, Time};

use crate::profile::Profile;
use crate::{Bug, Options};

/// A factory for the replicas of a consensus protocol.
pub trait Protocol {
    /// The protocol's replica type.
    type Replica: Replica;

    /// Starts the replica of `node` from its recovered state. If `uses_lease_reads` is false, lease
    /// reads are disabled until the next restart.
    fn start(
        &self,
        node: NodeId,
        restart: RecoveredState,
        uses_lease_reads: bool,
        seed: u64,
        now: Time,
    ) -> Self::Replica;

    /// Tells a started replica how far its log was durable and committed before the crash. The
    /// default ignores that, like a node that has lost its commit mark.
    fn resume(&self, replica: Self::Replica, _committed: Index) -> Self::Replica {
        replica
    }

    /// Returns the leader guarantee that the checker verifies.
    fn guarantee(&self) -> LeaderGuarantee;

    /// Returns the protocol name that is stored in each node's data directory.
    fn name(&self) -> &'static str {
        <Self::Replica as Replica>::Message::PROTOCOL
    }
}

/// The guarantee that a protocol gives about its leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderGuarantee {
    /// Raft: each term has at most one leader, whose log contains all committed entries when it is
    /// elected.
    PerTerm,
    /// Multi-Paxos: each ballot belongs to one node, which learns the committed entries from the
    /// acceptors with the highest ballots.
    PerBallot,
}

impl LeaderGuarantee {
    /// Returns the ID of the leadership that a promise belongs to: its term or its whole ballot.
    pub(crate) const fn epoch(self, promise: Ballot) -> Ballot {
        match self {
            Self::PerTerm => Ballot::unvoted(promise.round),
            Self::PerBallot => promise,
        }
    }
}

/// The protocol settings drawn for one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// A node starts an election after one to two times this long without hearing from a leader.
    pub election_timeout: Duration,
    /// Maximum time between two messages from the leader.
    pub heartbeat_interval: Duration,
    /// Approximate maximum size of the entries in one message, in bytes.
    pub append_bytes_max: usize,
    /// Maximum number of in-flight messages per follower.
    pub window_messages: usize,
    /// Maximum size of the uncommitted entries in bytes.
    pub uncommitted_bytes_max: usize,
    /// Size in bytes of the entries that are kept after a snapshot covers them.
    pub keep_bytes: usize,
    /// Maximum clock drift in ppm, or `None` if lease reads are disabled.
    pub lease_drift: Option<u32>,
}

impl Profile {
    fn lease_drift(&self) -> Option<u32> {
        let drift = u32::try_from(self.drift_max).expect("the maximum drift fits into u32");
        self.has_lease_reads.then_some(drift)
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings {
            election_timeout: self.timing.election_timeout,
            heartbeat_interval: self.timing.heartbeat_interval,
            append_bytes_max: self.sizes.append_bytes_max,
            window_messages: self.sizes.window_messages,
            uncommitted_bytes_max: self.sizes.uncommitted_bytes_max,
            keep_bytes: self.sizes.keep_bytes,
            lease_drift: self.lease_drift(),
        }
    }
}

/// Starts Raft replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftProtocol {
    options: replication::Options,
    has_extensions: bool,
}

impl RaftProtocol {
    /// Creates the factory with these settings and the planted bug of `options`, if any.
    pub fn new(settings: &Settings, options: &Options) -> Self {
        Self { options: replication_options(settings, options), has_extensions: true }
    }

    /// Like [`Self::new`], for the Raft of the paper, which the lab teaches first.
    pub(crate) fn of_paper(settings: &Settings, options: &Options) -> Self {
        Self { has_extensions: false, ..Self::new(settings, options) }
    }
}

fn replication_options(settings: &Settings, options: &Options) -> replication::Options {
    replication::Options {
        election_timeout: settings.election_timeout,
        heartbeat_interval: settings.heartbeat_interval,
        append_bytes_max: settings.append_bytes_max,
        window_messages: settings.window_messages,
        uncommitted_bytes_max: settings.uncommitted_bytes_max,
        keep_bytes: settings.keep_bytes,
        transfer_keep_bytes: settings.keep_bytes * 10,
        lease_drift: settings.lease_drift,
        bug: options.bug.and_then(Bug::as_consensus_bug),
        ..replication::Options::default()
    }
}

/// Returns the options with lease reads disabled, unless `uses_lease_reads` is set.
fn with_lease_reads(
    options: &replication::Options,
    uses_lease_reads: bool,
) -> replication::Options {
    let lease_drift = options.lease_drift.filter(|_| uses_lease_reads);
    replication::Options { lease_drift, ..options.clone() }
}

impl Protocol for RaftProtocol {
    type Replica = Raft;

    fn guarantee(&self) -> LeaderGuarantee {
        LeaderGuarantee::PerTerm
    }

    fn start(
        &self,
        node: NodeId,
        restart: RecoveredState,
        uses_lease_reads: bool,
        seed: u64,
        now: Time,
    ) -> Raft {
        let options = with_lease_reads(&self.options, uses_lease_reads);
        let mut raft = Raft::new(node, options, restart, seed, now);
        if !self.has_extensions {
            replication::Teaching::remove_extensions(&mut raft, now);
        }
        raft
    }
}

/// Starts Multi-Paxos replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PaxosProtocol(replication::Options);

impl PaxosProtocol {
    /// Creates the factory with these settings and the planted bug of `options`, if any.
    pub fn new(settings: &Settings, options: &Options) -> Self {
        Self(replication_options(settings, options))
    }
}

impl Protocol for PaxosProtocol {
    type Replica = MultiPaxos;

    fn guarantee(&self) -> LeaderGuarantee {
        LeaderGuarantee::PerBallot
    }

    fn start(
        &self,
        node: NodeId,
        restart: RecoveredState,
        uses_lease_reads: bool,
        seed: u64,
        now: Time,
    ) -> MultiPaxos {
        MultiPaxos::new(node, with_lease_reads(&self.0, uses_lease_reads), restart, seed, now)
    }
}
