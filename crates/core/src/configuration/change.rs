//! Membership changes: their validation and the joint configurations that they produce.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use core::fmt;

use super::Configuration;
use crate::{NodeId, Quorum as _, Voters};

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a non-voting learner.
    AddLearner {
        /// The new node. It must never have been a member.
        node: NodeId,
        /// The node's metadata, such as its peer addresses.
        metadata: Arc<[u8]>,
    },
    /// Adds the witness as a learner. Only a later change can promote it, because its role must be
    /// committed before it receives entries.
    AddWitness {
        /// The new node. It must never have been a member.
        node: NodeId,
        /// The node's metadata, such as its peer addresses.
        metadata: Arc<[u8]>,
    },
    /// Adds a voter. It counts immediately, although its log is empty.
    AddVoter {
        /// The new node. It must never have been a member.
        node: NodeId,
        /// The node's metadata, such as its peer addresses.
        metadata: Arc<[u8]>,
    },
    /// Promotes a learner to a voter.
    Promote {
        /// The learner to promote.
        node: NodeId,
    },
    /// Removes a member permanently.
    Remove {
        /// The member to remove.
        node: NodeId,
    },
    /// Replaces a member's metadata.
    SetMetadata {
        /// The member to update.
        node: NodeId,
        /// The new metadata.
        metadata: Arc<[u8]>,
    },
}

/// Why a membership change is invalid for a configuration. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidChange {
    /// The list of changes is empty.
    Nothing,
    /// This node is already a member.
    AlreadyMember(NodeId),
    /// This node was removed, and its id cannot be reused.
    WasRemoved(NodeId),
    /// This node is not a member.
    NotAMember(NodeId),
    /// This member is not a learner that can be promoted.
    NotALearner(NodeId),
    /// No voter would remain, or only the witness.
    NoVoters,
    /// This node is already the witness, and there can be only one.
    SecondWitness(NodeId),
    /// There would be more members than [`Configuration::MEMBERS_MAX`].
    TooManyMembers,
    /// There would be more removed nodes than [`Configuration::REMOVED_MAX`].
    TooManyRemoved,
    /// This node's metadata exceeds [`Configuration::METADATA_SIZE_MAX`].
    MetadataTooLong(NodeId),
}

impl fmt::Display for InvalidChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("the membership change is empty"),
            Self::AlreadyMember(node) => write!(f, "{node} is already a member"),
            Self::WasRemoved(node) => write!(f, "{node} was removed, and its id cannot be reused"),
            Self::NotAMember(node) => write!(f, "{node} is not a member"),
            Self::NotALearner(node) => write!(f, "{node} is not a learner that can be promoted"),
            Self::NoVoters => f.write_str("no voter that can lead would remain"),
            Self::SecondWitness(node) => write!(f, "the group already has a witness, {node}"),
            Self::TooManyMembers => {
                write!(f, "a group can have at most {} members", Configuration::MEMBERS_MAX)
            }
            Self::TooManyRemoved => {
                write!(f, "a group can remove at most {} members", Configuration::REMOVED_MAX)
            }
            Self::MetadataTooLong(node) => {
                let max = Configuration::METADATA_SIZE_MAX;
                write!(f, "the metadata of {node} exceeds {max} bytes")
            }
        }
    }
}

impl core::error::Error for InvalidChange {}

impl Configuration {
    /// Returns the configuration after applying `changes` in order. The result is joint if the
    /// voters differ. Otherwise the quorums are the same, and one step is enough.
    ///
    /// # Errors
    /// A change is invalid, or the result would be.
    ///
    /// # Panics
    /// The configuration is joint.
    pub fn changed(&self, changes: &[Change]) -> Result<Self, InvalidChange> {
        assert!(!self.is_joint(), "one change at a time");
        if changes.is_empty() {
            return Err(InvalidChange::Nothing);
        }
        let mut next = self.clone();
        let mut voters: BTreeSet<NodeId> = self.voters.nodes().into_iter().collect();
        for change in changes {
            next.apply(change, &mut voters)?;
        }
        if voters.iter().all(|node| next.is_witness(*node)) {
            return Err(InvalidChange::NoVoters);
        }
        if let Some(witness) = next.witness.filter(|node| !self.contains(*node))
            && voters.contains(&witness)
        {
            return Err(InvalidChange::NotALearner(witness));
        }
        let leaving = self.voters.nodes().into_iter().filter(|node| !voters.contains(node)).count();
        if next.members.len() > Self::MEMBERS_MAX {
            return Err(InvalidChange::TooManyMembers);
        }
        if next.removed.len() + leaving > Self::REMOVED_MAX {
            return Err(InvalidChange::TooManyRemoved);
        }
        let voters = Voters::new(voters, self.voters.requested_write_quorum());
        if voters != self.voters {
            next.outgoing = Some(core::mem::replace(&mut next.voters, voters));
        }
        Ok(next)
    }

    fn apply(
        &mut self,
        change: &Change,
        voters: &mut BTreeSet<NodeId>,
    ) -> Result<(), InvalidChange> {
        match change {
            Change::AddLearner { node, metadata } => self.add_member(*node, metadata),
            Change::AddWitness { node, metadata } => {
                self.add_member(*node, metadata)?;
                match self.witness.replace(*node) {
                    Some(witness) => Err(InvalidChange::SecondWitness(witness)),
                    None => Ok(()),
                }
            }
            Change::AddVoter { node, metadata } => {
                self.add_member(*node, metadata)?;
                voters.insert(*node);
                Ok(())
            }
            Change::Promote { node } => {
                self.require_member(*node)?;
                if voters.insert(*node) { Ok(()) } else { Err(InvalidChange::NotALearner(*node)) }
            }
            Change::Remove { node } => {
                self.require_member(*node)?;
                let was_voter = voters.remove(node);
                if !self.voters.contains(*node) {
                    // The node is not a voter in the old configuration, so it can leave without a
                    // joint step.
                    self.remove_member(*node);
                } else if !was_voter {
                    return Err(InvalidChange::NotAMember(*node));
                }
                Ok(())
            }
            Change::SetMetadata { node, metadata } => {
                self.require_member(*node)?;
                self.set_metadata(*node, metadata)
            }
        }
    }

    fn add_member(&mut self, node: NodeId, metadata: &Arc<[u8]>) -> Result<(), InvalidChange> {
        if self.removed.contains(&node) {
            return Err(InvalidChange::WasRemoved(node));
        }
        if self.contains(node) {
            return Err(InvalidChange::AlreadyMember(node));
        }
        self.set_metadata(node, metadata)
    }

    fn remove_member(&mut self, node: NodeId) {
        self.members.remove(&node);
        self.removed.insert(node);
        self.witness.take_if(|witness| *witness == node);
    }

    fn require_member(&self, node: NodeId) -> Result<(), InvalidChange> {
        if self.contains(node) { Ok(()) } else { Err(InvalidChange::NotAMember(node)) }
    }

    fn set_metadata(&mut self, node: NodeId, metadata: &Arc<[u8]>) -> Result<(), InvalidChange> {
        if metadata.len() > Self::METADATA_SIZE_MAX {
            return Err(InvalidChange::MetadataTooLong(node));
        }
        self.members.insert(node, Arc::clone(metadata));
        Ok(())
    }

    /// Returns the configuration that follows a joint one: only the new voters count, and the other
    /// old voters are removed.
    #[must_use]
    pub fn leave_joint(&self) -> Self {
        let mut next = self.clone();
        let outgoing = next.outgoing.take().map(|outgoing| outgoing.nodes()).unwrap_or_default();
        for node in outgoing.into_iter().filter(|node| !self.voters.contains(*node)) {
            next.remove_member(node);
        }
        next
    }
}
