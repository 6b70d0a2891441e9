//! The configuration of a consensus group: its members, their roles and their quorums.

mod change;
mod codec;
mod identity;
mod quorum;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use core::fmt;
use core::num::NonZero;

use crate::{NodeId, Quorum as _, Voters};
pub use change::{Change, InvalidChange};
pub use identity::ClusterIdentity;

/// The members of a group and their quorums.
///
/// **Voters** count in elections and commits. **Learners** only receive the log. Each member has
/// **metadata**: bytes that are opaque here, such as its peer addresses. While the voters change,
/// the configuration is **joint**: every decision needs a quorum of the old voters and one of the
/// new voters (section 6 of the Raft paper). [`Voters`] defines the quorum sizes. The requested
/// write quorum is fixed at bootstrap.
///
/// One member may be the **witness**. It votes and acknowledges entries, but receives no commands
/// and never leads. It has that role for as long as it is a member. One witness is enough, because
/// its purpose is to break the tie among an even number of full members.
///
/// # Invariants
/// - Every voter, old or new, is a member.
/// - The witness is a member, and each set of voters contains at least one other node.
/// - A removed node is never a member again, because a node that returns with an empty disk would
///   not know the votes cast under its id.
/// - The empty configuration belongs to a node that waits to be added. It never appears in a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// All voters and learners, with their metadata.
    members: BTreeMap<NodeId, Arc<[u8]>>,
    voters: Voters,
    /// The old voters, while the configuration is joint.
    outgoing: Option<Voters>,
    witness: Option<NodeId>,
    removed: BTreeSet<NodeId>,
}

impl Configuration {
    /// Maximum number of members, including learners.
    pub const MEMBERS_MAX: usize = 64;
    /// Maximum size of a member's metadata, in bytes.
    pub const METADATA_SIZE_MAX: usize = 4096;
    /// Maximum number of nodes that a group can ever remove. Their ids are kept.
    pub const REMOVED_MAX: usize = 10_000;

    /// Creates a group's initial configuration, in which all members are voters.
    ///
    /// # Panics
    /// There are too many members, or a member's metadata is too long.
    pub fn initial(members: impl IntoIterator<Item = (NodeId, Arc<[u8]>)>) -> Self {
        let members: BTreeMap<NodeId, Arc<[u8]>> = members.into_iter().collect();
        assert!(members.len() <= Self::MEMBERS_MAX, "{} members are too many", members.len());
        let longest = members.values().map(|metadata| metadata.len()).max();
        assert!(
            longest <= Some(Self::METADATA_SIZE_MAX),
            "member metadata of {longest:?} bytes is too long"
        );
        let voters = Voters::new(members.keys().copied(), None);
        Self { members, voters, ..Self::default() }
    }

    /// Sets the write quorum of an initial configuration. `None` means a majority. The election
    /// quorum grows to match.
    ///
    /// # Panics
    /// The configuration is joint.
    #[must_use]
    pub fn with_write_quorum(self, write_quorum: Option<NonZero<u8>>) -> Self {
        assert!(!self.is_joint(), "the write quorum is set at bootstrap");
        Self { voters: Voters::new(self.voters.nodes(), write_quorum), ..self }
    }

    /// Makes a voter of an initial configuration the witness.
    ///
    /// # Panics
    /// The node is not a voter, or is the only one.
    #[must_use]
    pub fn with_witness(self, witness: Option<NodeId>) -> Self {
        let initial = Self { witness, ..self };
        let fits = witness.is_none_or(|witness| initial.voters.contains(witness));
        assert!(
            fits && initial.has_full_voter(&initial.voters),
            "{witness:?} cannot be the witness"
        );
        initial
    }

    /// Creates an initial configuration of these voters, with empty metadata.
    pub fn of(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self::initial(voters.into_iter().map(|node| (node, Arc::default())))
    }

    /// Returns whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether a change of voters is in progress.
    pub const fn is_joint(&self) -> bool {
        self.outgoing.is_some()
    }

    /// Returns whether `node` is a voter or a learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }

    /// Returns whether `node` is among the old or the new voters.
    pub fn is_voter(&self, node: NodeId) -> bool {
        let counts = |voters: &Voters| voters.contains(node);
        counts(&self.voters) || self.outgoing.as_ref().is_some_and(counts)
    }

    /// Returns whether `node` is a non-voting member.
    pub fn is_learner(&self, node: NodeId) -> bool {
        self.contains(node) && !self.is_voter(node)
    }

    /// Returns whether `node` is the witness, which receives no commands.
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.witness == Some(node)
    }

    /// Returns the witness, if there is one.
    pub const fn witness(&self) -> Option<NodeId> {
        self.witness
    }

    fn has_full_voter(&self, voters: &Voters) -> bool {
        voters.nodes().into_iter().any(|node| !self.is_witness(node))
    }

    /// Returns whether `node` was permanently removed.
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Returns all members with their metadata, in ascending id order.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Arc<[u8]>)> {
        self.members.iter().map(|(node, metadata)| (*node, metadata))
    }

    /// Returns the voters. In a joint configuration these are the new voters.
    pub const fn voters(&self) -> &Voters {
        &self.voters
    }

    /// Returns the old voters of a joint configuration.
    pub const fn outgoing_voters(&self) -> Option<&Voters> {
        self.outgoing.as_ref()
    }

    /// Returns the removed nodes, in ascending id order.
    pub fn removed(&self) -> impl Iterator<Item = NodeId> {
        let markers = self.identity().map(ClusterIdentity::markers);
        self.removed
            .iter()
            .copied()
            .filter(move |node| markers.is_none_or(|ids| !ids.contains(node)))
    }

    /// Returns the approximate size in the log and in memory, in bytes.
    pub fn size(&self) -> usize {
        let all_metadata: usize = self.members.values().map(|metadata| 16 + metadata.len()).sum();
        all_metadata + 8 * self.removed.len()
    }
}

/// Formats as `n1 n2 +n3 -n4`: voters, then learners with a plus, then removed nodes with a minus.
/// A joint configuration is `n1 n2 => n1 n3`. A custom write quorum adds `write=2`, and a witness
/// adds `witness=n2`.
impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(outgoing) = &self.outgoing {
            for node in outgoing.nodes() {
                write!(f, "{node} ")?;
            }
            f.write_str("=>")?;
        }
        let mut space = if self.is_joint() { " " } else { "" };
        for node in self.voters.nodes() {
            write!(f, "{space}{node}")?;
            space = " ";
        }
        for node in self.members.keys().filter(|node| self.is_learner(**node)) {
            write!(f, " +{node}")?;
        }
        for node in self.removed() {
            write!(f, " -{node}")?;
        }
        if let Some(count) = self.voters.requested_write_quorum() {
            write!(f, " write={count}")?;
        }
        match self.witness {
            Some(witness) => write!(f, " witness={witness}"),
            None => Ok(()),
        }
    }
}
