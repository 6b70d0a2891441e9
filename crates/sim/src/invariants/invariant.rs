//! The names of the checked invariants, and their violations.

use std::fmt;

/// A property that every run must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// At most one leader in a term.
    ElectionSafety,
    /// A leader only appends to its log.
    LeaderAppendOnly,
    /// Two logs that contain the same entry are identical up to that entry.
    LogMatching,
    /// A committed entry is in the log of every later leader.
    LeaderCompleteness,
    /// No two nodes apply different commands at the same index.
    StateMachineSafety,
    /// Nodes that applied the same entries have the same state.
    EqualState,
    /// Terms, votes, commit indexes and applied indexes never go backwards.
    Monotonic,
    /// A committed entry is durable on a quorum and stays so.
    Durability,
    /// A leader was elected by a quorum of the voters in its log's configuration.
    Quorum,
    /// Each node uses the latest configuration in its log. Configurations change one step at a
    /// time, so consecutive ones have no disjoint quorums. Only voters lead. A removed member stays
    /// removed and never commits another command.
    Membership,
    /// A restarted node has all of its durable data, and nothing that was never written.
    Recovery,
    /// A proposal is applied at most once, and never if it was refused.
    ProposalOutcome,
    /// The client history is linearizable.
    Linearizability,
    /// A watch receives every event exactly once and in order.
    Watch,
    /// A lease never expires early, its keys are deleted with it, and it is never renewed
    /// afterwards.
    Lease,
    /// The cluster makes progress after the faults stop.
    Liveness,
    /// No other leader is elected while a leader may still serve lease reads.
    ReadLease,
    /// No assertion in the simulated code fails.
    Assertion,
    /// Without faults, only a minority of the voters saves snapshots at the same time.
    SnapshotTurns,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ElectionSafety => "Election Safety",
            Self::LeaderAppendOnly => "Leader Append-Only",
            Self::LogMatching => "Log Matching",
            Self::LeaderCompleteness => "Leader Completeness",
            Self::StateMachineSafety => "State Machine Safety",
            Self::EqualState => "Equal State",
            Self::Monotonic => "Monotonic",
            Self::Durability => "Durability",
            Self::Quorum => "Quorum",
            Self::Membership => "Membership",
            Self::Recovery => "Recovery",
            Self::ProposalOutcome => "Proposal Outcome",
            Self::Linearizability => "Linearizability",
            Self::Watch => "Watch",
            Self::Lease => "Lease",
            Self::Liveness => "Liveness",
            Self::ReadLease => "Read Lease",
            Self::Assertion => "Assertion",
            Self::SnapshotTurns => "Snapshot Turns",
        })
    }
}

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// A description with the nodes and entries involved.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is violated: {}", self.invariant, self.detail)
    }
}
