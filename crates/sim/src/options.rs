//! The options of a simulation.

use std::num::NonZero;
use std::time::Duration;

use crate::{Bug, FaultSet, Schedule};

/// The settings of a simulation that do not depend on the seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The protocol that [`run`](crate::run) simulates. Default: Raft.
    pub consensus: Consensus,
    /// Number of initial nodes, at most 9. With `None`, the seed chooses 3 or 5.
    pub nodes: Option<usize>,
    /// Duration of the fault phase in simulated time. Default: 2 s.
    pub storm: Duration,
    /// Client requests per simulated second, for a steady, realistic load.
    ///
    /// The nodes then use the server's default timing (election timeout 1 s, heartbeat 100 ms),
    /// and take turns at saving snapshots.
    /// Fault intervals are measured in election timeouts and scale with it. With `None`, the
    /// default, each seed draws busy clients and short timeouts, which gives more coverage in less
    /// time.
    pub operations: Option<NonZero<u32>>,
    /// The enabled fault classes. Default: all. Disabling a class does not change a run before its
    /// first suppressed fault.
    pub faults: FaultSet,
    /// Selects which of the drawn faults are injected. With `None`, the default, all are.
    pub schedule: Option<Schedule>,
    /// Whether clients hold leases in half of the runs. Default: true.
    pub leases: bool,
    /// Whether some runs use an explicit write quorum instead of a majority. Default: true.
    pub quorums: bool,
    /// Whether some runs have a witness. Default: true.
    pub witnesses: bool,
    /// Whether to also report unsafe states that have had no visible effect yet, such as a
    /// committed entry that an electable node lacks. Default: true.
    pub is_strict: bool,
    /// Which runs record a timeline. Default: those with a violation.
    pub trace_level: TraceLevel,
    /// Number of most recent events that the timeline keeps. Default: 200.
    pub timeline_lines: usize,
    /// A bug to plant, to prove that the checkers detect it. It has no effect without the feature
    /// `planted-bugs`.
    pub bug: Option<Bug>,
}

/// The consensus protocol to simulate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consensus {
    /// Raft (Ongaro and Ousterhout, 2014).
    #[default]
    Raft,
    /// Multi-Paxos with a stable leader.
    Paxos,
}

/// How much of a run is recorded in its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceLevel {
    /// Records neither a timeline nor the injected faults.
    Never,
    /// Records both for failing runs. Such a run is executed twice, so that passing runs pay
    /// nothing.
    OfViolations,
    /// Records only the injected faults, for every run.
    FaultsOnly,
    /// Records both for every run.
    Always,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            consensus: Consensus::default(),
            nodes: None,
            storm: Duration::from_secs(2),
            operations: None,
            faults: FaultSet::ALL,
            schedule: None,
            leases: true,
            quorums: true,
            witnesses: true,
            is_strict: true,
            trace_level: TraceLevel::OfViolations,
            timeline_lines: 200,
            bug: None,
        }
    }
}
