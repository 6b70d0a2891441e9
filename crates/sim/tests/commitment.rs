//! Simulates many transactions under faults with each atomic commit protocol.

use althing_core::Random;
use althing_sim::commitment::{Axiom, Options, Outcome, Protocol, run};

/// Number of seeds per protocol.
const SEEDS: u64 = 5_000;

fn lives(options: Options) -> impl Iterator<Item = Outcome> {
    (1..=SEEDS).map(move |seed| run(seed, &options))
}

#[test]
fn no_fault_divides_those_who_decide_or_keeps_them_waiting() {
    for protocol in [Protocol::TwoPhase, Protocol::QuorumThreePhase, Protocol::PaxosCommit] {
        let (mut messages, mut faults, mut commits) = (0, 0, 0);
        for outcome in lives(Options::of(protocol)) {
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
fn without_faults_it_is_commit_if_everybody_said_yes() {
    for protocol in Protocol::ALL {
        let calm = Options { has_faults: false, ..Options::of(protocol) };
        for outcome in lives(calm).take(2_000) {
            assert_eq!(outcome.violations, [], "{protocol:?}, {outcome}");
            assert_eq!(outcome.faults, 0);
        }
    }
}

/// Skeen's protocol treats an unreachable site as crashed.
#[test]
fn three_phases_without_a_quorum_are_divided_where_the_network_is() {
    let divided = |outcome: &Outcome| {
        outcome.violations.iter().any(|violation| violation.axiom == Axiom::Agreement)
    };
    let found = lives(Options::of(Protocol::ThreePhase)).find(divided);
    println!("{}", found.expect("some seed violates agreement"));
}

/// Avoiding this blocking is the purpose of the other protocols.
#[test]
fn who_loses_its_coordinator_for_good_waits_only_under_two_phase_commit() {
    for protocol in Protocol::ALL {
        let options =
            Options { has_faults: false, loses_coordinator: true, ..Options::of(protocol) };
        let waiting = lives(options).take(2_000).filter(|outcome| !outcome.violations.is_empty());
        let waiting = waiting.count();
        println!("{protocol:?}: {waiting} of 2000 are never decided");
        assert_eq!(waiting > 0, protocol == Protocol::TwoPhase, "{protocol:?}: {waiting}");
    }
}

#[test]
fn a_seed_has_one_course() {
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
        match mutant.hunt() {
            Some(outcome) => println!("{:?}: {outcome}", mutant.bug),
            None => survivors.push(mutant.bug),
        }
    }
    assert_eq!(survivors, [], "these bugs were not detected");
}
