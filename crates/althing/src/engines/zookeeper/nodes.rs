//! Which nodes there are, and what they are called.
//!
//! ```text
//! ROOT/lock/NAME/CLAIM-x-SEQUENCE     a place in a line; `s` for one that is shared
//! ROOT/entries/KEY                    an entry
//! ROOT/deletions, ROOT/changes        counters, of deletions and of all writes of entries
//! ```

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::engine::{Claim, ClaimId, Kind, Resource};

/// What cannot be in a node's name, or stands for something else there. What is no ASCII is encoded
/// too: servers refuse a part of it.
const ENCODED: &AsciiSet = &CONTROLS.add(b'/').add(b'%').add(b'.');

/// The paths of one application.
#[derive(Debug)]
pub(super) struct Paths {
    /// Without a slash at its end.
    root: String,
}

impl Paths {
    /// All below `root`, which is a path without its first slash.
    pub(super) fn new(root: &str) -> Self {
        Self { root: format!("/{root}") }
    }

    pub(super) fn line(&self, line: &Resource) -> String {
        format!("{}/{}", self.kind(line.kind()), encode(line.name()))
    }

    /// Below which all lines of a kind are.
    pub(super) fn kind(&self, kind: Kind) -> String {
        format!("{}/{kind}", self.root)
    }

    pub(super) fn entries(&self) -> String {
        format!("{}/entries", self.root)
    }

    pub(super) fn entry(&self, key: &str) -> String {
        format!("{}/entries/{}", self.root, encode(key))
    }

    pub(super) fn deletions(&self) -> String {
        format!("{}/deletions", self.root)
    }

    pub(super) fn changes(&self) -> String {
        format!("{}/changes", self.root)
    }
}

pub(super) fn encode(name: &str) -> String {
    utf8_percent_encode(name, ENCODED).to_string()
}

pub(super) fn decode(name: &str) -> Option<String> {
    percent_decode_str(name).decode_utf8().ok().map(String::from)
}

/// A place as its node's name tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seat {
    pub(super) name: String,
    claim: ClaimId,
    pub(super) is_shared: bool,
    sequence: i32,
}

impl Seat {
    /// The name without its sequence, which the server adds.
    pub(super) fn stem(claim: &Claim) -> String {
        format!("{}-{}-", claim.id, if claim.access.is_shared() { 's' } else { 'x' })
    }

    /// Reads a node's name; `None` where it is no place.
    pub(super) fn read(name: String) -> Option<Self> {
        let mut parts = name.splitn(3, '-');
        let claim = u128::from_str_radix(parts.next()?, 16).ok().map(ClaimId::new)?;
        let is_shared = match parts.next()? {
            "s" => true,
            "x" => false,
            _ => return None,
        };
        // Servers count with 32 bits, and a wider number would go on with the same lower ones.
        let sequence = parts.next()?.parse::<i64>().ok()? as i32;
        Some(Self { name, claim, is_shared, sequence })
    }

    pub(super) fn is_of(&self, claim: &Claim) -> bool {
        self.claim == claim.id
    }

    /// How far behind `other` it is; below zero where it is before it. The sequence goes round
    /// after two thousand million places, so that only its differences tell who came first.
    pub(super) fn behind(&self, other: &Self) -> i32 {
        self.sequence.wrapping_sub(other.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seat(sequence: &str) -> Seat {
        Seat::read(format!("{}-x-{sequence}", ClaimId::new(7))).expect("a place")
    }

    #[test]
    fn every_name_is_a_node_and_comes_back() {
        for name in ["a", ".", "..", "a/b", "a%2Fb", "报告", "🦀", " a ", "/"] {
            let encoded = encode(name);
            assert!(encoded.is_ascii() && !encoded.contains(['/', '.']), "{encoded}");
            assert_eq!(decode(&encoded).as_deref(), Some(name));
        }
    }

    #[test]
    fn the_order_survives_the_end_of_the_sequence() {
        let [last, next] = ["2147483647", "-2147483648"].map(seat);
        assert_eq!(next.behind(&last), 1);
        assert!(last.behind(&next) < 0);
        assert!(seat("0000000009").behind(&seat("0000000010")) < 0);
    }

    #[test]
    fn other_nodes_are_no_places() {
        for name in ["lock-0000000001", "7-x", "7-y-0000000001", "7-x-one"] {
            assert_eq!(Seat::read(name.to_owned()), None, "{name}");
        }
    }
}
