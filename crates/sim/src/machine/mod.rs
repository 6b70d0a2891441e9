//! Runs your own state machine under the simulator's faults.
//!
//! A seed gives a cluster with crashes, partitions, snapshots and changes of members. Each of its
//! nodes has one of your machines, and each write in its log stands for one of your commands. The
//! machine applies, saves, restarts and loads whenever its node does. The log's time moves in steps
//! of milliseconds to days. At the end, a further machine applies the whole log.

#[doc(hidden)]
pub mod real_clock;
mod replicas;

use std::fmt;
use std::ops::Range;

pub use althing_core::Random;
use althing_core::{Index, NodeId};
use althing_state_machine::{StateMachine, catch_panic};

use self::replicas::Replicas;
use crate::{Options, PaxosProtocol, Protocol, RaftProtocol, Settings, draw_world};

/// Runs one cluster for each seed: Raft for even seeds, and Multi-Paxos for odd ones.
///
/// `command` makes the next command for a state. `invariant` must hold after each one.
///
/// # Errors
/// Two nodes differ in a state or an output, a snapshot changes the state, the invariant does not
/// hold, or the machine panics. With [`move_real_clock`](crate::move_real_clock), also if the
/// machine depends on the real clock.
///
/// # Panics
/// There are no seeds.
pub fn simulate<M>(
    seeds: Range<u64>,
    mut command: impl FnMut(&mut Random, &M) -> M::Command,
    invariant: impl Fn(&M) -> bool,
) -> Result<Report, Failure>
where
    M: StateMachine<Command: fmt::Debug, Output: fmt::Debug> + PartialEq + fmt::Debug,
{
    assert!(!seeds.is_empty(), "there are no seeds to run");
    let mut report = Report::default();
    for seed in seeds {
        let steps = match seed % 2 {
            0 => steps(seed, RaftProtocol::new, &mut report),
            _ => steps(seed, PaxosProtocol::new, &mut report),
        };
        let mut replicas = Replicas::new(seed);
        for (node, step) in steps {
            let taken = catch_panic(|| replicas.take(node, step, &mut command, &invariant));
            taken
                .flatten()
                .map_err(|cause| Failure { seed, message: format!("{node} {step}: {cause}") })?;
        }
        let replayed = catch_panic(|| replicas.replay()).flatten();
        replayed.map_err(|cause| Failure { seed, message: format!("a late node {cause}") })?;
        report.commands += replicas.command_count();
    }
    Ok(report)
}

/// What the machines have gone through.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The committed commands.
    pub commands: u64,
    /// The faults of networks, disks, clocks and processes.
    pub faults: u64,
    /// The restarts after a crash.
    pub restarts: u64,
    /// The snapshots that a node has received from another.
    pub snapshots_installed: u64,
}

/// The first mistake, with the seed that leads to it.
#[derive(Clone)]
pub struct Failure {
    /// Pass `seed..seed + 1` to run only this one.
    pub seed: u64,
    message: String,
}

/// What a node does to its state, with the index of the entry or the snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Start(Index),
    Apply(Index),
    Save(Index),
    Install(Index),
}

fn steps<P: Protocol>(
    seed: u64,
    protocol: impl Fn(&Settings, &Options) -> P,
    report: &mut Report,
) -> Vec<(NodeId, Step)> {
    let options = Options { leases: false, witnesses: false, ..Options::default() };
    let (mut world, _) = draw_world(seed, &options, &protocol, 0);
    world.shared().steps = Some(Vec::new());
    world.run();
    let shared = world.shared();
    assert_eq!(shared.checker.violations(), [], "seed {seed} shows a bug in Althing itself");
    report.faults += shared.coverage.faults();
    report.restarts += shared.coverage.count(crate::Mark::Restart);
    report.snapshots_installed += shared.snapshots_installed;
    let mut steps = shared.steps.take().unwrap_or_default();
    // A short run has no snapshot of its own.
    if let Some(&(node, Step::Apply(index))) =
        steps.iter().rfind(|it| matches!(it.1, Step::Apply(_)))
    {
        steps.push((node, Step::Save(index)));
    }
    steps
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(index) => write!(f, "starts after entry {index}"),
            Self::Apply(index) => write!(f, "applies entry {index}"),
            Self::Save(index) => write!(f, "saves a snapshot after entry {index}"),
            Self::Install(index) => write!(f, "receives the snapshot after entry {index}"),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}", self.seed, self.message)
    }
}

/// `unwrap` prints this form.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failure {}
