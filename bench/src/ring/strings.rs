//! Measures lookups of heap-allocated strings whose length is unknown at compile time. This is the
//! usual case, and slower than contiguous 16-byte keys.

use std::hint::black_box;
use std::time::Instant;

use althing_ring::{KeyHasher as _, RapidHash};

use super::contestant::{Althing, Contestant, LowerBound, keys};
use super::peers::Pingora;
use super::{Figure, Plan, median};

const KEY_COUNT: u64 = 1_000_000;

/// Measures the bound, Althing's ring and pingora's alternately on the same strings.
pub(super) fn measure(plan: &Plan, nodes: u32) -> [Figure; 3] {
    let strings: Vec<String> =
        keys(KEY_COUNT).iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect();
    let bound = LowerBound::build(0, nodes);
    let ring = Althing::build(0, nodes);
    let pingora = Pingora::build(0, nodes);
    let [mut bounds, mut rings, mut pingoras] = [const { Vec::new() }; 3];
    for _ in 0..plan.rounds {
        bounds.push(nanoseconds_per_lookup(&strings, |key| bound.load(RapidHash.hash_bytes(key))));
        rings.push(nanoseconds_per_lookup(&strings, |key| {
            *ring.0.owner(key).expect("there are nodes")
        }));
        pingoras.push(nanoseconds_per_lookup(&strings, |key| pingora.owner_of_bytes(key)));
    }
    [(LowerBound::NAME, bounds), (Althing::NAME, rings), (Pingora::NAME, pingoras)].map(
        |(contestant, times)| Figure {
            measure: "lookup of a string",
            unit: "ns",
            contestant,
            nodes,
            value: median(times),
        },
    )
}

/// Returns nanoseconds per lookup, after an untimed warm-up pass.
#[inline(always)]
fn nanoseconds_per_lookup(strings: &[String], owner: impl Fn(&[u8]) -> u32) -> f64 {
    let pass = || {
        for key in strings {
            black_box(owner(key.as_bytes()));
        }
    };
    pass();
    let start = Instant::now();
    pass();
    start.elapsed().as_nanos() as f64 / strings.len() as f64
}
