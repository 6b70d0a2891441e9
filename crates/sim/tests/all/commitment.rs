//! Simulates many transactions under faults with each atomic commit protocol.

use althing_core::Random;
use althing_sim::commitment::{Options, Outcome, Property, Protocol, run};

/// Number of seeds per protocol.
const SEEDS: u64 = 5_000;

fn runs(options: Options) -> impl Iterator<Item = Outcome> {
    (1..=SEEDS).map(move |seed| run(seed, &options))
}

#[test]
fn agreement_and_termination_hold_under_faults() {
    for protocol in [Protocol::TwoPhase, Protocol::QuorumThreePhase, Protocol::PaxosCommit] {
        let mut messages = 0;
        let mut faults = 0;
        let mut commits = 0;
        for outcome in runs(Options::of(protocol)) {
            assert_eq!(outcome.violations, [], "{protocol:?}, {outcome}");
            messages += outcome.messages;
            faults += outcome.faults;
            commits += u64::from(outcome.is_committed());
        }
        println!(
            "{protocol:?}: {SEEDS} runs, {messages} messages, {faults} faults, {commits} commits"
        );
        assert!((SEEDS / 10..SEEDS * 9 / 10).contains(&commits), "{commits} were committed");
    }
}

#[test]
fn unanimous_yes_votes_commit_without_faults() {
    for protocol in Protocol::ALL {
        let fault_free = Options { has_faults: false, ..Options::of(protocol) };
        for outcome in runs(fault_free).take(2_000) {
            assert_eq!(outcome.violations, [], "{protocol:?}, {outcome}");
            assert_eq!(outcome.faults, 0);
        }
    }
}

/// Skeen's protocol treats an unreachable site as crashed.
#[test]
fn three_phase_commit_without_a_quorum_disagrees_under_partitions() {
    let disagrees = |outcome: &Outcome| {
        outcome.violations.iter().any(|violation| violation.property == Property::Agreement)
    };
    let found = runs(Options::of(Protocol::ThreePhase)).find(disagrees);
    println!("{}", found.expect("some seed violates agreement"));
}

/// Avoiding this blocking is the purpose of the other protocols.
#[test]
fn only_two_phase_commit_blocks_without_its_coordinator() {
    for protocol in Protocol::ALL {
        let options =
            Options { has_faults: false, loses_coordinator: true, ..Options::of(protocol) };
        let waiting = runs(options).take(2_000).filter(|outcome| !outcome.violations.is_empty());
        let waiting = waiting.count();
        println!("{protocol:?}: {waiting} of 2000 are never decided");
        assert_eq!(waiting > 0, protocol == Protocol::TwoPhase, "{protocol:?}: {waiting}");
    }
}

#[test]
fn a_seed_is_deterministic() {
    let mut random = Random::new(1);
    for protocol in Protocol::ALL {
        let options = Options::of(protocol);
        let seed = random.next_u64();
        assert_eq!(run(seed, &options), run(seed, &options));
    }
}

/// Proves that the checks can fail.
#[cfg(feature = "planted-bugs")]
#[test]
fn every_planted_bug_is_found() {
    use althing_sim::commitment::mutants::CATALOGUE;

    let mut survivors = Vec::new();
    for mutant in CATALOGUE {
        match mutant.detect() {
            Some(outcome) => println!("{:?}: {outcome}", mutant.bug),
            None => survivors.push(mutant.bug),
        }
    }
    assert_eq!(survivors, [], "these bugs were not detected");
}
