//! A deterministic cluster simulator: one seed gives one run, on one thread.
//!
//! The simulator runs the server's own consensus, storage and keyspace code in a simulated
//! environment:
//! - The network loses, duplicates, delays and reorders messages, and partitions.
//! - Disks lose or tear unsynced writes, fill up, fail, corrupt data and roll back to old copies.
//! - Clocks drift and jump.
//! - Processes crash at any point, slow down and pause.
//! - An operator adds, removes, replaces and upgrades members.
//! - Clients read, write, hold leases and watch.
//!
//! All randomness comes from the seed, so a failing run can be replayed exactly. The simulator
//! checks each [`Invariant`] after every step. At the end it checks the client history for
//! [`linearizability`], and that the cluster recovered after the faults stopped.
//!
//! ```
//! let outcome = althing_sim::run(7, &althing_sim::Options::default());
//! assert_eq!(outcome.violations, []);
//! println!("{outcome}");
//! ```
//!
//! The crate starts no thread and reads no real clock. Runs are independent, so a caller can run
//! several seeds in parallel.
//!
//! # Reading this crate
//!
//! A run is a `world`, and every random choice passes through `schedule.rs`. The checks are in
//! `invariants`, and the planted bugs in `mutants.rs`. `machine` runs a user's machine, `swarm.rs`
//! and `gossip` those protocols, and `namesakes` the rule by which nodes recognize their cluster.

pub mod commitment;
pub mod gossip;
pub mod linearizability;
pub mod machine;
#[cfg(feature = "planted-bugs")]
pub mod mutants;
pub mod stepping;
pub mod swarm;

mod bug;
mod client;
mod clock;
mod convert;
mod coverage;
mod disk;
mod fault;
mod hash;
mod invariants;
mod lease_checker;
mod minimise;
#[cfg(test)]
mod namesakes;
mod network;
mod options;
mod outcome;
mod profile;
mod proposed_command;
mod protocol;
mod queue;
mod schedule;
mod server;
mod shared;
mod startup;
mod timeline;
mod watch_checker;
mod world;

pub use bug::{Bug, ServerBug};
pub use coverage::{Coverage, Mark};
pub use fault::{Fault, FaultSet};
pub use invariants::{Invariant, Violation};
pub use minimise::minimise;
pub use options::{Consensus, Options, TraceLevel};
pub use outcome::{Outcome, Summary};
pub use protocol::{LeaderGuarantee, PaxosProtocol, Protocol, RaftProtocol, Settings};
pub use schedule::{InjectedFault, Schedule};

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use althing_core::Random;

use profile::Profile;
use timeline::Timeline;
use world::World;

/// Runs one simulation with the protocol selected in `options`.
///
/// The same seed and options give the same outcome on every machine. A panic in the simulated code
/// is caught and reported as [`Invariant::Assertion`]. The panic hook still runs.
pub fn run(seed: u64, options: &Options) -> Outcome {
    match options.consensus {
        Consensus::Raft => run_with(seed, options, RaftProtocol::new),
        Consensus::Paxos => run_with(seed, options, PaxosProtocol::new),
    }
}

/// Returns a hash of a few runs. Two builds with different fingerprints replay seeds differently.
pub fn fingerprint() -> u64 {
    let runs = [Consensus::Raft, Consensus::Paxos].into_iter().cycle().zip(1..=8);
    runs.fold(0, |hash, (consensus, seed)| {
        hash ^ run(seed, &Options { consensus, ..Options::default() }).trace_hash
    })
}

/// Runs the simulation that arbitrary bytes describe, for fuzzing. The first eight bytes are the
/// little-endian seed, padded with zeros. The rest select the faults to inject, as in
/// [`Schedule::from_bytes`].
pub fn run_bytes(bytes: &[u8], options: &Options) -> Outcome {
    let (head, rest) = bytes.split_at(bytes.len().min(8));
    let mut seed = [0; 8];
    seed[..head.len()].copy_from_slice(head);
    let schedule = Some(Schedule::from_bytes(rest));
    run(u64::from_le_bytes(seed), &Options { schedule, ..options.clone() })
}

/// Like [`run`], but with a custom protocol, which `protocol` builds from the settings drawn for
/// this run.
pub fn run_with<P: Protocol>(
    seed: u64,
    options: &Options,
    protocol: impl Fn(&Settings, &Options) -> P,
) -> Outcome {
    let lines = if options.trace_level == TraceLevel::Always { options.timeline_lines } else { 0 };
    let outcome = run_once(seed, options, &protocol, lines);
    if outcome.violations.is_empty() || options.trace_level != TraceLevel::OfViolations {
        return outcome;
    }
    run_once(seed, options, &protocol, options.timeline_lines)
}

/// Seed salt for the operator's profile. Each salt gives a feature a separate random stream, so
/// that the feature does not shift other draws.
const OPERATOR_SALT: u64 = 0x6d65_6d62_6572_7321;
/// Seed salt for whether leaders use lease reads.
const LEASE_READS_SALT: u64 = 0x6c65_6173_6521_0000;

/// Seed salt for which restarts disable lease reads.
const LEASE_TOGGLE_SALT: u64 = 0x6c61_7073_6573_2121;

/// Seed salt for the write quorum.
const WRITE_QUORUM_SALT: u64 = 0x7175_6f72_756d_7321;

/// Seed salt for whether the cluster has a witness.
const WITNESS_SALT: u64 = 0x7769_746e_6573_7321;

/// Seed salt for degradations.
const DEGRADATION_SALT: u64 = 0x6861_726d_6861_726d;

/// Seed salt for disk rollbacks.
const ROLLBACK_SALT: u64 = 0x636f_7069_6573_2121;

/// Seed salt for rolling upgrades.
const UPGRADE_SALT: u64 = 0x7665_7273_696f_6e73;

/// Seed salt for the lease holders.
const LEASE_HOLDER_SALT: u64 = 0x6c65_6173_6573_2121;

fn run_once<P: Protocol>(
    seed: u64,
    options: &Options,
    protocol: &impl Fn(&Settings, &Options) -> P,
    timeline_lines: usize,
) -> Outcome {
    let (mut world, nodes) = draw_world(seed, options, protocol, timeline_lines);
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    bug::plant(None);
    if let Err(panic) = result {
        let detail = panic_message(&*panic);
        world.shared().checker.report(Invariant::Assertion, detail);
    }
    Outcome::from_world(seed, nodes, world)
}

/// Returns the world of a seed and its number of initial nodes, and plants the bug of `options`.
fn draw_world<P: Protocol>(
    seed: u64,
    options: &Options,
    protocol: &impl Fn(&Settings, &Options) -> P,
    timeline_lines: usize,
) -> (World<P>, usize) {
    let mut random = Random::new(seed);
    let mut profile = Profile::draw(&mut random.fork(), options.operations);
    profile.draw_operator(&mut Random::new(seed ^ OPERATOR_SALT));
    profile.draw_degradations(&mut Random::new(seed ^ DEGRADATION_SALT));
    profile.draw_lease_reads(&mut Random::new(seed ^ LEASE_READS_SALT));
    let drawn = if random.chance(0.7) { 3 } else { 5 };
    let nodes = options.nodes.unwrap_or(drawn);
    if options.quorums {
        profile.draw_write_quorum(nodes, &mut Random::new(seed ^ WRITE_QUORUM_SALT));
    }
    if options.witnesses {
        profile.has_witness = Random::new(seed ^ WITNESS_SALT).chance(0.2);
    }
    let protocol = protocol(&profile.settings(), options);
    let timeline = Timeline::new(timeline_lines);

    bug::plant(options.bug);
    let mut world = World::new(protocol, nodes, options, profile, timeline, &mut random);
    world.enable_lease_toggling(Random::new(seed ^ LEASE_TOGGLE_SALT));
    world.enable_degradations(Random::new(seed ^ DEGRADATION_SALT).fork());
    if options.faults.contains(Fault::OldCopy) {
        world.maybe_enable_rollbacks(Random::new(seed ^ ROLLBACK_SALT));
    }
    if options.faults.contains(Fault::MixedVersions) {
        world.maybe_enable_upgrades(Random::new(seed ^ UPGRADE_SALT));
    }
    if options.leases {
        world.maybe_enable_lease_holders(Random::new(seed ^ LEASE_HOLDER_SALT));
    }
    (world, nodes)
}

/// Extracts the message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("panic without a message")
        .into()
}
