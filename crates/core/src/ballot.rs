//! Ballots, log indexes and entry ids.

use core::fmt;

use crate::NodeId;

/// A round number and a node: a Paxos ballot, or a Raft term and vote.
///
/// Ballots are totally ordered by round, then by node. In Multi-Paxos the node is the proposer. In
/// Raft the round is the term and the node is `votedFor`. A server that has not voted has `node:
/// None`, which sorts below every vote of that term. So Raft's hard state is a single ballot that
/// never decreases.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The round (Paxos) or term (Raft). Zero before the first election.
    pub round: u64,
    /// The proposer (Paxos) or the vote (Raft). `None` if there is no vote.
    pub node: Option<NodeId>,
}

impl Ballot {
    /// The lowest ballot, before the first election.
    pub const ZERO: Self = Self { round: 0, node: None };

    /// Returns the ballot of `node` in `round`.
    pub const fn new(round: u64, node: NodeId) -> Self {
        Self { round, node: Some(node) }
    }

    /// Returns the ballot of a Raft term without a vote.
    pub const fn unvoted(round: u64) -> Self {
        Self { round, node: None }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "{}/{node}", self.round),
            None => write!(f, "{}", self.round),
        }
    }
}

debug_as_display!(Ballot);

/// A log index. The first entry has index 1.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

impl Index {
    /// The last index of an empty log.
    pub const ZERO: Self = Self(0);

    /// Returns this index plus one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns this index minus one, saturating at zero.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns this index plus `count`.
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0 + count)
    }

    /// Returns this index minus `earlier`, saturating at zero.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a log entry by its index and the ballot under which it was first proposed.
///
/// Ids are ordered by ballot first, which is Raft's "more up to date" (section 5.4.1 of the paper).
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The ballot of the leader that created the entry.
    pub ballot: Ballot,
    /// The entry's position in the log.
    pub index: Index,
}

impl LogId {
    /// The last id of an empty log. All logs match here.
    pub const ZERO: Self = Self { ballot: Ballot::ZERO, index: Index::ZERO };

    /// Returns the id of the entry at `index` that was proposed under `ballot`.
    pub const fn new(ballot: Ballot, index: Index) -> Self {
        Self { ballot, index }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.ballot)
    }
}

debug_as_display!(LogId);
