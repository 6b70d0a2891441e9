//! Rendezvous (highest random weight) hashing: every node scores each key, and the highest score
//! wins.
//!
//! D. Thaler, C. Ravishankar: Using Name-Based Mappings to Increase Hit Rates (1998); weights after
//! C. Schindelhauer, G. Schomaker: Weighted Distributed Hash Tables (2005).

use alloc::vec::Vec;

use super::logarithm::ln;
use super::members::{WeightedNode, sorted_members};
use super::{impl_key_lookups, mix};
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::node::IntoNode;
use crate::placement::Placement;
use crate::ring::ImplicitHasher;

/// Rendezvous hashing: shares are as even as random assignment, and a lookup takes time linear in
/// the number of nodes.
///
/// A node's score for a key is `-w / ln(h)`, where `w` is its weight and `h` is a hash of key and
/// node between 0 and 1. Each replica is the node that would own the key if the earlier replicas
/// were removed. Adding or removing a node never moves keys between other nodes.
///
/// ```
/// use althing_ring::{Node, Rendezvous};
///
/// let nodes = Rendezvous::new([Node::new("a"), Node::new("b").weight(3), Node::new("c")])?;
/// let replicas = nodes.replicas("user:42", 2);
/// assert_eq!(replicas[0], nodes.owner("user:42").expect("there are nodes"));
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Rendezvous<Id, H = ImplicitHasher> {
    members: Vec<WeightedNode<Id>>,
    /// `false` if all weights are equal, in which case scores need no logarithm.
    is_weighted: bool,
    hasher: H,
}

#[cfg(feature = "rapidhash")]
impl<Id: crate::NodeName> Rendezvous<Id> {
    /// Creates a placement of `nodes` with the default hasher.
    ///
    /// ```
    /// use althing_ring::Rendezvous;
    ///
    /// let nodes = Rendezvous::new(["a", "b", "c"])?;
    /// let replicas = nodes.replicas("user:42", 2);
    /// let without = Rendezvous::new(["a", "b", "c"].into_iter().filter(|id| id != replicas[0]))?;
    /// assert_eq!(without.owner("user:42"), Some(replicas[1]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id or too many nodes.
    pub fn new<N: IntoNode<Id = Id>>(
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(crate::RapidHash, nodes)
    }
}

impl<Id: crate::NodeName, H: KeyHasher> Rendezvous<Id, H> {
    /// Creates a placement of `nodes` with the given hasher.
    ///
    /// ```
    /// use althing_ring::{RapidHash, Rendezvous};
    ///
    /// assert!(Rendezvous::with_hasher(RapidHash, ["a", "b"])?.owner("user:42").is_some());
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id or too many nodes.
    pub fn with_hasher<N: IntoNode<Id = Id>>(
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        let members = sorted_members(&hasher, nodes)?;
        let is_weighted = members.windows(2).any(|pair| pair[0].weight != pair[1].weight);
        Ok(Self { members, is_weighted, hasher })
    }
}

impl_key_lookups!(Rendezvous);

impl<Id, H> Rendezvous<Id, H> {
    /// Returns the member's score for `hash` if it exceeds `least`. Members are visited in id
    /// order, so the smaller id wins a tie.
    #[inline]
    fn score_above(&self, member: &WeightedNode<Id>, hash: u64, least: f64) -> Option<f64> {
        /// Safety factor, far larger than the rounding error, so that the shortcut below never
        /// skips a winning score.
        const MARGIN: f64 = 1.0 - 1e-12;
        let random = mix(hash ^ member.seed) >> 11;
        let score = if self.is_weighted {
            // Use the midpoint of one of 2^53 intervals, to avoid exactly 0 and 1.
            let random = (random as f64 + 0.5) / (1_u64 << 53) as f64;
            let weight = f64::from(member.weight);
            // Because -ln(h) >= 1 - h, most scores can be rejected without a logarithm.
            if weight <= least * (1.0 - random) * MARGIN {
                return None;
            }
            weight / -ln(random)
        } else {
            random as f64
        };
        (score > least).then_some(score)
    }
}

impl<Id, H> Placement<Id> for Rendezvous<Id, H> {
    #[inline]
    fn owner_of(&self, hash: u64) -> Option<&Id> {
        let mut best = None;
        // Lower than any score.
        let mut highest = -1.0;
        for member in &self.members {
            if let Some(score) = self.score_above(member, hash, highest) {
                (best, highest) = (Some(&member.id), score);
            }
        }
        best
    }

    /// Scores every node once and selects the highest scores.
    fn replicas_into<'a>(&'a self, hash: u64, found: &mut [Option<&'a Id>]) -> usize {
        /// Above this number of replicas, a full sort is faster than sorted insertion.
        const SORTED_INSERT_MAX: usize = 32;
        let wanted = found.len().min(self.members.len());
        let mut best: Vec<(f64, &'a Id)> = Vec::with_capacity(wanted + 1);
        for member in &self.members {
            let is_full = best.len() == wanted && wanted <= SORTED_INSERT_MAX;
            let least = best.last().filter(|_| is_full).map_or(-1.0, |last| last.0);
            let Some(score) = self.score_above(member, hash, least) else { continue };
            if wanted > SORTED_INSERT_MAX {
                best.push((score, &member.id));
            } else {
                let position = best.partition_point(|other| other.0 >= score);
                best.insert(position, (score, &member.id));
                best.truncate(wanted);
            }
        }
        // The sort is stable, so the smaller id still wins a tie.
        best.sort_by(|one, other| other.0.total_cmp(&one.0));
        for (replica, (_, id)) in found.iter_mut().zip(best).take(wanted) {
            *replica = Some(id);
        }
        wanted
    }

    fn live_nodes(&self) -> usize {
        self.members.len()
    }
}

#[cfg(all(test, feature = "rapidhash"))]
mod tests {
    use super::*;
    use crate::Node;

    #[test]
    fn shortcut_never_skips_a_winning_score() {
        let weighted = (0..60_u32).map(|id| Node::new(id).weight(1 + id * id % 23));
        let nodes = Rendezvous::new(weighted).expect("sixty nodes");
        for key in 0..5_000_u32 {
            let hash = nodes.hash(key.to_le_bytes());
            let score = |member: &WeightedNode<u32>| {
                let random = (mix(hash ^ member.seed) >> 11) as f64 + 0.5;
                f64::from(member.weight) / -ln(random / (1_u64 << 53) as f64)
            };
            let mut scores: Vec<(f64, u32)> =
                nodes.members.iter().map(|member| (score(member), member.id)).collect();
            scores.sort_by(|one, other| other.0.total_cmp(&one.0));
            assert_eq!(nodes.owner_of(hash), Some(&scores[0].1));
            let first: Vec<&u32> = scores.iter().map(|(_, id)| id).take(40).collect();
            assert_eq!(nodes.replicas_of(hash, 5), first[..5]);
            assert_eq!(nodes.replicas_of(hash, 40), first);
        }
    }
}
