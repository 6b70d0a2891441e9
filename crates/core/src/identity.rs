//! Node and cluster ids.

use core::fmt;
use core::num::NonZeroU64;

/// Identifies a node of a cluster. Never zero, so `Option<NodeId>` takes no extra space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU64);

impl NodeId {
    /// Returns the id with this number, or `None` for zero.
    pub const fn new(number: u64) -> Option<Self> {
        match NonZeroU64::new(number) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }

    /// Returns the id as a non-zero integer.
    pub const fn number(self) -> u64 {
        self.0.get()
    }
}

/// Formats small ids, as used in tests and simulations, as `n1`. Formats the 64-bit ids of real
/// members in hexadecimal, like etcd's tools.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match u32::try_from(self.number()) {
            Ok(counted) => write!(f, "n{counted}"),
            Err(_) => write!(f, "{:x}", self.0),
        }
    }
}

debug_as_display!(NodeId);

/// Identifies a cluster. Nodes reject peers and data folders with another cluster id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

debug_as_display!(ClusterId);

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn node_ids_are_displayed_like_etcd_member_ids() {
        let shown = |number| NodeId::new(number).expect("not zero").to_string();
        assert_eq!(shown(12), "n12");
        assert_eq!(shown(0x8e9e_05c5_2164_694d), "8e9e05c52164694d");
    }
}
