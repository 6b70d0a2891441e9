//! Runs many seeds on all cores, and checks determinism and past regressions.

#![cfg_attr(
    not(feature = "servers"),
    allow(dead_code, unused_imports, reason = "some helpers serve only the long tests")
)]

use std::collections::VecDeque;
use std::num::NonZero;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use althing_consensus::RecoveredState;
use althing_consensus::raft::Raft;
use althing_consensus::replication::{self, Machine};
use althing_core::{Index, NodeId, Random, Time};
use althing_sim::{
    Consensus, Fault, FaultSet, Invariant, LeaderGuarantee, Options, PaxosProtocol, Protocol,
    RaftProtocol, Schedule, Settings, Summary, TraceLevel, run, run_bytes, run_with,
};

/// Returns the seeds to run. A soak runs fifty times as many.
fn seeds() -> Range<u64> {
    let is_soak = std::env::var_os("ALTHING_SOAK").is_some();
    1..if is_soak { 100_001 } else { 2_001 }
}

/// Seeds that reproduced past bugs, each with a description. If a change to the random draws
/// invalidates them, reintroduce the bug and search for new seeds.
const REGRESSIONS: [(Consensus, u64, &str); 10] = [
    (Consensus::Raft, 2, "a forwarded proposal that the network duplicated was appended twice"),
    (Consensus::Raft, 9, "a deposed leader refused a duplicate of a proposal that it had accepted"),
    (
        Consensus::Raft,
        853,
        "the only node with its own removal entry did not campaign, and no other could win",
    ),
    (Consensus::Raft, 30_804, "the same deadlock, after a restart reset the node's commit index"),
    (
        Consensus::Raft,
        51,
        "a snapshot was durable before its term's promise, and the node could not start",
    ),
    (Consensus::Paxos, 644, "a candidate that learned of its removal led and committed"),
    (Consensus::Paxos, 1_593, "a candidate whose own addition was reverted became leader"),
    (Consensus::Paxos, 9_435, "a candidate that was still learning timed out and restarted"),
    (Consensus::Paxos, 10_024, "candidates that were far behind outbid each other forever"),
    (Consensus::Paxos, 6_721, "a long log of obsolete entries kept others from leading"),
];

/// Like [`REGRESSIONS`], but for runs with degradations, leases, write quorums and witnesses.
const LATER_REGRESSIONS: [(Consensus, u64, &str); 4] = [
    (
        Consensus::Paxos,
        9_215,
        "a member outside any quorum sent all of its long log, and the others did not wait",
    ),
    (Consensus::Raft, 52_054, "a witness responded before it knew that it was one"),
    (Consensus::Paxos, 42_395, "the same bug under Multi-Paxos"),
    (
        Consensus::Paxos,
        48_644,
        "full entries from before a node became the witness were reported as a violation",
    ),
];

/// The fault classes that have separate random streams from the outages.
const SEPARATELY_DRAWN_FAULTS: [Fault; 10] = [
    Fault::ClockJump,
    Fault::SlowNode,
    Fault::BitRot,
    Fault::MisdirectedWrite,
    Fault::StaleBlock,
    Fault::LostFile,
    Fault::LostDisk,
    Fault::Overload,
    Fault::OldCopy,
    Fault::MixedVersions,
];

/// The expected trace hashes of some seeds, identical on every machine. Any change in simulated
/// behaviour changes them. Replace them with the values that the failing test prints.
const TRACES: [(Consensus, u64, u64); 6] = [
    (Consensus::Raft, 1, 0x689d_b92d_b2d2_d219),
    (Consensus::Raft, 2, 0x8647_3df0_3a6b_9a2e),
    (Consensus::Raft, 3, 0x8c82_d1ef_0122_d993),
    (Consensus::Paxos, 1, 0xbb62_eb14_0e86_d54b),
    (Consensus::Paxos, 2, 0xe434_f327_6034_e188),
    (Consensus::Paxos, 3, 0x0279_ba6b_4efa_167e),
];

fn run_many(seeds: Range<u64>, options: &Options) -> Summary {
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let batches: VecDeque<Range<u64>> =
        seeds.clone().step_by(50).map(|from| from..(from + 50).min(seeds.end)).collect();
    let batches = Mutex::new(batches);
    let next = || batches.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let summary = Mutex::new(Summary::default());
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(batch) = next() {
                    for seed in batch {
                        let outcome = run(seed, options);
                        summary.lock().unwrap_or_else(PoisonError::into_inner).add(&outcome);
                    }
                }
            });
        }
    });
    summary.into_inner().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn a_hundred_seeds_break_no_invariant() {
    // These follow the seeds of a soak.
    run_clean(100_001..100_051, Consensus::Raft);
    run_clean(100_051..100_101, Consensus::Paxos);
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn no_seed_breaks_an_invariant_on_raft() {
    run_clean(seeds(), Consensus::Raft);
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn no_seed_breaks_an_invariant_on_multi_paxos() {
    run_clean(seeds(), Consensus::Paxos);
}

#[test]
#[cfg(feature = "soak")]
#[ignore = "needs soak"]
fn ten_thousand_seeds_meet_every_fault_and_branch() {
    for consensus in [Consensus::Raft, Consensus::Paxos] {
        let summary = run_clean(1..10_001, consensus);
        let missing: Vec<_> = summary.coverage.missing().collect();
        assert!(missing.is_empty(), "never covered on {consensus:?}: {missing:?}");
    }
}

/// Runs the seeds with all faults, and panics with a trace if one breaks an invariant.
fn run_clean(seeds: Range<u64>, consensus: Consensus) -> Summary {
    let options = Options { consensus, trace_level: TraceLevel::Never, ..Options::default() };
    let summary = run_many(seeds, &options);
    println!(
        "{} seeds, {:.0} s of simulated time, {} messages, {} requests, {} elections, {} commits, \
         {} faults, {} snapshots installed",
        summary.seeds,
        summary.simulated.as_secs_f64(),
        summary.messages,
        summary.requests,
        summary.elections,
        summary.commits,
        summary.coverage.faults(),
        summary.snapshots_installed
    );
    for (mark, count) in summary.coverage.iter() {
        println!("{count:>10} {mark}");
    }
    if let Some((seed, _)) = summary.failed.first() {
        for (seed, violation) in &summary.failed {
            println!("seed {seed}: {violation}");
        }
        let failed = summary.failed.len();
        let traced = Options { trace_level: TraceLevel::OfViolations, ..options };
        panic!("{failed} seeds failed; the first:\n{}", run(*seed, &traced));
    }
    assert!(summary.undecided * 1_000 < summary.seeds, "{} undecided", summary.undecided);
    summary
}

#[test]
fn a_seed_is_deterministic() {
    for seed in [1, 2, 3, 1_234_567_890_123, u64::MAX] {
        for nodes in [3, 5] {
            for consensus in [Consensus::Raft, Consensus::Paxos] {
                let options = Options { consensus, nodes: Some(nodes), ..Options::default() };
                let first = run(seed, &options);
                let second = run(seed, &options);
                assert_eq!(first, second, "seed {seed}");
                let traced = run(seed, &Options { trace_level: TraceLevel::Always, ..options });
                assert_eq!(first.trace_hash, traced.trace_hash, "tracing does not change a run");
                assert!(!traced.timeline.is_empty());
            }
        }
    }
}

#[test]
fn trace_hashes_are_the_same_on_every_machine() {
    let traces = TRACES.map(|(consensus, seed, _)| {
        let outcome = run(seed, &Options { consensus, ..Options::default() });
        (consensus, seed, outcome.trace_hash)
    });
    assert_eq!(traces, TRACES, "{traces:#x?}");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn disabled_faults_are_not_injected() {
    let fault_free = Options { faults: FaultSet::NONE, ..Options::default() };
    let summary = run_many(1..200, &fault_free);
    assert_eq!(summary.failed, []);
    assert_eq!(summary.coverage.faults(), 0, "{:?}", summary.coverage);
    assert!(summary.commits > 0);
    let mut happened = FaultSet::NONE;
    for fault in Fault::ALL {
        let faults = FaultSet::ALL.without(fault);
        for seed in 1..40 {
            let outcome = run(
                seed,
                &Options { faults, trace_level: TraceLevel::FaultsOnly, ..Options::default() },
            );
            assert!(outcome.is_clean(), "without {fault}: {outcome}");
            for injected in outcome.injected_faults {
                assert_ne!(injected.fault, fault, "a disabled fault was injected");
                happened = happened.with(injected.fault);
            }
        }
    }
    // These two apply to a whole run and are not injected individually.
    let whole = [Fault::TornWrite, Fault::ClockDrift].into_iter();
    assert_eq!(whole.fold(happened, FaultSet::with), FaultSet::ALL);
}

#[test]
fn any_bytes_are_a_deterministic_schedule() {
    let mut random = Random::new(5);
    for length in [0, 1, 7, 100, 3_000] {
        let bytes: Vec<u8> = (0..length).map(|_| random.next_u64() as u8).collect();
        let schedule = Some(Schedule::from_bytes(&bytes));
        let options = Options { trace_level: TraceLevel::FaultsOnly, ..Options::default() };
        let outcome = run_bytes(&[&11_u64.to_le_bytes()[..], &bytes].concat(), &options);
        assert!(outcome.is_clean(), "{outcome}");
        assert_eq!(outcome, run(11, &Options { schedule, ..options }));
        let happened = |number: u64| bytes[(number / 8) as usize] >> (number % 8) & 1 == 1;
        assert!(outcome.injected_faults.iter().all(|injected| happened(injected.number)));
        assert_eq!(outcome.injected_faults.is_empty(), length == 0);
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn a_steady_load_has_the_requested_rate() {
    let cases = [(1..201, Duration::from_secs(2)), (1..21, Duration::from_secs(120))];
    for (seeds, storm) in cases {
        // The rate is exact without faults. A permanently lost cluster lowers it.
        for (faults, possible) in [(FaultSet::NONE, 9.9..10.1), (FaultSet::ALL, 9.3..10.2)] {
            let operations = NonZero::new(10);
            let options = Options { operations, storm, faults, ..Options::default() };
            let summary = run_many(seeds.clone(), &options);
            assert_eq!(summary.failed, []);
            let rate = summary.requests as f64 / summary.simulated.as_secs_f64();
            assert!(possible.contains(&rate), "{rate} a second under {faults} for {storm:?}");
        }
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn snapshots_take_turns_and_none_waits_forever() {
    for consensus in [Consensus::Raft, Consensus::Paxos] {
        let operations = NonZero::new(16);
        let storm = Duration::from_secs(45);
        let options = Options { consensus, operations, storm, ..Options::default() };
        let calm = Options { faults: FaultSet::NONE, ..options.clone() };
        let last = seeds().end / 250;
        assert_eq!(run_many(1..last, &calm).failed, []);
        assert_eq!(run_many(1..3 * last, &options).failed, []);
        let traced = Options { trace_level: TraceLevel::Always, timeline_lines: 1 << 20, ..calm };
        assert!(run(1, &traced).timeline.iter().any(|line| line.contains("in its turn")));
    }
}

#[test]
fn different_seeds_give_different_runs() {
    let options = Options::default();
    let hashes: std::collections::BTreeSet<u64> =
        (1..50).map(|seed| run(seed, &options).trace_hash).collect();
    assert_eq!(hashes.len(), 49);
}

#[test]
fn regression_seeds_pass() {
    for (consensus, seed, what) in REGRESSIONS {
        // These seeds were found before degradations, leases, write quorums and witnesses existed.
        let faults = SEPARATELY_DRAWN_FAULTS.into_iter().fold(FaultSet::ALL, FaultSet::without);
        let options = Options {
            consensus,
            faults,
            leases: false,
            quorums: false,
            witnesses: false,
            ..Options::default()
        };
        let outcome = run(seed, &options);
        assert!(outcome.is_clean(), "{what}:\n{outcome}");
    }
}

#[test]
fn later_regression_seeds_pass() {
    for (consensus, seed, what) in LATER_REGRESSIONS {
        let faults = FaultSet::ALL.without(Fault::OldCopy).without(Fault::MixedVersions);
        let outcome = run(seed, &Options { consensus, faults, ..Options::default() });
        assert!(outcome.is_clean(), "{what}:\n{outcome}");
    }
}

/// Starts each replica from its commit mark, which is too high by `excess`.
struct Marked<P> {
    protocol: P,
    excess: u64,
}

impl<R: replication::Protocol, P: Protocol<Replica = Machine<R>>> Protocol for Marked<P> {
    type Replica = Machine<R>;

    fn guarantee(&self) -> LeaderGuarantee {
        self.protocol.guarantee()
    }

    fn start(
        &self,
        node: NodeId,
        restart: RecoveredState,
        uses_lease_reads: bool,
        seed: u64,
        now: Time,
    ) -> Machine<R> {
        self.protocol.start(node, restart, uses_lease_reads, seed, now)
    }

    fn resume(&self, replica: Machine<R>, committed: Index) -> Machine<R> {
        replica.committed_through(Index(committed.0 + self.excess))
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn a_replay_up_to_the_commit_mark_is_safe_and_one_beyond_it_is_not() {
    for consensus in [Consensus::Raft, Consensus::Paxos] {
        let options = Options { consensus, ..Options::default() };
        let run = |seed, excess| match consensus {
            Consensus::Raft => run_with(seed, &options, |settings, options| Marked {
                protocol: RaftProtocol::new(settings, options),
                excess,
            }),
            Consensus::Paxos => run_with(seed, &options, |settings, options| Marked {
                protocol: PaxosProtocol::new(settings, options),
                excess,
            }),
        };
        for outcome in seeds().step_by(10).map(|seed| run(seed, 0)) {
            assert!(outcome.is_clean(), "{outcome}");
        }
        assert!(seeds().any(|seed| !run(seed, 1).is_clean()));
    }
}

/// A Raft that either has an election timeout longer than the run or panics at startup.
struct BrokenRaft {
    raft: RaftProtocol,
    panics: bool,
}

impl Protocol for BrokenRaft {
    type Replica = Raft;

    fn guarantee(&self) -> LeaderGuarantee {
        LeaderGuarantee::PerTerm
    }

    fn start(
        &self,
        node: NodeId,
        restart: RecoveredState,
        uses_lease_reads: bool,
        seed: u64,
        now: Time,
    ) -> Raft {
        assert!(!self.panics, "this protocol does not start");
        self.raft.start(node, restart, uses_lease_reads, seed, now)
    }
}

fn first_violation(panics: bool) -> Option<Invariant> {
    let options = Options { trace_level: TraceLevel::Never, ..Options::default() };
    let outcome = run_with(1, &options, |settings, options| {
        let settings =
            Settings { election_timeout: Duration::from_secs(3_600), ..settings.clone() };
        BrokenRaft { raft: RaftProtocol::new(&settings, options), panics }
    });
    outcome.violations.first().map(|violation| violation.invariant)
}

#[test]
fn a_cluster_that_never_recovers_is_reported() {
    assert_eq!(first_violation(false), Some(Invariant::Liveness));
}

#[test]
fn a_panic_is_reported_as_a_violation() {
    assert_eq!(first_violation(true), Some(Invariant::Assertion));
}

/// Stands for the tests that only a build with that feature has.
#[test]
#[cfg(all(feature = "soak", not(feature = "planted-bugs")))]
#[ignore = "needs planted-bugs, soak"]
fn planted_bugs_are_found() {
    panic!("the test needs `--features althing-sim/planted-bugs`");
}
