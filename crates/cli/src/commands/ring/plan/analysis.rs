//! Computes the effect of a ring change, exactly from the hash ranges and by sampling keys.

use std::collections::BTreeMap;

use althing_ring::{Placement as _, Ring};

use super::change::{Change, IndexedName};

/// A fraction of the hash space, from 0 to 1, and the number of sample keys in it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct KeyShare {
    pub(super) share: f64,
    pub(super) keys: u64,
}

/// The portion that moves between two nodes, identified by their indexes in the plan.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Move {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) portion: KeyShare,
}

/// The computed effect of a ring change.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Analysis {
    /// The number of sampled keys.
    pub(super) keys: u64,
    /// The portion that each node owns, by index in the plan.
    pub(super) before: Vec<KeyShare>,
    pub(super) after: Vec<KeyShare>,
    /// The moves between pairs of nodes, largest first.
    pub(super) moves: Vec<Move>,
    /// The number of contiguous hash ranges that change owner.
    pub(super) ranges: usize,
    /// The peak-to-mean load: the highest ratio of a node's share to its fair share by weight.
    pub(super) peak_before: f64,
    pub(super) peak_after: f64,
    /// The share that would move if every node owned exactly its fair share by weight.
    pub(super) ideal_moved_share: f64,
    /// The portion that would move if the owner were `hash % total_weight`.
    pub(super) modulo: KeyShare,
}

impl Analysis {
    /// Compares two rings and samples `keys` keys. Calls `progress` periodically with the number of
    /// keys done, and stops sampling if it returns `false`.
    pub(super) fn new(
        change: &Change,
        before: &Ring<IndexedName>,
        after: &Ring<IndexedName>,
        keys: u64,
        progress: &dyn Fn(u64) -> bool,
    ) -> Self {
        let count = change.planned_nodes().len();
        let mut moves = BTreeMap::new();
        let diff = before.diff(after);
        for piece in &diff {
            let (Some(from), Some(to)) = (piece.from, piece.to) else { continue };
            let hashes = u128::from(piece.range.end() - piece.range.start()) + 1;
            moves.entry((from.number, to.number)).or_insert((0_u128, 0_u64)).0 += hashes;
        }
        let mut analysis = Self {
            keys,
            before: shares(before, count),
            after: shares(after, count),
            moves: Vec::new(),
            ranges: diff.len(),
            peak_before: 0.0,
            peak_after: 0.0,
            ideal_moved_share: ideal_moved_share(change),
            modulo: KeyShare::default(),
        };
        analysis.sample_keys(change, before, after, &mut moves, progress);
        analysis.moves = moves
            .into_iter()
            .map(|((from, to), (hashes, keys))| Move {
                from,
                to,
                portion: KeyShare { share: hash_space_share(hashes), keys },
            })
            .collect();
        analysis.moves.sort_by(|one, other| other.portion.share.total_cmp(&one.portion.share));
        let weights = |side: fn(&super::change::PlannedNode) -> Option<u32>| {
            change.planned_nodes().iter().map(side).collect::<Vec<_>>()
        };
        analysis.peak_before = peak_to_mean(&analysis.before, &weights(|planned| planned.before));
        analysis.peak_after = peak_to_mean(&analysis.after, &weights(|planned| planned.after));
        analysis
    }

    /// Returns the sum of all moves.
    pub(super) fn total_moved(&self) -> KeyShare {
        let amounts = self.moves.iter().map(|moved| moved.portion);
        amounts.fold(KeyShare::default(), |sum, portion| KeyShare {
            share: sum.share + portion.share,
            keys: sum.keys + portion.keys,
        })
    }

    fn sample_keys(
        &mut self,
        change: &Change,
        before: &Ring<IndexedName>,
        after: &Ring<IndexedName>,
        moves: &mut BTreeMap<(usize, usize), (u128, u64)>,
        progress: &dyn Fn(u64) -> bool,
    ) {
        let modulo_before = modulo_buckets(change, |planned| planned.before);
        let modulo_after = modulo_buckets(change, |planned| planned.after);
        let bucket = |buckets: &[u32], hash: u64| buckets[(hash % buckets.len() as u64) as usize];
        let mut moved_by_modulo = 0;
        for number in 0..self.keys {
            if number % 65_536 == 0 && !progress(number) {
                self.keys = number;
                break;
            }
            let hash = before.hash(number.to_le_bytes());
            let from = before.owner_of(hash).expect("some node has a positive weight").number;
            let to = after.owner_of(hash).expect("some node has a positive weight").number;
            self.before[from].keys += 1;
            self.after[to].keys += 1;
            if from != to {
                let moved = moves.get_mut(&(from, to));
                moved.expect("every hash that moves is in one of the ranges").1 += 1;
            }
            moved_by_modulo +=
                u64::from(bucket(&modulo_before, hash) != bucket(&modulo_after, hash));
        }
        let share = if self.keys == 0 { 0.0 } else { moved_by_modulo as f64 / self.keys as f64 };
        self.modulo = KeyShare { share, keys: moved_by_modulo };
    }
}

fn shares(ring: &Ring<IndexedName>, count: usize) -> Vec<KeyShare> {
    let mut shares = vec![KeyShare::default(); count];
    for (id, share) in ring.shares() {
        shares[id.number].share = share;
    }
    shares
}

fn hash_space_share(hashes: u128) -> f64 {
    hashes as f64 / (u64::MAX as f64 + 1.0)
}

/// Returns the node index of each bucket for modulo hashing, with one bucket per unit of weight.
fn modulo_buckets(
    change: &Change,
    weight: impl Fn(&super::change::PlannedNode) -> Option<u32>,
) -> Vec<u32> {
    let numbered = (0_u32..).zip(change.planned_nodes());
    numbered
        .flat_map(|(number, planned)| {
            std::iter::repeat_n(number, weight(planned).unwrap_or(0) as usize)
        })
        .collect()
}

/// Returns each node's weight as a fraction of the total weight.
fn fair_shares(weights: &[Option<u32>]) -> Vec<f64> {
    let total: f64 = weights.iter().flatten().map(|weight| f64::from(*weight)).sum();
    weights.iter().map(|weight| f64::from(weight.unwrap_or(0)) / total).collect()
}

fn ideal_moved_share(change: &Change) -> f64 {
    let before: Vec<_> = change.planned_nodes().iter().map(|planned| planned.before).collect();
    let after: Vec<_> = change.planned_nodes().iter().map(|planned| planned.after).collect();
    let pairs = fair_shares(&before).into_iter().zip(fair_shares(&after));
    pairs.map(|(before, after)| (after - before).max(0.0)).sum()
}

fn peak_to_mean(owned: &[KeyShare], weights: &[Option<u32>]) -> f64 {
    let fair = fair_shares(weights);
    let ratios = owned.iter().zip(fair).filter(|(_, fair)| *fair > 0.0);
    ratios.map(|(owned, fair)| owned.share / fair).fold(0.0, f64::max)
}
