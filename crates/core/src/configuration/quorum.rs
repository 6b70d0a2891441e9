//! The quorums of a configuration, including joint ones.

use alloc::vec::Vec;

use super::Configuration;
use crate::{NodeId, Quorum};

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
