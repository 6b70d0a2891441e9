//! The result of one run and the summary of many.

use std::fmt;
use std::time::Duration;

use althing_core::Time;

use crate::world::World;
use crate::{Coverage, FaultSet, InjectedFault, Mark, Options, Protocol, Violation};

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The seed that reproduces the run.
    pub seed: u64,
    /// Number of initial nodes.
    pub nodes: usize,
    /// The violations in order of detection. A run stops after the first step that has one.
    pub violations: Vec<Violation>,
    /// A hash of the event sequence. Identical runs have identical hashes.
    pub trace_hash: u64,
    /// The simulated duration of the run.
    pub simulated: Duration,
    /// Number of messages sent.
    pub messages: u64,
    /// Number of client requests, excluding those of an injected overload.
    pub requests: u64,
    /// Number of elections won.
    pub elections: u64,
    /// Number of committed entries.
    pub commits: u64,
    /// Number of snapshots that nodes received and installed.
    pub snapshots_installed: u64,
    /// Whether the linearizability search hit its step limit.
    pub undecided: bool,
    /// The faults and code paths that the run hit.
    pub coverage: Coverage,
    /// The most recent events, if the trace level records them.
    pub timeline: Vec<String>,
    /// The injected faults, if the trace level records them.
    pub injected_faults: Vec<InjectedFault>,
}

impl Outcome {
    pub(crate) fn from_world<P: Protocol>(seed: u64, nodes: usize, world: World<P>) -> Self {
        let (shared, requests) = world.into_shared_and_request_count();
        let elections = shared.checker.election_count();
        let commits = shared.checker.commit_index().0;
        Self {
            seed,
            nodes,
            violations: shared.checker.into_violations(),
            trace_hash: shared.trace.value(),
            simulated: shared.now.since(Time::ZERO),
            messages: shared.messages,
            requests,
            elections,
            commits,
            snapshots_installed: shared.snapshots_installed,
            undecided: shared.undecided,
            coverage: shared.coverage,
            timeline: shared.timeline.into_lines(),
            injected_faults: shared.injector.into_injected(),
        }
    }

    /// Returns whether the run has no violation.
    pub const fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.timeline {
            writeln!(f, "{line}")?;
        }
        for InjectedFault { at, fault, what, .. } in &self.injected_faults {
            writeln!(f, "{:>16} {fault}: {what}", at.to_string())?;
        }
        for violation in &self.violations {
            writeln!(f, "seed {}: {violation}", self.seed)?;
        }
        write!(
            f,
            "seed {}: {} nodes, {:.1} s, {} messages, {} faults, {} elections, {} commits, {} \
             snapshots installed, trace {:016x}",
            self.seed,
            self.nodes,
            self.simulated.as_secs_f64(),
            self.messages,
            self.coverage.faults(),
            self.elections,
            self.commits,
            self.snapshots_installed,
            self.trace_hash
        )
    }
}

/// The totals of many runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of runs.
    pub seeds: u64,
    /// The failing seeds in ascending order, each with its first violation.
    pub failed: Vec<(u64, Violation)>,
    /// The total simulated time.
    pub simulated: Duration,
    /// Number of messages sent.
    pub messages: u64,
    /// Number of client requests, excluding those of an injected overload.
    pub requests: u64,
    /// Number of elections won.
    pub elections: u64,
    /// Number of committed entries.
    pub commits: u64,
    /// Number of snapshots that nodes received and installed.
    pub snapshots_installed: u64,
    /// Number of runs whose linearizability search hit its step limit.
    pub undecided: u64,
    /// The faults and code paths that the runs hit.
    pub coverage: Coverage,
}

impl Summary {
    /// Returns the marks that no run hit although the enabled faults allow them.
    pub fn missing(&self, options: &Options) -> impl Iterator<Item = Mark> {
        let faults = options.faults;
        self.coverage.missing().filter(move |mark| match mark.fault() {
            Some(fault) => faults.contains(fault),
            // It is not known which faults a code path needs, so expect it only if all are enabled.
            None => faults == FaultSet::ALL,
        })
    }

    /// Adds the outcome of one run. The order of calls does not matter.
    pub fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        if let Some(violation) = outcome.violations.first() {
            let at = self.failed.partition_point(|(seed, _)| *seed < outcome.seed);
            self.failed.insert(at, (outcome.seed, violation.clone()));
        }
        self.simulated += outcome.simulated;
        self.messages += outcome.messages;
        self.requests += outcome.requests;
        self.elections += outcome.elections;
        self.commits += outcome.commits;
        self.snapshots_installed += outcome.snapshots_installed;
        self.undecided += u64::from(outcome.undecided);
        self.coverage.add(&outcome.coverage);
    }
}
