//! The quorums of a configuration, including joint ones.

use alloc::vec::Vec;

use super::Configuration;
use crate::{NodeId, Quorum};

/// A joint configuration needs a quorum of both the old and the new voters.
impl Quorum for Configuration {
    fn nodes(&self) -> Vec<NodeId> {
        self.members.keys().copied().filter(|node| self.is_voter(*node)).collect()
    }

    fn is_phase_one_quorum(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        let outgoing = self.outgoing.as_ref();
        self.voters.is_phase_one_quorum(holds)
            && outgoing.is_none_or(|o| o.is_phase_one_quorum(holds))
    }

    fn is_phase_two_quorum(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        let outgoing = self.outgoing.as_ref();
        self.voters.is_phase_two_quorum(holds)
            && outgoing.is_none_or(|o| o.is_phase_two_quorum(holds))
    }

    fn quorum_value<V: Ord + Copy>(&self, value: impl Fn(NodeId) -> V) -> Option<V> {
        let incoming = self.voters.quorum_value(&value)?;
        match &self.outgoing {
            None => Some(incoming),
            Some(outgoing) => Some(incoming.min(outgoing.quorum_value(value)?)),
        }
    }
}
