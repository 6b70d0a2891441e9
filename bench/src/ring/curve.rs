//! Measures the trade-off of more points per node: better balance, more memory, slower lookups.

use std::hint::black_box;
use std::time::Instant;

use althing_ring::{RapidHash, Ring, Settings};

use super::contestant::keys;
use super::median;

/// Number of nodes in each ring.
pub(super) const NODES: u32 = 100;
const NODE_SETS: u32 = 10;

/// The results for one number of points per node.
#[derive(Clone, Debug)]
pub(super) struct CurvePoint {
    pub(super) points: u32,
    /// Peak-to-mean ratio of the exact shares, without sampling noise, averaged over node sets.
    pub(super) peak: f64,
    pub(super) deviation: f64,
    pub(super) lookup_ns: f64,
    pub(super) kib_per_node: f64,
}

/// Measures from 10 to 10,240 points per node.
pub(super) fn measure() -> Vec<CurvePoint> {
    (0..11).map(|power| measure_curve_point(10 << power)).collect()
}

fn measure_curve_point(points: u32) -> CurvePoint {
    let build = |set: u32| {
        let settings = Settings::default().points_per_weight(points);
        let nodes = (0..NODES).map(|node| set * 1_000_000 + node);
        Ring::with_hasher(settings, RapidHash, nodes).expect("the node numbers are distinct")
    };
    let mut peak = 0.0;
    let mut deviation = 0.0;
    for set in 1..=NODE_SETS {
        let shares: Vec<f64> =
            build(set).shares().map(|(_, share)| share * f64::from(NODES)).collect();
        let squares = shares.iter().map(|share| (share - 1.0).powi(2)).sum::<f64>();
        peak += shares.iter().copied().fold(0.0, f64::max) / f64::from(NODE_SETS);
        deviation += (squares / f64::from(NODES)).sqrt() / f64::from(NODE_SETS);
    }
    let ring = build(0);
    let keys = keys(500_000);
    let pass = |_| {
        let start = Instant::now();
        for key in &keys {
            black_box(ring.owner(key));
        }
        start.elapsed().as_nanos() as f64 / keys.len() as f64
    };
    let lookup_ns = median((0..9).map(pass).collect());
    let kib_per_node = ring.circle().heap_bytes() as f64 / 1024.0 / f64::from(NODES);
    CurvePoint { points, peak, deviation, lookup_ns, kib_per_node }
}
