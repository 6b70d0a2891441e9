//! The library's own code in several simulated processes, with features and faults from a seed.
//!
//! `scenario.rs` is one run. It starts the subjects that the `mix` has on the `machines`, whose
//! requests reach the engine `mem:` through a `driver` and the `network`. Each subject checks its
//! `rules`, and `runner.rs` explains a failure.

// Only there does one function give all random bytes.
#![cfg(target_os = "linux")]

mod driver;
mod entropy;
mod finds;
mod flows;
mod health;
mod jobs;
mod ledger;
mod locks;
mod machines;
mod mix;
mod network;
mod queues;
mod rules;
mod runner;
mod sagas;
mod scenario;
mod schedules;
mod world;

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;

use crate::mix::{Mix, Switch};

/// The number of seeds in `cargo test`.
const FIRST_SEEDS: u64 = 50;
/// So many seeds meet every feature and fault.
const COVERING_SEEDS: u64 = 500;
/// A test stops after this many, and explains the first.
const FAILURES_MAX: usize = 20;

#[test]
fn one_seed_gives_one_run() {
    // `runner::run` has started this process.
    if let Ok(json) = env::var(runner::MIX_VARIABLE) {
        return scenario::run(serde_json::from_str(&json).expect("the mix is valid"));
    }

    let mut earlier = Vec::new();
    for seed in 0..15 {
        let mix = Mix::draw(seed);
        let verdict = runner::run(&mix);
        assert_eq!(verdict, runner::run(&mix), "seed {seed}");
        assert_ne!(verdict.timeline, earlier, "seed {seed}");
        earlier = verdict.timeline;
    }
}

/// `ALTHING_SEED` replaces the first seed, and `ALTHING_SEEDS` their number.
#[test]
fn every_seed_keeps_the_rules() {
    let first = number_in("ALTHING_SEED");
    let usual_count = if first.is_some() { 1 } else { FIRST_SEEDS };
    let count = number_in("ALTHING_SEEDS").unwrap_or(usual_count);
    assert!(count > 0, "ALTHING_SEEDS must be at least 1");

    let first = first.unwrap_or(0);
    check(first..first + count);
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn further_seeds_meet_every_feature_and_fault() {
    check(FIRST_SEEDS..FIRST_SEEDS + COVERING_SEEDS);
}

/// The soak has found this run, in which a task returned after an operator had settled its call.
#[test]
fn a_doubled_send_gets_a_warning() {
    check(34_242..34_243);
}

#[cfg(feature = "soak")]
macro_rules! soak {
    ($($test:ident $seeds:expr;)*) => {$(
        #[test]
        #[ignore = "needs soak"]
        fn $test() {
            super::check($seeds);
        }
    )*};
}

/// The parts let several machines share the seeds.
#[cfg(feature = "soak")]
mod soak {
    soak! {
        part_1 0..10_000;
        part_2 10_000..20_000;
        part_3 20_000..30_000;
        part_4 30_000..40_000;
        part_5 40_000..50_000;
        part_6 50_000..60_000;
        part_7 60_000..70_000;
        part_8 70_000..80_000;
        part_9 80_000..90_000;
        part_10 90_000..100_000;
    }
}

fn number_in(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    let number = text.parse::<u32>();
    Some(number.unwrap_or_else(|error| panic!("{variable}={text}: {error}")).into())
}

fn check(seeds: Range<u64>) {
    let count = seeds.end - seeds.start;
    let mut met = BTreeMap::<Switch, u32>::new();
    let mut failed = Vec::new();
    for seed in seeds {
        let mix = Mix::draw(seed);
        let verdict = runner::run(&mix);
        if count == 1 {
            println!("{:?}\n{}", mix.switches, verdict.timeline.join("\n"));
        }

        verdict.met.iter().for_each(|switch| *met.entry(*switch).or_default() += 1);
        if let Some((rule, what)) = &verdict.broken {
            println!("seed {seed} breaks {rule:?}: {what}");
            failed.push((mix, verdict));
        }
        if failed.len() == FAILURES_MAX {
            break;
        }
    }
    if let Some((mix, verdict)) = failed.into_iter().next() {
        panic!("{}", runner::explain(&mix, verdict));
    }

    println!("seeds that have met each feature and fault: {met:?}");
    let drawn = Switch::ALL.iter().map(|(switch, ..)| *switch);
    let unmet = Vec::from_iter(drawn.filter(|switch| !met.contains_key(switch)));
    assert!(unmet.is_empty() || count < COVERING_SEEDS, "no seed has met {unmet:?}");
}
