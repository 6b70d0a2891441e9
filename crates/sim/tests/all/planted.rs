//! Checks that the simulator detects every planted bug.
#![cfg(feature = "planted-bugs")]

use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::{Mutex, PoisonError};
use std::thread;

use althing_consensus::replication::Bug;
use althing_sim::mutants::{Detection, Mutant, catalogue};
use althing_sim::stepping::{Link, Session};
use althing_sim::{Consensus, Invariant, Options, minimise, run};

/// Known seeds for bugs that take many runs to detect. If a change to the random draws invalidates
/// one, the tests fall back to a full search and print the new seed with `--nocapture`. `cargo
/// xtask mutants` always does the full search.
const KNOWN_SEEDS: [(Consensus, &str, u64); 47] = [
    (Consensus::Raft, "consensus AsksNewVotersOnly", 210),
    (Consensus::Raft, "consensus CommitsOldTerms", 7_773),
    (Consensus::Raft, "consensus ElectsByMajority", 72),
    (Consensus::Raft, "consensus ElectsByMajority", 122),
    (Consensus::Raft, "consensus ForgetsLoyalty", 416),
    (Consensus::Raft, "consensus ForgetsVote", 307),
    (Consensus::Raft, "consensus HandsOverBlindly", 140),
    (Consensus::Raft, "consensus LearnersStand", 56),
    (Consensus::Raft, "consensus LeaseDuringHandover", 1_288),
    (Consensus::Raft, "consensus LeaseFromAnswer", 366),
    (Consensus::Raft, "consensus LeaseIgnoresDrift", 642),
    (Consensus::Raft, "consensus LeavesSilently", 827),
    (Consensus::Raft, "consensus ReusesRounds", 2_356),
    (Consensus::Raft, "consensus StaysWhenRemoved", 66),
    (Consensus::Raft, "consensus WitnessVotesBlindly", 73),
    (Consensus::Raft, "log AcceptsAnySnapshot", 2_370),
    (Consensus::Raft, "log CutsDamage", 67),
    (Consensus::Raft, "log IgnoresFailedSync", 575),
    (Consensus::Raft, "log SkipsReceivedNameSync", 81),
    (Consensus::Raft, "server ForgetsLoyalty", 587),
    (Consensus::Raft, "server RenewsUnconfirmed", 134),
    (Consensus::Raft, "server TellsUndurable", 295),
    (Consensus::Raft, "server TimesEarly", 74),
    (Consensus::Paxos, "consensus DropsBehindSnapshot", 1_641),
    (Consensus::Paxos, "consensus ElectsByMajority", 72),
    (Consensus::Paxos, "consensus ElectsByMajority", 321),
    (Consensus::Paxos, "consensus FillsWithheld", 191),
    (Consensus::Paxos, "consensus ForgetsAcceptances", 117),
    (Consensus::Paxos, "consensus ForgetsLoyalty", 416),
    (Consensus::Paxos, "consensus IgnoresLearnedMembers", 153),
    (Consensus::Paxos, "consensus IgnoresLearnedMembers", 572),
    (Consensus::Paxos, "consensus KeepsOldBallots", 690),
    (Consensus::Paxos, "consensus LeadsWithholding", 191),
    (Consensus::Paxos, "consensus LeaseDuringHandover", 1_288),
    (Consensus::Paxos, "consensus LeaseFromAnswer", 366),
    (Consensus::Paxos, "consensus LeaseIgnoresDrift", 642),
    (Consensus::Paxos, "consensus LeavesSilently", 414),
    (Consensus::Paxos, "consensus LowestBallotWins", 117),
    (Consensus::Paxos, "consensus ReusesRounds", 2_234),
    (Consensus::Paxos, "log AcceptsAnySnapshot", 186),
    (Consensus::Paxos, "log CutsDamage", 51),
    (Consensus::Paxos, "log IgnoresFailedSync", 106),
    (Consensus::Paxos, "log SkipsSettling", 71),
    (Consensus::Paxos, "log TakesTorn", 69),
    (Consensus::Paxos, "server ForgetsLoyalty", 587),
    (Consensus::Paxos, "server RenewsUnconfirmed", 391),
    (Consensus::Paxos, "server TellsUndurable", 53),
];

/// Returns the first seed in [`KNOWN_SEEDS`] that still detects the mutant.
fn try_known_seeds(
    mutant: &Mutant,
    shows: fn(&Mutant, u64) -> Option<Detection>,
) -> Option<Detection> {
    let name = mutant.bug.to_string();
    let is_its = |late: &&(Consensus, &str, u64)| (late.0, late.1) == (mutant.protocol, &*name);
    KNOWN_SEEDS.iter().filter(is_its).find_map(|&(.., seed)| shows(mutant, seed))
}

/// Searches for all mutants in parallel, and fails if any is not detected.
fn detect_all(mutants: Vec<Mutant>, detect: fn(&Mutant) -> Option<Detection>) {
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let waiting = Mutex::new(VecDeque::from(mutants));
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let survivors = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(mutant) = next() {
                    let Mutant { protocol, bug, .. } = mutant;
                    match detect(&mutant) {
                        Some(Detection { seed, violation }) => {
                            println!("{protocol:?}, {bug}: seed {seed}: {violation}");
                        }
                        None => {
                            let mut survivors =
                                survivors.lock().unwrap_or_else(PoisonError::into_inner);
                            survivors.push(mutant);
                        }
                    }
                }
            });
        }
    });
    let survivors = survivors.into_inner().unwrap_or_else(PoisonError::into_inner);
    assert_eq!(survivors, [], "these bugs were not detected");
}

#[test]
fn every_mutant_is_found_and_the_report_names_what_it_breaks() {
    detect_all(catalogue(), |mutant| {
        try_known_seeds(mutant, Mutant::detect_with_seed).or_else(|| mutant.detect())
    });
}

#[test]
fn mutants_also_have_a_visible_effect_without_strict_checks() {
    let with_effect = catalogue().into_iter().filter(|mutant| mutant.effect.is_some());
    detect_all(with_effect.collect(), |mutant| {
        try_known_seeds(mutant, Mutant::detect_effect_with_seed).or_else(|| mutant.detect_effect())
    });
}

#[test]
fn minimising_a_failing_run_removes_most_faults() {
    let bug = Some(Bug::CommitsOldTerms.into());
    let options = Options { bug, ..Options::default() };
    let mutant = catalogue().into_iter().find(|mutant| mutant.bug == Bug::CommitsOldTerms.into());
    let seed = mutant.and_then(|mutant| mutant.detect()).expect("the bug is detected").seed;
    let whole = run(seed, &options);
    let least = minimise(seed, &options, 600).expect("the seed fails");
    let invariant = |outcome: &althing_sim::Outcome| outcome.violations[0].invariant;
    assert_eq!(invariant(&least), invariant(&whole));
    let few = least.injected_faults.len() as u64;
    let all = whole.injected_faults.len() as u64;
    println!("{few} of {all} faults reproduce it:\n{least}");
    assert!(few * 2 < all, "{few} of {all}");

    let link = Link::to_minimised(&least, &options).to_string();
    let end = Session::open(link.parse().expect("it is valid")).expect("it opens").view();
    let violation = end.checks.into_iter().find_map(|check| check.violation);
    assert_eq!(violation.as_ref(), Some(&least.violations[0].detail), "{link}");
    assert_eq!(end.trace_hash, least.trace_hash);
}

#[test]
fn the_same_seeds_are_clean_without_the_bugs() {
    for consensus in [Consensus::Raft, Consensus::Paxos] {
        for seed in 1..=50 {
            let outcome = run(seed, &Options { consensus, ..Options::default() });
            assert!(outcome.is_clean(), "{outcome}");
        }
    }
}

#[test]
fn a_report_includes_the_preceding_events() {
    let options = Options { bug: Some(Bug::AcknowledgesEarly.into()), ..Options::default() };
    let durability = |seed: &u64| {
        let violations = run(*seed, &options).violations;
        violations.first().is_some_and(|first| first.invariant == Invariant::Durability)
    };
    let outcome = run((1..20).find(durability).expect("the bug is detected"), &options);
    assert!(outcome.timeline.len() <= options.timeline_lines);
    let text = outcome.to_string();
    for expected in ["Durability is violated", "AppendReply accepted", "is durable", "← n"] {
        assert!(text.contains(expected), "no {expected:?} in:\n{text}");
    }
}
