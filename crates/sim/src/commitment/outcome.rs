//! The result of a simulated transaction and the properties that it can violate.

use std::fmt;
use std::time::Duration;

use althing_atomic_commit::Decision;
use althing_core::NodeId;

/// A correctness property of atomic commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Property {
    /// AC1 and AC2: all parties that decide make the same decision, and never reverse it.
    Agreement,
    /// AC3: a commit requires a yes vote from every participant.
    Validity,
    /// AC4: if all participants vote yes and nothing fails, the decision is commit.
    NonTriviality,
    /// AC5: every party decides after the faults stop.
    Termination,
}

/// A violated property, with the state of the parties at that moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated property.
    pub property: Property,
    /// The decisions made so far, by node.
    pub decisions: Vec<(NodeId, Decision)>,
    /// The nodes that are still waiting.
    pub waiting: Vec<NodeId>,
}

/// The result of one simulated transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The seed of the run.
    pub seed: u64,
    /// The decision, if any party made one.
    pub decision: Option<Decision>,
    /// The violated properties. Empty for a correct run.
    pub violations: Vec<Violation>,
    /// The simulated duration of the run.
    pub simulated: Duration,
    /// Number of messages sent.
    pub messages: u64,
    /// Number of crashes, partitions, and lost or duplicated messages.
    pub faults: u64,
}

impl Outcome {
    /// Returns whether the decision is commit.
    pub fn is_committed(&self) -> bool {
        self.decision == Some(Decision::Commit)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is violated:", self.property)?;
        for (node, decision) in &self.decisions {
            write!(f, " {node} {decision},")?;
        }
        write!(f, " waiting: {:?}", self.waiting)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, messages, faults, .. } = self;
        let decision = self.decision.map_or_else(|| "nothing".to_owned(), |it| it.to_string());
        let seconds = self.simulated.as_secs_f64();
        write!(f, "seed {seed}: {decision} after {seconds:.3} s, ")?;
        write!(f, "{messages} messages and {faults} faults")?;
        self.violations.iter().try_for_each(|violation| write!(f, "\n{violation}"))
    }
}
