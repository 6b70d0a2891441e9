//! The random identity of a cluster, and its place in the configuration.
//!
//! The identity is stored as two removed IDs, of which one is the complement of the other. Those
//! travel through the log, snapshots and membership changes, also to the witness.
//! A restore starts from an initial configuration, and so drops them.

use alloc::sync::Arc;
use core::fmt;

use super::{Change, Configuration};
use crate::NodeId;

/// Tells apart clusters that have equal settings, and so an equal [`ClusterId`](crate::ClusterId).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterIdentity(u64);

impl ClusterIdentity {
    /// Makes an identity of 62 bits of a random number, or restores one from [`Self::number`].
    pub const fn new(number: u64) -> Self {
        // Neither the result nor its complement is zero.
        Self(number & (u64::MAX >> 1) | 1 << 62)
    }

    /// Returns the identity as an integer.
    pub const fn number(self) -> u64 {
        self.0
    }

    /// Returns the membership change that gives this identity to a configuration without one.
    pub fn changes(self) -> [Change; 4] {
        let add = |node| Change::AddLearner { node, metadata: Arc::default() };
        let remove = |node| Change::Remove { node };
        let [first, second] = self.markers();
        [add(first), remove(first), add(second), remove(second)]
    }

    pub(super) fn markers(self) -> [NodeId; 2] {
        [self.0, !self.0].map(|number| NodeId::new(number).expect("the two highest bits differ"))
    }
}

impl fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl Configuration {
    /// Returns the identity that a leader has added with [`ClusterIdentity::changes`].
    pub fn identity(&self) -> Option<ClusterIdentity> {
        let mut candidates = self.removed.iter().map(|node| ClusterIdentity::new(node.number()));
        candidates.find(|identity| identity.markers().iter().all(|node| self.was_removed(*node)))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn an_identity_changes_no_member_and_outlives_membership_changes() {
        let node = |number| NodeId::new(number).expect("not zero");
        let initial = Configuration::of([1, 2, 3].map(node));
        let without_third = |configuration: &Configuration| {
            let joint = configuration.changed(&[Change::Remove { node: node(3) }]);
            joint.expect("the change is valid").leave_joint()
        };
        assert_eq!(without_third(&initial).identity(), None);
        for identity in [0, 7, u64::MAX].map(ClusterIdentity::new) {
            let identified = initial.changed(&identity.changes()).expect("the change is valid");
            assert_eq!(identified.to_string(), "n1 n2 n3");
            assert_eq!(without_third(&identified).identity(), Some(identity));
            assert_eq!(ClusterIdentity::new(identity.number()), identity);
        }
    }
}
