//! Runs every planted bug and reports the seed that detected it and the CPU time used.
//!
//! `cargo xtask mutants` builds and runs it.

#![allow(clippy::disallowed_methods, reason = "the report includes CPU time")]

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use althing_sim::commitment::mutants::CATALOGUE;
use althing_sim::mutants::{Detection, Mutant, catalogue};
use rustix::time::{ClockId, clock_gettime};

fn main() -> ExitCode {
    // A failed assertion is reported as a kill, so suppress its panic message.
    std::panic::set_hook(Box::new(|_| {}));
    let mutants = catalogue();
    let mut taken: Vec<Duration> = Vec::new();
    let mut kinds = BTreeSet::new();
    for mutant in &mutants {
        let Mutant { protocol, bug, seeds_max, .. } = mutant;
        kinds.insert(bug.to_string());
        let detect =
            || mutant.detect().map(|Detection { seed, violation }| (seed, violation.to_string()));
        taken.extend(report(&format!("{protocol:?} {bug}"), *seeds_max, detect));
    }
    for mutant in &CATALOGUE {
        kinds.insert(format!("{:?}", mutant.bug));
        let detect = || {
            let outcome = mutant.detect()?;
            Some((outcome.seed, outcome.violations.first()?.to_string()))
        };
        let name = format!("{:?} {:?}", mutant.protocol, mutant.bug);
        taken.extend(report(&name, mutant.seeds_max, detect));
    }
    taken.sort_unstable();
    let seconds = |at: usize| taken.get(at).map_or(0.0, Duration::as_secs_f64);
    let median = seconds(taken.len() / 2);
    let most = seconds(taken.len().saturating_sub(1));
    println!("{} bugs; median {median:.2} s of CPU, maximum {most:.2} s", kinds.len());
    let count = mutants.len() + CATALOGUE.len();
    println!("{count} mutants, {} killed", taken.len());
    if taken.len() == count { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Searches for one mutant and prints the result. Returns the CPU time if it was detected.
fn report(
    name: &str,
    seeds_max: u64,
    detect: impl FnOnce() -> Option<(u64, String)>,
) -> Option<Duration> {
    let began = cpu_time();
    let detection = detect();
    let taken = cpu_time() - began;
    let seconds = taken.as_secs_f64();
    match detection {
        Some((seed, violation)) => {
            println!("{name:<42} killed by seed {seed:>4} in {seconds:>6.2} s: {violation}");
            Some(taken)
        }
        None => {
            println!("{name:<42} SURVIVED {seeds_max} seeds, {seconds:.2} s");
            None
        }
    }
}

/// Returns the CPU time that this process has used.
fn cpu_time() -> Duration {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(used.tv_sec.unsigned_abs(), used.tv_nsec.unsigned_abs() as u32)
}
