//! Simulates atomic commit protocols under faults, one transaction per run.
//!
//! The parties are the same state machines that coordinate real databases. During the fault phase,
//! messages are lost, duplicated and delayed, the network is partitioned, and processes crash at
//! any point. Writes take time. After the faults stop, every party must reach a decision.
//!
//! ```
//! use althing_sim::commitment::{Options, Protocol, run};
//!
//! let outcome = run(7, &Options::of(Protocol::PaxosCommit));
//! assert_eq!(outcome.violations, []);
//! println!("{outcome}");
//! ```

#[cfg(feature = "planted-bugs")]
pub mod mutants;

mod outcome;
mod world;

use std::collections::BTreeSet;

use althing_atomic_commit::three_phase::{Site, Termination};
use althing_atomic_commit::{Decision, Vote, paxos_commit, two_phase};
use althing_core::{Majority, NodeId, Random};

pub use outcome::{Outcome, Property, Violation};

use world::World;

/// An atomic commit protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// Two-phase commit, in some runs with the last-agent optimization.
    TwoPhase,
    /// Three-phase commit that terminates among the reachable sites. It is unsafe under partitions.
    ThreePhase,
    /// Three-phase commit with quorum termination (E3PC).
    QuorumThreePhase,
    /// Paxos Commit with three acceptors.
    PaxosCommit,
}

impl Protocol {
    /// All protocols.
    pub const ALL: [Self; 4] =
        [Self::TwoPhase, Self::ThreePhase, Self::QuorumThreePhase, Self::PaxosCommit];
}

/// The protocol and the faults of a simulated transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The protocol to simulate.
    pub protocol: Protocol,
    /// Whether to inject crashes, partitions and message faults.
    pub has_faults: bool,
    /// Whether the coordinator crashes early and never restarts.
    pub loses_coordinator: bool,
}

impl Options {
    /// Returns options for this protocol with transient faults only.
    pub const fn of(protocol: Protocol) -> Self {
        Self { protocol, has_faults: true, loses_coordinator: false }
    }
}

/// Simulates one transaction. The same seed and options give the same outcome on every machine.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let mut random = Random::new(seed);
    let count = 3 + random.below(3);
    let participants: Vec<NodeId> = (1..=count).map(node).collect();
    let votes_yes: Vec<bool> = participants.iter().map(|_| random.chance(0.93)).collect();
    let votes = || participants.iter().copied().zip(votes_yes.iter().copied());
    let all_vote_yes = votes_yes.iter().all(|votes_yes| *votes_yes);
    let coordinator = node(COORDINATOR_ID);
    match options.protocol {
        Protocol::TwoPhase => {
            let mut vote = |(node, votes_yes)| {
                let reads = random.chance(0.1);
                let yes = if reads { Vote::ReadOnly } else { Vote::Yes };
                (node, if votes_yes { yes } else { Vote::No })
            };
            let votes: Vec<(NodeId, Vote)> = votes().map(&mut vote).collect();
            let has_last_agent = random.chance(0.3);
            let parties = two_phase::Role::all_parties(coordinator, &votes, has_last_agent);
            World::new(seed, options, parties, coordinator, all_vote_yes, random).run()
        }
        Protocol::ThreePhase | Protocol::QuorumThreePhase => {
            let termination = match options.protocol {
                Protocol::ThreePhase => Termination::Reachable,
                _ => Termination::Quorum,
            };
            let group = Majority::new(participants.iter().copied());
            let first = participants[0];
            let site =
                |(me, votes_yes)| (me, Site::new(me, group.clone(), first, termination, votes_yes));
            let parties = votes().map(site).collect();
            World::new(seed, options, parties, first, all_vote_yes, random).run()
        }
        Protocol::PaxosCommit => {
            let leaders = [COORDINATOR_ID, COORDINATOR_ID + 1].map(node);
            let acceptors =
                [FIRST_ACCEPTOR_ID, FIRST_ACCEPTOR_ID + 1, FIRST_ACCEPTOR_ID + 2].map(node);
            let votes: Vec<(NodeId, bool)> = votes().collect();
            let parties = paxos_commit::Role::all_parties(&leaders, &acceptors, &votes);
            World::new(seed, options, parties, coordinator, all_vote_yes, random).run()
        }
    }
}

/// Returns the property that a new decision violates, given all decisions so far.
pub(crate) fn check_decision(
    decision: Decision,
    decided: &BTreeSet<(NodeId, Decision)>,
    all_vote_yes: bool,
) -> Option<Property> {
    if decided.iter().any(|(_, other)| *other != decision) {
        return Some(Property::Agreement);
    }
    (decision == Decision::Commit && !all_vote_yes).then_some(Property::Validity)
}

/// The node ID of the coordinator, in protocols where it is not a participant.
const COORDINATOR_ID: u64 = 11;
/// The node ID of the first acceptor.
const FIRST_ACCEPTOR_ID: u64 = 21;

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("node IDs are not zero")
}
