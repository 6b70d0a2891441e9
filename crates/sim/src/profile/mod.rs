//! Draws the parameters of a run from its seed: timing, sizes, load and fault rates.

mod degradations;
mod kinds;
mod manual;

pub(crate) use degradations::{Degradation, DegradationProfile};
pub(crate) use kinds::{OperatorAction, Outage};

use std::num::NonZero;
use std::time::Duration;

use althing_core::Random;

use crate::network::NetworkConditions;

/// The parameters of one run, drawn from its seed. Most runs disable most fault kinds, which makes
/// the others frequent (swarm testing).
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Profile {
    pub(crate) network: NetworkConditions,
    pub(crate) outages: OutageProfile,
    pub(crate) timing: Timing,
    pub(crate) sizes: SizeLimits,
    pub(crate) load: Load,
    /// `None` if the membership never changes.
    pub(crate) operator: Option<OperatorProfile>,
    /// `None` if the run injects no degradations.
    pub(crate) degradations: Option<DegradationProfile>,
    /// Maximum clock drift in either direction, in ppm.
    pub(crate) drift_max: i64,
    /// Number of voters that must store an entry, or `None` for a majority.
    pub(crate) write_quorum: Option<NonZero<u8>>,
    /// Whether the last initial member is a witness. The operator replaces a removed witness.
    pub(crate) has_witness: bool,
    /// Whether leaders serve lease reads, assuming `drift_max`.
    pub(crate) has_lease_reads: bool,
    /// Probability that a node with lease reads restarts with them disabled.
    pub(crate) lease_toggle_rate: f64,
}

/// How often and for how long a run injects outages.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OutageProfile {
    /// Mean time between two outages.
    pub(crate) mean_interval: Duration,
    /// The relative frequency of each kind.
    pub(crate) weights: [(Outage, u32); Outage::COUNT],
    /// Probability of a crash after each step of a node.
    pub(crate) crash_at_step: f64,
    /// Probability of a crash during each log write.
    pub(crate) crash_at_write: f64,
    /// Probability of a crash directly after a term or vote is durable and its messages are sent.
    pub(crate) crash_at_promise: f64,
    /// Minimum and maximum time until a crashed node restarts.
    pub(crate) restart: (Duration, Duration),
    /// Minimum and maximum duration of a fault other than a crash.
    pub(crate) duration: (Duration, Duration),
    /// Probability that an outage targets the leader instead of a random node.
    pub(crate) at_leader: f64,
}

/// How often a run's operator changes the cluster.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OperatorProfile {
    /// Number of spare nodes that can be added.
    pub(crate) spares: usize,
    /// Mean time between two operator actions.
    pub(crate) mean_interval: Duration,
    /// The relative frequency of each action.
    pub(crate) weights: [(OperatorAction, u32); OperatorAction::COUNT],
    /// Probability that the operator contacts the leader instead of a random node.
    pub(crate) at_leader: f64,
}

/// The timeouts and disk latency of the nodes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Timing {
    pub(crate) election_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    /// Minimum and maximum latency of a write and its sync on a healthy disk.
    pub(crate) write: (Duration, Duration),
}

/// The size limits of messages, logs and snapshots.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SizeLimits {
    /// Number of entries between two snapshots.
    pub(crate) snapshot_every: u64,
    pub(crate) chunk_bytes: usize,
    pub(crate) keep_bytes: usize,
    pub(crate) append_bytes_max: usize,
    pub(crate) window_messages: usize,
    pub(crate) uncommitted_bytes_max: usize,
    pub(crate) segment_bytes: u64,
}

/// The client workload.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Load {
    pub(crate) clients: usize,
    pub(crate) keys: u64,
    /// Minimum value size in bytes. Long values let a write tear at several sectors.
    pub(crate) value_bytes: usize,
    /// Maximum pause between a response and the next request.
    pub(crate) think_time: Duration,
    /// The request timeout.
    pub(crate) request_timeout: Duration,
    /// The interval between a client's requests under a steady load.
    pub(crate) period: Option<Duration>,
    /// The percentage of requests that are reads.
    pub(crate) reads: u64,
    /// Probability that a client picks a random node for its next request.
    pub(crate) switch_node: f64,
}

const fn micros(micros: u64) -> Duration {
    Duration::from_micros(micros)
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn one_of<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

/// Picks a choice with a probability proportional to its weight. Returns `None`, without drawing,
/// if all weights are zero.
pub(crate) fn pick_weighted<T: Copy>(random: &mut Random, choices: &[(T, u32)]) -> Option<T> {
    let total: u64 = choices.iter().map(|(_, weight)| u64::from(*weight)).sum();
    if total == 0 {
        return None;
    }
    let draw = random.below(total);
    let mut cumulative = 0;
    choices.iter().find_map(|(choice, weight)| {
        cumulative += u64::from(*weight);
        (draw < cumulative).then_some(*choice)
    })
}

/// Under a steady load, the time between faults is multiplied by this factor.
const STEADY_INTERVAL_FACTOR: u32 = 5;

/// Maximum number of clients under a steady load. Each can leave a request with unknown outcome,
/// which makes the linearizability check more expensive.
const STEADY_CLIENTS_MAX: u32 = 16;

/// The scenario that a run emphasizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Focus {
    /// No particular scenario.
    Mixed,
    /// Short leaderships, many candidates, and voters that crash after voting and restart
    /// immediately.
    Elections,
    /// Leaders that are isolated or paused while the others elect a new one.
    StaleLeaders,
    /// Logs that lag far behind the applied state and snapshots, followed by a power loss.
    SlowLogs,
}

impl Focus {
    const WEIGHTED_CHOICES: [Self; 8] = [
        Self::Mixed,
        Self::Mixed,
        Self::Mixed,
        Self::Elections,
        Self::Elections,
        Self::StaleLeaders,
        Self::StaleLeaders,
        Self::SlowLogs,
    ];
}

impl Profile {
    /// Draws a profile. `operations` is the steady request rate from the options.
    pub(crate) fn draw(random: &mut Random, operations: Option<NonZero<u32>>) -> Self {
        let short_timeout = millis(one_of(random, &[60, 100, 150]));
        let heartbeats = one_of(random, &[5, 6, 8]);
        let (election_timeout, heartbeats) = match operations {
            None => (short_timeout, heartbeats),
            Some(_) => (Duration::from_secs(1), 10),
        };
        let timing = Timing {
            election_timeout,
            heartbeat_interval: election_timeout / heartbeats,
            write: one_of(
                random,
                &[(micros(50), micros(400)), (micros(200), millis(4)), (millis(1), millis(25))],
            ),
        };
        let mut sizes = draw_size_limits(random);
        let load = draw_load(random, election_timeout);
        if load.value_bytes > 0 {
            // With small chunks, sending a snapshot would take longer than the run.
            sizes.chunk_bytes *= 10;
        }
        let mut profile = Self {
            network: draw_network(random, election_timeout),
            outages: draw_outages(random, election_timeout),
            sizes,
            load,
            timing,
            drift_max: one_of(random, &[0, 500, 20_000, 150_000]),
            operator: None,
            write_quorum: None,
            has_witness: false,
            has_lease_reads: false,
            lease_toggle_rate: 0.0,
            degradations: None,
        };
        match one_of(random, &Focus::WEIGHTED_CHOICES) {
            Focus::Mixed => {}
            Focus::Elections => profile.stress_elections(random),
            Focus::StaleLeaders => profile.stress_stale_leaders(random),
            Focus::SlowLogs => profile.stress_slow_logs(),
        }
        if let Some(operations) = operations {
            profile.use_steady_load(operations);
        }
        profile
    }

    /// Enables the operator in half of all runs.
    pub(crate) fn draw_operator(&mut self, random: &mut Random) {
        if random.chance(0.5) {
            return;
        }
        let enabled = one_of(random, &[0.5, 0.9]);
        let weights = OperatorAction::ALL.map(|action| {
            let usual = match action {
                OperatorAction::AddLearner
                | OperatorAction::Promote
                | OperatorAction::Remove
                | OperatorAction::ReplaceOne => 3,
                OperatorAction::AddVoter
                | OperatorAction::ReplaceTwo
                | OperatorAction::Transfer => 2,
                OperatorAction::SetMetadata => 1,
            };
            (action, if random.chance(enabled) { usual } else { 0 })
        });
        let interval_factor = if self.load.period.is_some() { STEADY_INTERVAL_FACTOR } else { 1 };
        self.operator = Some(OperatorProfile {
            spares: one_of(random, &[1, 3, 4]),
            mean_interval: self.timing.election_timeout
                * interval_factor
                * one_of(random, &[1, 2, 4])
                / 2,
            weights,
            at_leader: one_of(random, &[0.6, 0.95]),
        });
    }

    /// Enables lease reads in a third of the runs without clock jumps, under which no lease is
    /// safe. Call this after drawing the degradations.
    pub(crate) fn draw_lease_reads(&mut self, random: &mut Random) {
        let has_jumps = self.degradations.as_ref().is_some_and(DegradationProfile::has_clock_jumps);
        self.has_lease_reads = random.chance(0.33) && !has_jumps;
        if self.has_lease_reads && random.chance(0.3) {
            self.stress_lease_promises();
        }
    }

    /// Sets an explicit write quorum in an eighth of all runs.
    pub(crate) fn draw_write_quorum(&mut self, nodes: usize, random: &mut Random) {
        if random.chance(0.125) {
            let count = 1 + random.below(nodes as u64);
            self.write_quorum = u8::try_from(count).ok().and_then(NonZero::new);
        }
    }

    /// Stresses lease promises: one node loses contact with the leader and campaigns, while the
    /// other followers crash and restart immediately, often with lease reads disabled.
    fn stress_lease_promises(&mut self) {
        let election_timeout = self.timing.election_timeout;
        self.timing.write = (micros(50), micros(400));
        self.timing.heartbeat_interval = election_timeout / 5;
        self.network = NetworkConditions::HEALTHY;
        self.lease_toggle_rate = 0.9;
        let outages = &mut self.outages;
        outages.mean_interval = election_timeout / 4;
        outages.duration = (election_timeout, election_timeout * 3);
        outages.restart = (micros(100), millis(2));
        outages.at_leader = 0.0;
        for (kind, weight) in &mut outages.weights {
            *weight = match kind {
                Outage::RandomLinkCuts => 1,
                Outage::PowerLoss | Outage::ProcessDeath => 4,
                _ => 0,
            };
        }
        // Write rarely, so that the candidate's log stays current enough to win votes.
        self.load.think_time = election_timeout;
        self.load.reads = 90;
    }

    /// Switches to a steady, realistic load. Faults and operator actions then occur every 5 to 40 s
    /// on average for most seeds, and a fault lasts up to 5 s. Crash points are ten times rarer
    /// than by default, because the cluster would otherwise be unavailable most of the time.
    ///
    /// Each client waits for its response, so there are enough clients to keep the rate even if a
    /// response takes a second. Delays and sizes are adjusted so that, without faults, few requests
    /// take longer and none is refused.
    fn use_steady_load(&mut self, operations: NonZero<u32>) {
        let clients = operations.get().min(STEADY_CLIENTS_MAX);
        self.load.clients = clients as usize;
        self.load.period = Some(Duration::from_secs(1) * clients / operations.get());
        self.network.delay_max = self.network.delay_max.min(millis(20));
        self.sizes.chunk_bytes = self.sizes.chunk_bytes.max(4_000);
        self.sizes.uncommitted_bytes_max = self.sizes.uncommitted_bytes_max.max(1 << 20);
        self.outages.mean_interval *= STEADY_INTERVAL_FACTOR;
        self.outages.crash_at_step /= 10.0;
        self.outages.crash_at_write /= 10.0;
        // Without snapshots the log would keep growing and slow down every restart.
        self.sizes.snapshot_every = self.sizes.snapshot_every.clamp(100, 500);
    }

    /// Draws whether and how often the run injects degradations.
    pub(crate) fn draw_degradations(&mut self, random: &mut Random) {
        let interval_factor = if self.load.period.is_some() { STEADY_INTERVAL_FACTOR } else { 1 };
        self.degradations = DegradationProfile::draw(random, &self.timing, interval_factor);
    }

    fn stress_elections(&mut self, random: &mut Random) {
        let election_timeout = self.timing.election_timeout;
        self.timing.write = (micros(50), micros(400));
        self.network = NetworkConditions {
            loss: one_of(random, &[0.0, 0.05]),
            duplication: one_of(random, &[0.1, 0.3]),
            is_ordered: false,
            delay_min: micros(100),
            delay_max: election_timeout / one_of(random, &[3, 6]),
            tail: one_of(random, &[0.1, 0.3]),
            tail_max: election_timeout / 2,
        };
        let outages = &mut self.outages;
        outages.mean_interval = election_timeout * 2;
        outages.duration = (election_timeout, election_timeout * 3);
        outages.restart = (micros(100), millis(2));
        outages.crash_at_promise = 0.3;
        outages.at_leader = 0.9;
        outages.restrict_to(&[
            Outage::Isolation,
            Outage::Pause,
            Outage::OutboundCut,
            Outage::PowerLoss,
        ]);
        self.sizes.snapshot_every = one_of(random, &[40, 100_000]);
        self.sizes.append_bytes_max = 1;
        self.sizes.window_messages = one_of(random, &[1, 4]);
        self.load.think_time = millis(20);
        self.load.request_timeout = election_timeout * 2;
        self.load.reads = 10;
    }

    fn stress_slow_logs(&mut self) {
        let election_timeout = self.timing.election_timeout;
        self.timing.write = (millis(1), millis(15));
        self.network = NetworkConditions::HEALTHY;
        self.sizes.snapshot_every = 2;
        self.load.clients = 5;
        self.load.think_time = millis(5);
        let outages = &mut self.outages;
        outages.mean_interval = election_timeout / 2;
        outages.duration = (election_timeout, election_timeout * 2);
        outages.restart = (micros(100), millis(2));
        outages.at_leader = 0.1;
        outages.restrict_to(&[
            Outage::SlowDisk,
            Outage::PowerLoss,
            Outage::PowerLossOfAll,
            Outage::Isolation,
        ]);
    }

    fn stress_stale_leaders(&mut self, random: &mut Random) {
        let election_timeout = self.timing.election_timeout;
        self.timing.write = (micros(50), micros(400));
        self.network = NetworkConditions { loss: 0.0, tail: 0.0, ..self.network };
        self.network.delay_max = millis(1);
        // A leader with a slow clock takes longer to notice that it lost its quorum.
        self.drift_max = 200_000;
        let outages = &mut self.outages;
        outages.mean_interval = election_timeout * one_of(random, &[4, 6]);
        outages.duration = (election_timeout * 2, election_timeout * 4);
        outages.at_leader = 1.0;
        outages.restrict_to(&[
            Outage::Isolation,
            Outage::InboundCut,
            Outage::Pause,
            Outage::RandomSplit,
        ]);
        self.load.clients = 5;
        self.load.keys = 1;
        self.load.switch_node = 1.0;
        self.load.think_time = millis(10);
        self.load.request_timeout = election_timeout / 2;
        self.load.reads = 60;
    }
}

impl OutageProfile {
    fn restrict_to(&mut self, kinds: &[Outage]) {
        for (kind, weight) in &mut self.weights {
            *weight = u32::from(kinds.contains(kind));
        }
    }
}

fn draw_network(random: &mut Random, election_timeout: Duration) -> NetworkConditions {
    let delay_max = one_of(random, &[micros(600), millis(2), millis(8)]);
    NetworkConditions {
        loss: one_of(random, &[0.0, 0.0, 0.01, 0.05, 0.2]),
        duplication: one_of(random, &[0.0, 0.0, 0.02, 0.2]),
        is_ordered: random.chance(0.4),
        delay_min: micros(100),
        delay_max,
        tail: one_of(random, &[0.0, 0.01, 0.1]),
        tail_max: delay_max + election_timeout * one_of(random, &[1, 3]),
    }
}

fn draw_outages(random: &mut Random, election_timeout: Duration) -> OutageProfile {
    let enabled = one_of(random, &[0.15, 0.4, 0.8]);
    let weights = Outage::ALL.map(|kind| {
        let usual = match kind {
            Outage::PowerLoss | Outage::Isolation => 4,
            Outage::ProcessDeath | Outage::Pause | Outage::RandomSplit | Outage::RandomLinkCuts => {
                2
            }
            Outage::PowerLossOfAll
            | Outage::InboundCut
            | Outage::OutboundCut
            | Outage::SlowDisk
            | Outage::DiskFull
            | Outage::DiskError => 1,
        };
        (kind, if random.chance(enabled) { usual } else { 0 })
    });
    let long = election_timeout * one_of(random, &[2, 5]);
    OutageProfile {
        mean_interval: election_timeout * one_of(random, &[1, 3, 8]),
        weights,
        crash_at_step: one_of(random, &[0.0, 0.0, 0.0005, 0.002]),
        crash_at_write: one_of(random, &[0.0, 0.0, 0.005, 0.03]),
        crash_at_promise: one_of(random, &[0.0, 0.0, 0.05]),
        restart: one_of(random, &[(micros(200), millis(5)), (millis(1), long)]),
        duration: (election_timeout / 2, long),
        at_leader: one_of(random, &[0.0, 0.5, 0.9]),
    }
}

fn draw_size_limits(random: &mut Random) -> SizeLimits {
    SizeLimits {
        snapshot_every: one_of(random, &[10, 40, 150, 100_000]),
        chunk_bytes: one_of(random, &[200, 1_000, 64_000]),
        keep_bytes: one_of(random, &[0, 200, 4_000]),
        append_bytes_max: one_of(random, &[1, 1, 300, 1 << 20]),
        window_messages: one_of(random, &[1, 4, 12]),
        uncommitted_bytes_max: one_of(random, &[400, 64 << 20, 64 << 20]),
        segment_bytes: one_of(random, &[16 << 10, 64 << 10]),
    }
}

fn draw_load(random: &mut Random, election_timeout: Duration) -> Load {
    Load {
        clients: one_of(random, &[2, 3, 5]),
        keys: one_of(random, &[1, 2, 5]),
        value_bytes: one_of(random, &[0, 0, 600, 1_500]),
        think_time: millis(one_of(random, &[10, 40])),
        request_timeout: election_timeout * one_of(random, &[2, 5]),
        reads: one_of(random, &[20, 50]),
        switch_node: one_of(random, &[0.05, 0.3, 1.0]),
        period: None,
    }
}
