//! The planted bugs of the atomic commit protocols, each with the seed budget for detecting it.

use althing_atomic_commit::planted::{Bug, plant};

use super::Protocol::{PaxosCommit, QuorumThreePhase, TwoPhase};
use super::{Options, Outcome, Protocol, run};

/// A planted bug and the protocol that it affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// The protocol to simulate.
    pub protocol: Protocol,
    /// The bug to plant.
    pub bug: Bug,
    /// Maximum number of seeds until a violation must be reported.
    pub seeds_max: u64,
}

impl Mutant {
    /// Runs seeds with the bug planted, and returns the first outcome with a violation.
    pub fn detect(&self) -> Option<Outcome> {
        plant(Some(self.bug));
        let runs = (1..=self.seeds_max).map(|seed| run(seed, &Options::of(self.protocol)));
        let found = runs.into_iter().find(|outcome| !outcome.violations.is_empty());
        plant(None);
        found
    }
}

/// The bugs that random runs detect. The others need a specific interleaving and are covered by the
/// protocols' golden scripts.
pub const CATALOGUE: [Mutant; 20] = [
    mutant(TwoPhase, Bug::CommitsOnMajority),
    mutant(TwoPhase, Bug::CommitsOnTimeOut),
    mutant(TwoPhase, Bug::TellsUnwritten),
    mutant(TwoPhase, Bug::PresumesCommit),
    mutant(TwoPhase, Bug::ForgetsEarly),
    mutant(TwoPhase, Bug::VotesUnwritten),
    mutant(TwoPhase, Bug::AbortsInDoubt),
    mutant(TwoPhase, Bug::CommitsInDoubt),
    mutant(TwoPhase, Bug::ConfirmsUnwritten),
    mutant(TwoPhase, Bug::DelegatesEarly),
    mutant(TwoPhase, Bug::PresumesLastAgent),
    mutant(TwoPhase, Bug::AnswersUnfenced),
    mutant(QuorumThreePhase, Bug::NeedsNoQuorum),
    mutant(QuorumThreePhase, Bug::PreCommitsEarly),
    mutant(QuorumThreePhase, Bug::DecidesOnOne),
    mutant(PaxosCommit, Bug::ProposesYes),
    mutant(PaxosCommit, Bug::AcceptsBelowPromise),
    mutant(PaxosCommit, Bug::AcceptorForgets),
    mutant(PaxosCommit, Bug::TakesOldest),
    mutant(PaxosCommit, Bug::CommitsOnOne),
];

const fn mutant(protocol: Protocol, bug: Bug) -> Mutant {
    Mutant { protocol, bug, seeds_max: 100_000 }
}
