//! The catalogue of planted bugs, with the invariants that must detect each one.
//!
//! This is mutation testing for the checkers. Each safety rule of the server code has a planted bug
//! that breaks it, and the simulator must report a violation within a fixed number of seeds.

use std::num::NonZero;
use std::time::Duration;

use althing_consensus::replication::Bug as C;
use althing_keyspace::planted::Bug as K;
use althing_storage::planted::Bug as S;

use crate::Invariant::{
    Assertion, Durability, ElectionSafety, EqualState, LeaderCompleteness, Lease, Linearizability,
    Liveness, LogMatching, Membership, Monotonic, ProposalOutcome, Quorum, ReadLease, Recovery,
    StateMachineSafety, Watch,
};
use crate::{
    Bug, Consensus, Fault, FaultSet, Invariant, Options, ServerBug, TraceLevel, Violation, run,
};

const MINUTE: Duration = Duration::from_secs(60);

/// A planted bug under one consensus protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// The protocol to simulate.
    pub protocol: Consensus,
    /// The bug to plant.
    pub bug: Bug,
    /// The invariants whose violation counts as detecting the bug.
    pub violates: &'static [Invariant],
    /// Maximum number of seeds until strict checks must detect the bug.
    pub seeds_max: u64,
    /// Whether detection needs one-minute runs under a steady load instead of the default short
    /// runs.
    pub needs_steady_load: bool,
    /// The invariant that the bug must also violate without strict checks, and the seed budget for
    /// that.
    pub effect: Option<(Invariant, u64)>,
}

/// The run that detected (killed) a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detection {
    /// The seed of the run.
    pub seed: u64,
    /// The reported violation.
    pub violation: Violation,
}

impl Mutant {
    /// Runs seeds with strict checks until one detects the bug or the budget is used up.
    pub fn detect(&self) -> Option<Detection> {
        (1..=self.seeds_max).find_map(|seed| self.detect_with_seed(seed))
    }

    /// Runs one seed with strict checks. Returns the violation if it is an expected one.
    pub fn detect_with_seed(&self, seed: u64) -> Option<Detection> {
        self.run_seed(seed, true, self.violates)
    }

    /// Runs seeds without strict checks until the bug has a visible effect. Also returns `None` if
    /// the catalogue lists no such effect.
    pub fn detect_effect(&self) -> Option<Detection> {
        let (_, seeds_max) = self.effect?;
        (1..=seeds_max).find_map(|seed| self.detect_effect_with_seed(seed))
    }

    /// Runs one seed without strict checks. Returns the violation if it is the expected one.
    pub fn detect_effect_with_seed(&self, seed: u64) -> Option<Detection> {
        let (invariant, _) = self.effect?;
        self.run_seed(seed, false, &[invariant])
    }

    fn run_seed(&self, seed: u64, is_strict: bool, wanted: &[Invariant]) -> Option<Detection> {
        let options = Options {
            consensus: self.protocol,
            bug: Some(self.bug),
            is_strict,
            trace_level: TraceLevel::Never,
            faults: self.faults(),
            storm: if self.needs_steady_load { MINUTE } else { Options::default().storm },
            operations: NonZero::new(if self.needs_steady_load { 10 } else { 0 }),
            ..Options::default()
        };
        let violation = run(seed, &options).violations.into_iter().next()?;
        wanted.contains(&violation.invariant).then_some(Detection { seed, violation })
    }

    fn faults(&self) -> FaultSet {
        match self.bug {
            // The first renewal after an election goes through the log. The bug therefore needs an
            // isolated leader that has led for a while, which is rare when nodes also crash.
            Bug::Server(ServerBug::RenewsUnconfirmed) => {
                FaultSet::NONE.with(Fault::Partition).with(Fault::OneWay)
            }
            _ => FaultSet::ALL,
        }
    }
}

/// Returns all mutants, those for Raft first.
pub fn catalogue() -> Vec<Mutant> {
    let under = |protocol, rows: &[Mutant]| -> Vec<Mutant> {
        rows.iter().map(|mutant| Mutant { protocol, ..*mutant }).collect()
    };
    let both = [&REPLICATION[..], &STORAGE, &KEYSPACE, &SERVER].concat();
    [
        under(Consensus::Raft, &RAFT),
        under(Consensus::Raft, &both),
        under(Consensus::Paxos, &PAXOS),
        under(Consensus::Paxos, &both),
    ]
    .concat()
}

/// Consensus bugs that are tested under Raft.
const RAFT: [Mutant; 21] = [
    consensus_mutant(C::ForgetsVote, &[Durability, ElectionSafety], 5)
        .with_visible_effect(ElectionSafety, 3_000),
    consensus_mutant(C::CommitsOldTerms, &[LeaderCompleteness], 300)
        .with_visible_effect(LeaderCompleteness, 8_000),
    consensus_mutant(C::ReadsUnconfirmed, &[Linearizability], 100)
        .with_visible_effect(Linearizability, 100),
    consensus_mutant(C::AcknowledgesEarly, &[Durability, Quorum], 10)
        .with_visible_effect(Durability, 10),
    consensus_mutant(
        C::KeepsConflicts,
        &[LogMatching, StateMachineSafety, ProposalOutcome, Durability],
        50,
    )
    .with_visible_effect(LogMatching, 100),
    consensus_mutant(C::SkipsJoint, &[Membership], 20).with_visible_effect(Membership, 20),
    consensus_mutant(C::LeavesJointEarly, &[Membership], 10).with_visible_effect(Membership, 10),
    consensus_mutant(C::ChangesEarly, &[Membership], 50).with_visible_effect(Membership, 50),
    consensus_mutant(C::AsksNewVotersOnly, &[Quorum, Durability, LeaderCompleteness], 20)
        .with_visible_effect(Durability, 300),
    consensus_mutant(C::CountsLearners, &[Quorum, Durability], 100)
        .with_visible_effect(Durability, 100),
    consensus_mutant(C::CountsItself, &[Quorum, Durability], 100)
        .with_visible_effect(Durability, 100),
    consensus_mutant(C::KeepsConfiguration, &[Membership], 100)
        .with_visible_effect(Membership, 100),
    consensus_mutant(C::ForgetsConfiguration, &[Membership], 10)
        .with_visible_effect(Membership, 10),
    consensus_mutant(C::InstallsOldConfiguration, &[Membership], 100)
        .with_visible_effect(Membership, 100),
    consensus_mutant(C::StaysWhenRemoved, &[Membership], 100).with_visible_effect(Membership, 100),
    consensus_mutant(C::LeavesSilently, &[Liveness], 8_000).with_visible_effect(Liveness, 8_000),
    consensus_mutant(C::LearnersStand, &[Membership], 200).with_visible_effect(Membership, 200),
    consensus_mutant(C::HandsOverBlindly, &[LeaderCompleteness], 1_000)
        .with_visible_effect(LeaderCompleteness, 1_000),
    consensus_mutant(C::VotesBlindly, &[LeaderCompleteness, Durability], 50),
    consensus_mutant(C::VotesTwice, &[Quorum, ElectionSafety], 20),
    consensus_mutant(C::WitnessVotesBlindly, &[LeaderCompleteness, Durability], 500),
];

/// Consensus bugs that are tested under Multi-Paxos.
const PAXOS: [Mutant; 27] = [
    consensus_mutant(C::ForgetsPromise, &[Durability], 5).with_visible_effect(Recovery, 5),
    consensus_mutant(C::ReusesBallot, &[Durability], 5).with_visible_effect(Recovery, 10),
    consensus_mutant(C::TellsNothing, &[LeaderCompleteness], 100)
        .with_visible_effect(LeaderCompleteness, 100),
    consensus_mutant(C::LowestBallotWins, &[LeaderCompleteness, Durability], 300)
        .with_visible_effect(LeaderCompleteness, 3_000),
    consensus_mutant(C::KeepsOldBallots, &[Durability], 5).with_visible_effect(Durability, 3_000),
    consensus_mutant(C::ForgetsAcceptances, &[Durability], 3_000)
        .with_visible_effect(Durability, 3_000),
    consensus_mutant(C::IgnoresLearnedMembers, &[Quorum, LeaderCompleteness], 300)
        .with_visible_effect(LeaderCompleteness, 3_000),
    consensus_mutant(C::NeedsOnePromise, &[Quorum, LeaderCompleteness], 5)
        .with_visible_effect(LeaderCompleteness, 30),
    consensus_mutant(C::DropsBehindSnapshot, &[Durability, Liveness], 2_000)
        .with_visible_effect(Liveness, 2_000),
    consensus_mutant(C::ReadsUnconfirmed, &[Linearizability], 50)
        .with_visible_effect(Linearizability, 50),
    consensus_mutant(C::AcknowledgesEarly, &[Durability, Quorum], 10)
        .with_visible_effect(Durability, 10),
    consensus_mutant(
        C::KeepsConflicts,
        &[LogMatching, StateMachineSafety, ProposalOutcome, Durability],
        50,
    )
    .with_visible_effect(StateMachineSafety, 50),
    consensus_mutant(C::SkipsJoint, &[Membership], 20).with_visible_effect(Membership, 20),
    consensus_mutant(C::LeavesJointEarly, &[Membership], 10).with_visible_effect(Membership, 10),
    consensus_mutant(C::ChangesEarly, &[Membership], 50).with_visible_effect(Membership, 50),
    consensus_mutant(C::AsksNewVotersOnly, &[Durability, StateMachineSafety], 100)
        .with_visible_effect(Durability, 1_000),
    consensus_mutant(C::CountsLearners, &[Durability], 50).with_visible_effect(Durability, 50),
    consensus_mutant(C::CountsItself, &[Durability], 100).with_visible_effect(Durability, 100),
    consensus_mutant(C::KeepsConfiguration, &[Membership], 100)
        .with_visible_effect(Membership, 100),
    consensus_mutant(C::ForgetsConfiguration, &[Membership], 10)
        .with_visible_effect(Membership, 10),
    consensus_mutant(C::InstallsOldConfiguration, &[Membership], 50)
        .with_visible_effect(Membership, 50),
    consensus_mutant(C::StaysWhenRemoved, &[Membership], 100).with_visible_effect(Membership, 100),
    consensus_mutant(C::LeavesSilently, &[Liveness], 3_000).with_visible_effect(Liveness, 3_000),
    consensus_mutant(C::LearnersStand, &[Membership], 100).with_visible_effect(Membership, 100),
    consensus_mutant(C::AnswersUnpromised, &[Durability], 20),
    consensus_mutant(C::FillsWithheld, &[LogMatching], 5_000),
    consensus_mutant(C::LeadsWithholding, &[Assertion], 5_000),
];

/// Bugs in the shared replication code, tested under both protocols.
const REPLICATION: [Mutant; 17] = [
    consensus_mutant(C::LosesReads, &[Liveness], 10).with_visible_effect(Liveness, 10),
    consensus_mutant(
        C::CommitsUnmatched,
        &[ProposalOutcome, StateMachineSafety, Durability, LeaderCompleteness],
        20,
    ),
    consensus_mutant(C::MiscountsQuorum, &[Durability], 5),
    consensus_mutant(C::CountsUnwritten, &[Durability], 10),
    consensus_mutant(C::ReadsTooEarly, &[Linearizability], 50),
    consensus_mutant(C::ReusesRounds, &[Linearizability], 8_000),
    consensus_mutant(C::TruncatesAlways, &[Assertion], 20),
    consensus_mutant(C::ObeysOldEpochs, &[Assertion, Quorum, Monotonic], 20),
    consensus_mutant(C::TakesRepeats, &[ProposalOutcome], 20),
    consensus_mutant(C::ElectsByMajority, &[Quorum, LeaderCompleteness, Durability], 1_000)
        .with_visible_effect(LeaderCompleteness, 5_000),
    consensus_mutant(C::LeaseFromAnswer, &[ReadLease, Linearizability], 1_500),
    consensus_mutant(C::LeaseIgnoresDrift, &[ReadLease, Linearizability], 3_000),
    consensus_mutant(C::LeaseDuringHandover, &[ReadLease, Linearizability], 4_000),
    consensus_mutant(C::ForgetsLoyalty, &[ReadLease, Linearizability], 3_000),
    consensus_mutant(C::WitnessStands, &[Assertion, Membership], 100),
    consensus_mutant(C::TellsWitnessAll, &[Durability], 100),
    consensus_mutant(C::CountsWitnessBlindly, &[Durability], 100),
];

/// Bugs in the log and the snapshot store, tested under both protocols.
const STORAGE: [Mutant; 13] = [
    storage_mutant(S::SkipsSync, &[Recovery], 10),
    storage_mutant(S::IgnoresFailedSync, &[Recovery], 8_000),
    storage_mutant(S::CutsDamage, &[Recovery], 200),
    storage_mutant(S::TakesTorn, &[Recovery], 100),
    storage_mutant(S::SkipsSettling, &[Recovery], 300),
    storage_mutant(S::ForgetsPromise, &[Recovery], 10),
    storage_mutant(S::PurgesTooMuch, &[Recovery], 50),
    storage_mutant(S::KeepsOverwritten, &[Recovery, Assertion], 20),
    storage_mutant(S::SkipsSnapshotSync, &[Recovery], 50),
    storage_mutant(S::SkipsNameSync, &[Recovery], 50),
    storage_mutant(S::SkipsReceivedNameSync, &[Recovery], 100),
    storage_mutant(S::SkipsReconciling, &[Assertion, Recovery], 500),
    storage_mutant(S::AcceptsAnySnapshot, &[Recovery], 3_000),
];

/// Bugs in the state machine, tested under both protocols.
const KEYSPACE: [Mutant; 11] = [
    keyspace_mutant(K::FreezesRevision, &[Assertion, Linearizability, Watch], 20),
    keyspace_mutant(K::DeletesNothing, &[Linearizability, Watch], 10),
    keyspace_mutant(K::ComparesNothing, &[Linearizability], 10),
    keyspace_mutant(K::MissesAbsence, &[Linearizability], 10),
    keyspace_mutant(K::SweepsTheLiving, &[Linearizability, Assertion, Watch], 50),
    keyspace_mutant(K::WatchesSkip, &[Watch], 10),
    keyspace_mutant(K::WatchesMissCompaction, &[Watch], 300),
    keyspace_mutant(K::ExpiresEarly, &[Lease], 1_000),
    keyspace_mutant(K::SkipsNotes, &[Lease], 300).under_steady_load(),
    keyspace_mutant(K::KeepsLeasedKeys, &[Lease, Watch, Assertion], 1_000),
    keyspace_mutant(K::SnapshotsForgetCreation, &[Recovery], 50),
];

/// Bugs in the driver of a replica, tested under both protocols.
const SERVER: [Mutant; 11] = [
    server_mutant(ServerBug::SendsEarly, &[Durability, Quorum], 10),
    server_mutant(ServerBug::PersistsEarly, &[Durability, Quorum], 10),
    server_mutant(ServerBug::ReadsEarly, &[Linearizability], 50),
    server_mutant(ServerBug::ReusesNumbers, &[ProposalOutcome], 10),
    server_mutant(ServerBug::RefusesUnknown, &[Linearizability, ProposalOutcome], 100),
    server_mutant(ServerBug::TimesEarly, &[Lease], 500).under_steady_load(),
    server_mutant(ServerBug::RenewsUnconfirmed, &[Lease], 2_000).under_steady_load(),
    server_mutant(ServerBug::InstallsNothing, &[EqualState], 50),
    server_mutant(ServerBug::ForgetsLoyalty, &[ReadLease, Linearizability], 3_000),
    server_mutant(ServerBug::TellsUndurable, &[Recovery], 3_000),
    server_mutant(ServerBug::IgnoresHoldings, &[Recovery], 300),
];

const fn consensus_mutant(bug: C, violates: &'static [Invariant], seeds_max: u64) -> Mutant {
    mutant(Bug::Consensus(bug), violates, seeds_max)
}

const fn storage_mutant(bug: S, violates: &'static [Invariant], seeds_max: u64) -> Mutant {
    mutant(Bug::Storage(bug), violates, seeds_max)
}

const fn keyspace_mutant(bug: K, violates: &'static [Invariant], seeds_max: u64) -> Mutant {
    mutant(Bug::Keyspace(bug), violates, seeds_max)
}

const fn server_mutant(bug: ServerBug, violates: &'static [Invariant], seeds_max: u64) -> Mutant {
    mutant(Bug::Server(bug), violates, seeds_max)
}

const fn mutant(bug: Bug, violates: &'static [Invariant], seeds_max: u64) -> Mutant {
    Mutant {
        protocol: Consensus::Raft,
        bug,
        violates,
        seeds_max,
        needs_steady_load: false,
        effect: None,
    }
}

impl Mutant {
    const fn under_steady_load(mut self) -> Self {
        self.needs_steady_load = true;
        self
    }

    const fn with_visible_effect(mut self, invariant: Invariant, seeds_max: u64) -> Self {
        self.effect = Some((invariant, seeds_max));
        self
    }
}
