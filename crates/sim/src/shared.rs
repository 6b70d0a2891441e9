//! The events of a run, and the environment that all nodes share.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use althing_consensus::{Message, ReconfigureError};
use althing_core::codec::Writer;
use althing_core::{Change, Configuration, InvalidChange, LogId, NodeId, Random, Time};

use crate::client::RequestKind;
use crate::coverage::{Coverage, Mark};
use crate::disk::{CrashKind, Lane};
use crate::hash::Hash64;
use crate::invariants::Checker;
use crate::lease_checker::LeaseChecker;
use crate::linearizability::Observed;
use crate::machine::Step;
use crate::network::{Cut, Delivery, Network};
use crate::profile::Profile;
use crate::protocol::LeaderGuarantee;
use crate::queue::Queue;
use crate::schedule::FaultInjector;
use crate::timeline::{NodeLine, Timeline};
use crate::watch_checker::WatchChecker;
use crate::{Bug, Fault, FaultSet, Options, ServerBug, TraceLevel};

/// An event in the simulation's queue.
#[derive(Debug)]
pub(crate) enum Event {
    /// A message arrives. `number` is its sequence number on the link.
    Deliver { to: usize, from: usize, number: u64, sent: Time, bytes: Rc<[u8]> },
    /// A client request arrives at a node.
    ClientRequest { node: usize, incarnation: u64, request: usize, key: u32, kind: RequestKind },
    /// A replica's timer fires.
    Tick { node: usize, incarnation: u64 },
    /// A log write and its sync complete.
    LogWritten { node: usize, incarnation: u64 },
    /// A job of the snapshot thread completes.
    SnapshotJobDone { node: usize, incarnation: u64 },
    /// A node finishes opening its store.
    Started { node: usize, incarnation: u64 },
    /// A stopped node starts.
    Restart { node: usize, incarnation: u64 },
    /// A node crashes at a previously drawn crash point.
    Crash { node: usize, incarnation: u64, crash_kind: CrashKind },
    /// A paused node resumes.
    Resume { node: usize },
    /// A slow, full or failing disk recovers.
    DiskRecovered { node: usize },
    /// A partition heals.
    HealPartition(Cut),
    /// The next outage is drawn.
    InjectOutage,
    /// The next degradation is drawn.
    InjectDegradation,
    /// A lease holder sends its next request.
    LeaseRequest,
    /// Members exchange their log positions, and a disk may be copied or rolled back.
    DiskRollback,
    /// The operator restarts a node with a newer version.
    Upgrade,
    /// A slow node returns to normal speed.
    SlowdownEnded { node: usize },
    /// A lease promise from before a restart expires.
    LeasePromiseExpired { node: usize, incarnation: u64 },
    /// An event that a slow node handles after its delay.
    Delayed { node: usize, event: Box<Self> },
    /// The operator performs the next action.
    OperatorAction,
    /// A client sends its next request.
    NextRequest { client: usize },
    /// A client request times out.
    ClientTimeout { client: usize, request: usize },
    /// The fault phase ends.
    EndFaults,
    /// The simulator checks whether the nodes have converged.
    CheckConvergence,
}

impl Event {
    /// Returns the node that handles this event. Pausing or slowing that node delays the event.
    pub(crate) const fn target_node(&self) -> Option<usize> {
        match self {
            Self::Deliver { to: node, .. }
            | Self::ClientRequest { node, .. }
            | Self::Tick { node, .. }
            | Self::LogWritten { node, .. }
            | Self::SnapshotJobDone { node, .. }
            | Self::Started { node, .. }
            | Self::LeasePromiseExpired { node, .. }
            | Self::Delayed { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// The response that a client receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The request succeeded with this result.
    Done(Observed),
    /// The request completed, and its result is not part of the history.
    DoneUnobserved,
    /// The request was not applied and never will be.
    Refused,
    /// The outcome is unknown, for example because the node crashed.
    Unknown,
}

/// The nodes of a run and the protocol guarantee that they must keep.
pub(crate) struct ClusterSpec {
    /// The initial members, followed by the spare nodes.
    pub(crate) ids: Vec<NodeId>,
    pub(crate) initial: Configuration,
    pub(crate) guarantee: LeaderGuarantee,
}

/// The environment that all nodes share: time, event queue, network and checkers.
pub(crate) struct Shared {
    pub(crate) now: Time,
    pub(crate) queue: Queue<Event>,
    pub(crate) network: Network,
    pub(crate) checker: Checker,
    pub(crate) injector: FaultInjector,
    pub(crate) watches: WatchChecker,
    pub(crate) leases: LeaseChecker,
    pub(crate) coverage: Coverage,
    pub(crate) timeline: Timeline,
    pub(crate) trace: Hash64,
    pub(crate) profile: Profile,
    pub(crate) ids: Vec<NodeId>,
    /// The initial configuration of the cluster.
    pub(crate) initial: Configuration,
    /// The random source for node and disk behaviour that has no separate stream.
    pub(crate) random: Random,
    /// Draws which restarts disable lease reads.
    pub(crate) lease_toggle_random: Random,
    /// For each node, whether the next start must enable lease reads: initially, and after a start
    /// without.
    had_lease_reads_off: Vec<bool>,
    /// For each node and lane, whether the disk is currently slow.
    pub(crate) is_slow: Vec<[bool; 2]>,
    /// Undelivered responses, each with the index of its request.
    pub(crate) replies: Vec<(usize, Reply)>,
    pub(crate) messages: u64,
    pub(crate) snapshots_installed: u64,
    /// The nodes that save a snapshot in their turn.
    pub(crate) saving_in_turn: BTreeSet<usize>,
    /// Whether the run has neither faults nor an operator.
    pub(crate) is_calm: bool,
    /// When the fault phase ends.
    pub(crate) faults_end_at: Time,
    /// Whether the linearizability search hit its step limit.
    pub(crate) undecided: bool,
    /// For each node, whether its disk was corrupted.
    pub(crate) is_corrupted: Vec<bool>,
    bug: Option<Bug>,
    /// Message sequence numbers, by sender and receiver.
    links: Vec<Vec<LinkCounters>>,
    buffer: Vec<u8>,
    /// The messages of a narrated step, with those that the network loses.
    pub(crate) sent: Option<Vec<Vec<u8>>>,
    /// What happens to the state of each node, if a user's machine follows this run.
    pub(crate) steps: Option<Vec<(NodeId, Step)>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct LinkCounters {
    sent: u64,
    arrived: u64,
}

impl Shared {
    pub(crate) fn new(
        cluster: ClusterSpec,
        profile: Profile,
        timeline: Timeline,
        options: &Options,
        random: &mut Random,
    ) -> Self {
        let ClusterSpec { ids, initial, guarantee } = cluster;
        let count = ids.len();
        let is_recording = timeline.is_enabled() || options.trace_level == TraceLevel::FaultsOnly;
        let is_calm = options.faults == FaultSet::NONE && profile.operator.is_none();
        Self {
            now: Time::ZERO,
            queue: Queue::new(),
            network: Network::new(count, profile.network, random.fork()),
            checker: Checker::new(&ids, &initial, guarantee, options.is_strict),
            injector: FaultInjector::new(options.faults, options.schedule.clone(), is_recording),
            watches: WatchChecker::new(count),
            leases: LeaseChecker::new(profile.drift_max),
            coverage: Coverage::default(),
            timeline,
            trace: Hash64::new(),
            profile,
            initial,
            ids,
            random: random.fork(),
            lease_toggle_random: Random::new(0),
            had_lease_reads_off: vec![true; count],
            is_slow: vec![[false; 2]; count],
            replies: Vec::new(),
            messages: 0,
            snapshots_installed: 0,
            saving_in_turn: BTreeSet::new(),
            is_calm,
            faults_end_at: Time::ZERO + options.storm,
            undecided: false,
            is_corrupted: vec![false; count],
            bug: options.bug,
            links: vec![vec![LinkCounters::default(); count]; count],
            buffer: Vec::new(),
            sent: None,
            steps: None,
        }
    }

    pub(crate) fn mark(&mut self, mark: Mark) {
        self.coverage.mark(mark);
    }

    pub(crate) fn record_step(&mut self, node: NodeId, step: Step) {
        if let Some(steps) = &mut self.steps {
            steps.push((node, step));
        }
    }

    /// Returns whether this bug is planted.
    pub(crate) fn is_planted(&self, bug: ServerBug) -> bool {
        cfg!(feature = "planted-bugs") && self.bug == Some(Bug::Server(bug))
    }

    /// Returns whether to inject a drawn fault.
    pub(crate) fn should_inject(&mut self, fault: Fault, what: impl FnOnce() -> String) -> bool {
        self.injector.should_inject(self.now, fault, what)
    }

    /// Returns the configuration of a node with an empty log: the initial one, or an empty one for
    /// a spare node.
    pub(crate) fn initial_configuration_of(&self, node: usize) -> Configuration {
        let is_initial_member = self.initial.contains(self.ids[node]);
        if is_initial_member { self.initial.clone() } else { Configuration::default() }
    }

    /// Draws whether a starting node enables lease reads. It always does on its first start and
    /// after a start without them, if the run uses lease reads.
    pub(crate) fn draw_uses_lease_reads(&mut self, node: usize) -> bool {
        let is_off = !self.had_lease_reads_off[node]
            && self.lease_toggle_random.chance(self.profile.lease_toggle_rate);
        self.had_lease_reads_off[node] = is_off;
        self.profile.has_lease_reads && !is_off
    }

    /// Records the coverage marks for the initial configuration.
    pub(crate) fn mark_bootstrap(&mut self) {
        if self.profile.write_quorum.is_some() {
            self.mark(Mark::OtherQuorums);
        }
        if self.profile.has_witness {
            self.mark(Mark::Witness);
        }
    }

    /// Records the coverage marks for the outcome of a membership change.
    pub(crate) fn mark_reconfiguration(
        &mut self,
        before: &Configuration,
        changes: &[Change],
        outcome: Result<LogId, ReconfigureError>,
    ) {
        match outcome {
            Ok(_) => {
                changes.iter().for_each(|change| self.mark_accepted_change(before, change, changes))
            }
            Err(ReconfigureError::NotLeader(_)) => self.mark(Mark::ChangeNotHere),
            Err(ReconfigureError::NotYet) => self.mark(Mark::ChangeTooEarly),
            Err(ReconfigureError::UnderWay(_) | ReconfigureError::Transferring) => {
                self.mark(Mark::ChangeUnderWay);
            }
            Err(ReconfigureError::Behind { .. }) => self.mark(Mark::LearnerBehind),
            Err(ReconfigureError::InvalidChange(InvalidChange::WasRemoved(_))) => {
                self.mark(Mark::RemovedNameRefused);
            }
            Err(ReconfigureError::InvalidChange(_)) => {}
        }
    }

    fn mark_accepted_change(
        &mut self,
        before: &Configuration,
        change: &Change,
        changes: &[Change],
    ) {
        let adds = |change: &Change| matches!(change, Change::AddVoter { .. });
        self.mark(match change {
            Change::AddLearner { .. } => Mark::LearnerAdded,
            Change::AddWitness { .. } => Mark::WitnessAdded,
            Change::Promote { .. } => Mark::LearnerPromoted,
            Change::Remove { node } if before.is_learner(*node) => Mark::LearnerRemoved,
            Change::Remove { .. } if changes.iter().any(adds) => Mark::MemberReplaced,
            Change::AddVoter { .. } | Change::Remove { .. } => Mark::JointBegun,
            Change::SetMetadata { .. } => Mark::CardChanged,
        });
    }

    /// Adds a line about a node to the timeline.
    pub(crate) fn log_to_timeline(&mut self, node: usize, what: impl FnOnce() -> String) {
        let id = self.ids[node];
        self.timeline.push_line(self.now, || NodeLine(id, what()).to_string());
    }

    /// Draws the latency of one disk job.
    pub(crate) fn draw_disk_latency(&mut self, node: usize, lane: Lane) -> Duration {
        let (least, most) = self.profile.timing.write;
        let usual = self.random.duration(least, most);
        if self.is_slow[node][lane as usize] { usual * 20 } else { usual }
    }

    /// Sends a message through the simulated network.
    pub(crate) fn send<M: Message>(&mut self, from: usize, to: NodeId, message: &M) {
        let to = usize::try_from(to.number() - 1).expect("nodes are numbered from one");
        let injector = &mut self.injector;
        let now = self.now;
        let should_inject = |fault| {
            injector.should_inject(now, fault, || format!("n{} → n{} {message}", from + 1, to + 1))
        };
        let delivery = self.network.route(now, from, to, should_inject);
        self.messages += 1;
        if let Some(sent) = &mut self.sent {
            message.encode(&mut Writer(sent.push_mut(Vec::new())));
        }
        self.log_to_timeline(from, || {
            format!("→ n{} {message} {}", to + 1, DeliveryDisplay(delivery))
        });
        let (first, second) = match delivery {
            Delivery::Cut => return self.mark(Mark::MessageCut),
            Delivery::Lost => return self.mark(Mark::MessageLost),
            Delivery::Once(at) => (at, None),
            Delivery::Twice(first, second) => {
                self.mark(Mark::MessageDuplicated);
                (first, Some(second))
            }
        };
        self.buffer.clear();
        message.encode(&mut Writer(&mut self.buffer));
        let bytes: Rc<[u8]> = self.buffer.as_slice().into();
        let link = &mut self.links[from][to];
        link.sent += 1;
        let number = link.sent;
        if let Some(second) = second {
            let bytes = Rc::clone(&bytes);
            self.queue.push(second, Event::Deliver { to, from, number, sent: now, bytes });
        }
        self.queue.push(first, Event::Deliver { to, from, number, sent: now, bytes });
    }

    /// Records the arrival of a message for coverage and the trace hash.
    pub(crate) fn record_arrival(&mut self, from: usize, to: usize, number: u64, bytes: &[u8]) {
        let link = &mut self.links[from][to];
        if number < link.arrived {
            self.mark(Mark::MessageReordered);
        } else {
            link.arrived = number;
        }
        self.trace.write_bytes(bytes);
    }
}

struct DeliveryDisplay(Delivery);

impl std::fmt::Display for DeliveryDisplay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Delivery::Cut => f.write_str("(cut)"),
            Delivery::Lost => f.write_str("(lost)"),
            Delivery::Once(at) => write!(f, "(at {at})"),
            Delivery::Twice(first, second) => write!(f, "(at {first} and {second})"),
        }
    }
}
