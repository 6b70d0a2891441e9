//! The layout and naming of Althing's ZooKeeper nodes.
//!
//! ```text
//! ROOT/lock/NAME/CLAIM-x-SEQUENCE     a queue member; `s` instead of `x` for a reader
//! ROOT/entries/KEY                    an entry
//! ROOT/deletions, ROOT/changes        counters of entry deletions and of all entry writes
//! ```

use althing_engine_api::engine::{Claim, ClaimId, Kind, Lease, Resource};
use althing_engine_api::support::stored_claim::stored_claim;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// Characters that are invalid or special in a node name. Non-ASCII characters are always encoded,
/// because servers reject some of them.
const ESCAPED_CHARACTERS: &AsciiSet = &CONTROLS.add(b'/').add(b'%').add(b'.');

/// Builds the node paths under one root.
#[derive(Debug)]
pub(super) struct Paths {
    /// The absolute root path, without a trailing slash.
    root: String,
}

impl Paths {
    /// Takes the root path without its leading slash.
    pub(super) fn new(root: &str) -> Self {
        Self { root: format!("/{root}") }
    }

    pub(super) fn resource(&self, resource: &Resource) -> String {
        format!("{}/{}", self.kind_parent(resource.kind()), encode(resource.name()))
    }

    /// Returns the claim that a node of `lease` represents, if it represents one.
    pub(super) fn claim_at(&self, path: &str, lease: &Lease) -> Option<Claim> {
        let mut parts = path.strip_prefix(&self.root)?.strip_prefix('/')?.split('/');
        let kind = parts.next()?.parse().ok()?;
        let resource = Resource::new(kind, &decode(parts.next()?)?).ok()?;
        let node = MemberNode::parse(parts.next()?.to_owned())?;
        stored_claim(lease, resource, &node.claim.to_string(), node.is_shared)
    }

    /// Returns the parent node of all queues of one kind.
    pub(super) fn kind_parent(&self, kind: Kind) -> String {
        format!("{}/{kind}", self.root)
    }

    /// Returns the node with the number of the format. Format 1 has none.
    pub(super) fn format(&self) -> String {
        format!("{}/format", self.root)
    }

    pub(super) fn entries(&self) -> String {
        format!("{}/entries", self.root)
    }

    pub(super) fn entry(&self, key: &str) -> String {
        format!("{}/entries/{}", self.root, encode(key))
    }

    pub(super) fn deletion_counter(&self) -> String {
        format!("{}/deletions", self.root)
    }

    pub(super) fn change_counter(&self) -> String {
        format!("{}/changes", self.root)
    }
}

pub(super) fn encode(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED_CHARACTERS).to_string()
}

pub(super) fn decode(name: &str) -> Option<String> {
    percent_decode_str(name).decode_utf8().ok().map(String::from)
}

/// A member's node, as parsed from its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemberNode {
    pub(super) name: String,
    claim: ClaimId,
    pub(super) is_shared: bool,
    sequence: i32,
}

impl MemberNode {
    /// Returns the node name up to the sequence number, which the server appends.
    pub(super) fn name_prefix(claim: &Claim) -> String {
        format!("{}-{}-", claim.id, if claim.access.is_shared() { 's' } else { 'x' })
    }

    /// Parses a node name. Returns `None` if the node is not a member.
    pub(super) fn parse(name: String) -> Option<Self> {
        let mut parts = name.splitn(3, '-');
        let claim = u128::from_str_radix(parts.next()?, 16).ok().map(ClaimId::new)?;
        let is_shared = match parts.next()? {
            "s" => true,
            "x" => false,
            _ => return None,
        };
        // Servers use 32-bit sequence numbers. Truncating a wider one preserves the differences.
        let sequence = parts.next()?.parse::<i64>().ok()? as i32;
        Some(Self { name, claim, is_shared, sequence })
    }

    pub(super) fn belongs_to(&self, claim: &Claim) -> bool {
        self.claim == claim.id
    }

    /// Returns the distance behind `other`, negative if this node is ahead. Sequence numbers wrap
    /// around at 2^31, so only their difference gives the order.
    pub(super) fn distance_behind(&self, other: &Self) -> i32 {
        self.sequence.wrapping_sub(other.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(sequence: &str) -> MemberNode {
        MemberNode::parse(format!("{}-x-{sequence}", ClaimId::new(7)))
            .expect("a member's node name")
    }

    #[test]
    fn every_name_survives_encoding() {
        for name in ["a", ".", "..", "a/b", "a%2Fb", "报告", "🦀", " a ", "/"] {
            let encoded = encode(name);
            assert!(encoded.is_ascii() && !encoded.contains(['/', '.']), "{encoded}");
            assert_eq!(decode(&encoded).as_deref(), Some(name));
        }
    }

    #[test]
    fn the_order_survives_sequence_wraparound() {
        let [last, next] = ["2147483647", "-2147483648"].map(node);
        assert_eq!(next.distance_behind(&last), 1);
        assert!(last.distance_behind(&next) < 0);
        assert!(node("0000000009").distance_behind(&node("0000000010")) < 0);
    }

    #[test]
    fn foreign_nodes_are_not_members() {
        for name in ["lock-0000000001", "7-x", "7-y-0000000001", "7-x-one"] {
            assert_eq!(MemberNode::parse(name.to_owned()), None, "{name}");
        }
    }
}
