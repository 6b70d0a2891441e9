//! The configuration of a consensus group: its members, their roles and their quorums.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::num::NonZero;

use crate::codec::{DecodeError, Reader, Writer};
use crate::{NodeId, Quorum, Voters};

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
    pub fn founding(members: impl IntoIterator<Item = (NodeId, Arc<[u8]>)>) -> Self {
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
        Self::founding(voters.into_iter().map(|node| (node, Arc::default())))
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
    pub const fn outgoing(&self) -> Option<&Voters> {
        self.outgoing.as_ref()
    }

    /// Returns the removed nodes, in ascending id order.
    pub fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.removed.iter().copied()
    }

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
            next.take(change, &mut voters)?;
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
        let voters = Voters::new(voters, self.voters.wanted_write_quorum());
        if voters != self.voters {
            next.outgoing = Some(core::mem::replace(&mut next.voters, voters));
        }
        Ok(next)
    }

    fn take(
        &mut self,
        change: &Change,
        voters: &mut BTreeSet<NodeId>,
    ) -> Result<(), InvalidChange> {
        match change {
            Change::AddLearner { node, metadata } => self.join(*node, metadata),
            Change::AddWitness { node, metadata } => {
                self.join(*node, metadata)?;
                match self.witness.replace(*node) {
                    Some(witness) => Err(InvalidChange::SecondWitness(witness)),
                    None => Ok(()),
                }
            }
            Change::AddVoter { node, metadata } => {
                self.join(*node, metadata)?;
                voters.insert(*node);
                Ok(())
            }
            Change::Promote { node } => {
                self.require_member(*node)?;
                if voters.insert(*node) { Ok(()) } else { Err(InvalidChange::NotALearner(*node)) }
            }
            Change::Remove { node } => {
                self.require_member(*node)?;
                let counts = voters.remove(node);
                if !self.voters.contains(*node) {
                    // The node is not a voter in the old configuration, so it can leave without a
                    // joint step.
                    self.leave(*node);
                } else if !counts {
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

    fn join(&mut self, node: NodeId, metadata: &Arc<[u8]>) -> Result<(), InvalidChange> {
        if self.removed.contains(&node) {
            return Err(InvalidChange::WasRemoved(node));
        }
        if self.contains(node) {
            return Err(InvalidChange::AlreadyMember(node));
        }
        self.set_metadata(node, metadata)
    }

    fn leave(&mut self, node: NodeId) {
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
            next.leave(node);
        }
        next
    }

    /// Returns the approximate size in the log and in memory, in bytes.
    pub fn size(&self) -> usize {
        let all_metadata: usize = self.members.values().map(|metadata| 16 + metadata.len()).sum();
        all_metadata + 8 * self.removed.len()
    }

    /// Appends the configuration to `writer`. Bit 1 of the first byte announces an optional write
    /// quorum, and bit 2 of a member's flags marks the witness. Versions that do not know these
    /// bits reject the encoding instead of misreading it.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        let outgoing = |node: &NodeId| self.outgoing.as_ref().is_some_and(|o| o.contains(*node));
        let write_quorum = self.voters.wanted_write_quorum();
        writer.u8(u8::from(self.is_joint()) | u8::from(write_quorum.is_some()) << 1);
        if let Some(count) = write_quorum {
            writer.u8(count.get());
        }
        writer.u32(u32::try_from(self.members.len()).expect("bounded"));
        for (node, metadata) in &self.members {
            writer.u64(node.number());
            let counts = u8::from(self.voters.contains(*node)) | u8::from(outgoing(node)) << 1;
            writer.u8(counts | u8::from(self.is_witness(*node)) << 2);
            writer.bytes(metadata);
        }
        writer.u32(u32::try_from(self.removed.len()).expect("bounded"));
        for node in &self.removed {
            writer.u64(node.number());
        }
    }

    /// Decodes a non-empty configuration.
    ///
    /// # Errors
    /// The input is too short, exceeds a limit, or is not a valid configuration.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const MALFORMED: DecodeError = DecodeError::Invalid { what: "malformed configuration" };
        let flags = reader.u8()?;
        if flags > 3 {
            return Err(MALFORMED);
        }
        let is_joint = flags & 1 != 0;
        let write_quorum = match flags & 2 != 0 {
            true => Some(NonZero::new(reader.u8()?).ok_or(MALFORMED)?),
            false => None,
        };
        let count = read_length(reader, Self::MEMBERS_MAX)?;
        let (mut voters, mut outgoing) = (BTreeSet::new(), BTreeSet::new());
        let mut members = BTreeMap::new();
        let mut witness = None;
        for _ in 0..count {
            let node = read_next_node(reader, members.keys().next_back().copied())?;
            let flags = reader.u8()?;
            if flags > 7 || (flags & 2 != 0 && !is_joint) {
                return Err(MALFORMED);
            }
            if flags & 4 != 0 && witness.replace(node).is_some() {
                return Err(MALFORMED);
            }
            if flags & 1 != 0 {
                voters.insert(node);
            }
            if flags & 2 != 0 {
                outgoing.insert(node);
            }
            members.insert(node, reader.bytes(Self::METADATA_SIZE_MAX)?.into());
        }
        let count = read_length(reader, Self::REMOVED_MAX)?;
        let mut removed = BTreeSet::new();
        for _ in 0..count {
            let node = read_next_node(reader, removed.last().copied())?;
            if members.contains_key(&node) {
                return Err(MALFORMED);
            }
            removed.insert(node);
        }
        let is_empty = |voters: &BTreeSet<_>| voters.iter().all(|node| Some(*node) == witness);
        if is_empty(&voters) || (is_joint && is_empty(&outgoing)) {
            return Err(DecodeError::Invalid { what: "a configuration without voters" });
        }
        let outgoing = is_joint.then(|| Voters::new(outgoing, write_quorum));
        let voters = Voters::new(voters, write_quorum);
        Ok(Self { members, voters, outgoing, witness, removed })
    }
}

/// A joint configuration needs a quorum of both the old and the new voters.
impl Quorum for Configuration {
    fn nodes(&self) -> Vec<NodeId> {
        self.members.keys().copied().filter(|node| self.is_voter(*node)).collect()
    }

    fn is_phase_one(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        let outgoing = self.outgoing.as_ref();
        self.voters.is_phase_one(holds) && outgoing.is_none_or(|o| o.is_phase_one(holds))
    }

    fn is_phase_two(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        let outgoing = self.outgoing.as_ref();
        self.voters.is_phase_two(holds) && outgoing.is_none_or(|o| o.is_phase_two(holds))
    }

    fn reached<V: Ord + Copy>(&self, value: impl Fn(NodeId) -> V) -> Option<V> {
        let incoming = self.voters.reached(&value)?;
        match &self.outgoing {
            None => Some(incoming),
            Some(outgoing) => Some(incoming.min(outgoing.reached(value)?)),
        }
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
        for node in &self.removed {
            write!(f, " -{node}")?;
        }
        if let Some(count) = self.voters.wanted_write_quorum() {
            write!(f, " write={count}")?;
        }
        match self.witness {
            Some(witness) => write!(f, " witness={witness}"),
            None => Ok(()),
        }
    }
}

fn read_length(reader: &mut Reader<'_>, max: usize) -> Result<usize, DecodeError> {
    let length = reader.u32()? as usize;
    if length > max { Err(DecodeError::TooLong { length, max }) } else { Ok(length) }
}

/// Reads a node id, which must be greater than `last`.
fn read_next_node(reader: &mut Reader<'_>, last: Option<NodeId>) -> Result<NodeId, DecodeError> {
    match NodeId::new(reader.u64()?) {
        Some(node) if last.is_none_or(|last| last < node) => Ok(node),
        _ => Err(DecodeError::Invalid { what: "member ids are not in ascending order" }),
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString;

    use super::*;
    use crate::Random;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).expect("not zero")
    }

    fn of(voters: impl IntoIterator<Item = u64>) -> Configuration {
        Configuration::of(voters.into_iter().map(node))
    }

    fn add_voter(number: u64) -> Change {
        Change::AddVoter { node: node(number), metadata: Arc::default() }
    }

    fn add_learner(number: u64) -> Change {
        Change::AddLearner { node: node(number), metadata: Arc::default() }
    }

    fn add_witness(number: u64) -> Change {
        Change::AddWitness { node: node(number), metadata: Arc::default() }
    }

    fn remove(number: u64) -> Change {
        Change::Remove { node: node(number) }
    }

    fn promote(number: u64) -> Change {
        Change::Promote { node: node(number) }
    }

    fn set_metadata(number: u64, bytes: usize) -> Change {
        Change::SetMetadata { node: node(number), metadata: alloc::vec![7; bytes].into() }
    }

    #[test]
    fn only_a_change_of_voters_needs_a_joint_step() {
        for (changes, first, then) in [
            (&[add_voter(4)][..], "n1 n2 n3 => n1 n2 n3 n4", "n1 n2 n3 n4"),
            (&[remove(1)], "n1 n2 n3 => n2 n3", "n2 n3 -n1"),
            (&[remove(1), add_voter(4)], "n1 n2 n3 => n2 n3 n4", "n2 n3 n4 -n1"),
            (&[add_learner(4)], "n1 n2 n3 +n4", "n1 n2 n3 +n4"),
            (&[add_learner(4), promote(4)], "n1 n2 n3 => n1 n2 n3 n4", "n1 n2 n3 n4"),
            (&[add_learner(4), remove(4)], "n1 n2 n3 -n4", "n1 n2 n3 -n4"),
            (&[add_voter(4), remove(4)], "n1 n2 n3 -n4", "n1 n2 n3 -n4"),
            (&[set_metadata(2, 9)], "n1 n2 n3", "n1 n2 n3"),
        ] {
            let changed = of([1, 2, 3]).changed(changes).expect("a valid change");
            assert_eq!(changed.to_string(), first);
            assert_eq!(changed.leave_joint().to_string(), then);
        }
    }

    #[test]
    fn invalid_changes_return_the_matching_error() {
        let before = of([1, 2, 3]).changed(&[add_learner(4), add_learner(5), remove(5)]);
        let before = before.expect("a valid change");
        for (changes, why) in [
            (&[][..], InvalidChange::Nothing),
            (&[add_voter(1)], InvalidChange::AlreadyMember(node(1))),
            (&[add_learner(4)], InvalidChange::AlreadyMember(node(4))),
            (&[add_learner(5)], InvalidChange::WasRemoved(node(5))),
            (&[remove(4), add_voter(4)], InvalidChange::WasRemoved(node(4))),
            (&[remove(5)], InvalidChange::NotAMember(node(5))),
            (&[remove(1), remove(1)], InvalidChange::NotAMember(node(1))),
            (&[promote(1)], InvalidChange::NotALearner(node(1))),
            (&[promote(9)], InvalidChange::NotAMember(node(9))),
            (&[set_metadata(9, 1)], InvalidChange::NotAMember(node(9))),
            (&[set_metadata(1, 4097)], InvalidChange::MetadataTooLong(node(1))),
            (&[remove(1), remove(2), remove(3)], InvalidChange::NoVoters),
        ] {
            assert_eq!(before.changed(changes), Err(why), "{changes:?}");
        }
        let many: Vec<Change> = (10..80).map(add_learner).collect();
        assert_eq!(before.changed(&many), Err(InvalidChange::TooManyMembers));
    }

    #[test]
    fn there_is_one_witness_and_it_joins_and_leaves_like_others() {
        let pair = of([1, 2]);
        let with = pair.changed(&[add_witness(3)]).expect("a valid change");
        assert_eq!(with.to_string(), "n1 n2 +n3 witness=n3");
        let votes = with.changed(&[promote(3)]).expect("a valid change").leave_joint();
        assert_eq!(votes.to_string(), "n1 n2 n3 witness=n3");
        for (before, changes, why) in [
            (&pair, &[add_witness(3), promote(3)][..], InvalidChange::NotALearner(node(3))),
            (&votes, &[add_witness(4)], InvalidChange::SecondWitness(node(3))),
            (&votes, &[remove(3), add_witness(4)], InvalidChange::SecondWitness(node(3))),
            (&votes, &[remove(1), remove(2)], InvalidChange::NoVoters),
        ] {
            assert_eq!(before.changed(changes), Err(why), "{before}: {changes:?}");
        }
        let without = votes.changed(&[remove(3)]).expect("a valid change");
        assert!(without.is_witness(node(3)), "it counts among the outgoing voters");
        assert_eq!(without.leave_joint().to_string(), "n1 n2 -n3");
        assert_eq!(with.changed(&[remove(3)]).map(|next| next.witness()), Ok(None));
    }

    #[test]
    fn consecutive_configurations_have_no_disjoint_quorums() {
        // Try every change of voters among five nodes, with every write quorum. Consecutive
        // configurations must have no disjoint quorums.
        let sets = || (1..32_u64).map(|mask| (1..=5).filter(move |n| mask >> (n - 1) & 1 == 1));
        let pairs = || sets().flat_map(|before| sets().map(move |after| (before.clone(), after)));
        for (write, (before, after)) in
            (0..=5).flat_map(|write| pairs().map(move |pair| (NonZero::new(write), pair)))
        {
            let leaving = before.clone().filter(|node| !after.clone().any(|n| n == *node));
            let joining = after.clone().filter(|node| !before.clone().any(|n| n == *node));
            let changes: Vec<Change> = leaving.map(remove).chain(joining.map(add_voter)).collect();
            let before = of(before).with_write_quorum(write);
            let Ok(joint) = before.changed(&changes) else { continue };
            for (one, other) in [(before, &joint), (joint.leave_joint(), &joint)] {
                for mask in 0..32_u64 {
                    let holds = |n: NodeId| mask >> (n.number() - 1) & 1 == 1;
                    let others = |n: NodeId| !holds(n);
                    let apart = (one.is_phase_one(&holds)
                        && (other.is_phase_two(&others) || other.is_phase_one(&others)))
                        || (one.is_phase_two(&holds) && other.is_phase_one(&others));
                    assert!(!apart, "{one} and {other}, by {mask:b}");
                }
            }
        }
    }

    #[test]
    fn the_encoding_without_a_write_quorum_is_decoded() {
        let bytes = [&[0, 1, 0, 0, 0][..], &7_u64.to_le_bytes(), &[1, 0, 0, 0, 0], &[0; 4]];
        let decoded = Configuration::decode(&mut Reader::new(&bytes.concat()));
        assert_eq!(decoded, Ok(of([7])));
    }

    #[test]
    fn a_joint_quorum_reaches_the_minimum_of_both_sets() {
        let joint = of([1, 2, 3]).changed(&[remove(1), remove(2), add_voter(4), add_voter(5)]);
        let joint = joint.expect("a valid change");
        let mut random = Random::new(1);
        for _ in 0..1_000 {
            let values: Vec<u64> = (0..6).map(|_| random.below(6)).collect();
            let value = |n: NodeId| values[n.number() as usize];
            let expected = (0..6).rev().find(|least| joint.is_phase_two(&|n| value(n) >= *least));
            assert_eq!(joint.reached(value), expected);
        }
    }

    #[test]
    fn configurations_round_trip_and_the_encoding_is_canonical() {
        let plain = of([1, 2, 3]).changed(&[add_learner(9), set_metadata(2, 40), add_learner(7)]);
        let plain = plain.and_then(|c| c.changed(&[remove(7)])).expect("a valid change");
        let joint = plain.changed(&[remove(1), add_voter(4)]).expect("a valid change");
        let flexible = of([1, 2, 3, 4, 5]).with_write_quorum(NonZero::new(2));
        let flexible_joint = flexible.changed(&[remove(1)]).expect("a valid change");
        assert_eq!(flexible_joint.to_string(), "n1 n2 n3 n4 n5 => n2 n3 n4 n5 write=2");
        let witness = plain.changed(&[add_witness(11)]).expect("a valid change");
        let witness = witness.changed(&[promote(11)]).expect("a valid change");
        let mut random = Random::new(1);
        for configuration in [plain, joint, flexible, flexible_joint, witness] {
            let mut bytes = Vec::new();
            configuration.encode(&mut Writer(&mut bytes));
            let mut reader = Reader::new(&bytes);
            assert_eq!(Configuration::decode(&mut reader).as_ref(), Ok(&configuration));
            assert_eq!(reader.finish(), Ok(()));
            for cut in 0..bytes.len() {
                assert!(Configuration::decode(&mut Reader::new(&bytes[..cut])).is_err(), "{cut}");
            }
            for _ in 0..2_000 {
                let mut damaged = bytes.clone();
                let at = random.below(damaged.len() as u64) as usize;
                damaged[at] = random.next_u64() as u8;
                if let Ok(other) = Configuration::decode(&mut Reader::new(&damaged)) {
                    let mut again = Vec::new();
                    other.encode(&mut Writer(&mut again));
                    assert!(damaged.starts_with(&again), "{}", format!("{other}"));
                }
            }
        }
    }
}
