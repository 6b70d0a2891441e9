//! The scenes of the lab: what each simulates, its worked example, and the goal of each mission.

use std::collections::VecDeque;

use althing_atomic_commit::three_phase::Termination;
use althing_consensus::replication;
use althing_core::Time;

use super::models::{Commitment, Locking, Network, Ordering, Synod, Topology, Variant};
use super::{Action, Note, Setup, Status, Stepper, View};
use crate::world::Cluster;
use crate::{Bug, Consensus, Options, PaxosProtocol, RaftProtocol};

/// With this seed, A is the first leader of three or five nodes, and B the second of three.
const SEED: u64 = 2;

/// The lab's module with planted bugs leaves everything but Raft out, which keeps the page small.
const HAS_ONLY_RAFT: bool = cfg!(all(feature = "planted-bugs", target_arch = "wasm32"));

type Scene = (Box<dyn Stepper>, VecDeque<(Time, Action)>);

pub(super) fn build(setup: &Setup) -> Result<Scene, String> {
    let (stepper, script) = match setup {
        Setup::Scene(name) => scene(name)?,
        Setup::Seed(seed, options) => match options.consensus {
            Consensus::Raft => (boxed(Cluster::drawn(*seed, options, RaftProtocol::new)), ""),
            Consensus::Paxos if HAS_ONLY_RAFT => return Err("planted bugs need Raft".to_owned()),
            Consensus::Paxos => (boxed(Cluster::drawn(*seed, options, PaxosProtocol::new)), ""),
        },
    };
    let timed = script.split_whitespace().map(|item| {
        let (millis, action) = item.split_once(':').expect("it has a time");
        let at = Time::from_nanos(millis.parse::<u64>().expect("it is a number") * 1_000_000);
        (at, action.parse().expect("it is an action"))
    });
    Ok((stepper, timed.collect()))
}

/// Returns a scene and its script, which has actions by their time in milliseconds.
fn scene(name: &str) -> Result<(Box<dyn Stepper>, &'static str), String> {
    let raft = |nodes, bug| {
        let options = Options { nodes: Some(nodes), bug, is_strict: false, ..Options::default() };
        boxed(Cluster::manual(SEED, &options, RaftProtocol::new))
    };
    let three_phase = |termination| boxed(Network::new(Commitment::three_phase(termination)));
    let locking = |variant| boxed(Network::new(Locking::new(variant)));
    Ok(match name {
        "lost-write" => {
            let name = Bug::Consensus(replication::Bug::MiscountsQuorum).to_string();
            let buggy = raft(3, Some(planted_bug(&name.replace(' ', "."))?));
            (boxed(Mission(buggy, |view| violates(view, "Linearizability"))), "")
        }
        _ if HAS_ONLY_RAFT => return Err(format!("the scene `{name}` has no planted bug")),
        "client-server" => (boxed(Network::new(Topology::client_server())), ""),
        "peer-to-peer" => (boxed(Network::new(Topology::peer_to_peer())), ""),
        "queue" => (boxed(Network::new(Topology::queue())), "0:kill.2 1200:start.2"),
        "cap" => (
            raft(3, None),
            "3000:write.0 3600:cut.2 3700:write.0 4200:peek.2 4300:read.2 4400:read.0",
        ),
        "base" => (
            raft(5, None),
            "2400:write.0 3000:cut.3 3000:cut.4 3100:write.0 3600:peek.4 3700:join.3 3700:join.4 \
             5000:peek.4",
        ),
        "2pc" => (boxed(Network::new(Commitment::two_phase())), ""),
        "2pc-blocks" => (boxed(Network::new(Commitment::two_phase())), "200:kill.0"),
        "3pc" => (three_phase(Termination::Reachable), "400:kill.0"),
        "3pc-splits" => (three_phase(Termination::Reachable), "300:cut.0"),
        "3pc-quorum" => (three_phase(Termination::Quorum), "300:cut.0 4000:join.0"),
        "lock" => (locking(Variant::Unfenced), "400:pause.0 2600:resume.0"),
        "lock-fenced" => (locking(Variant::Fenced), "400:pause.0 2600:resume.0"),
        "redis-lock" => (locking(Variant::Naive), ""),
        "saga" => (boxed(Network::new(Ordering::new())), ""),
        "saga-refused" => (boxed(Network::new(Ordering::new())), "0:refuse.3"),
        "paxos" => (boxed(Network::new(Synod::new())), "0:begin.0"),
        "paxos-rivals" => (boxed(Network::new(Synod::new())), "0:begin.0 330:begin.1"),
        "multi-paxos" => {
            let options = Options { nodes: Some(3), ..Options::default() };
            (boxed(Cluster::manual(SEED, &options, PaxosProtocol::new)), "3000:write.0")
        }
        "raft" => (raft(3, None), "3000:write.0 3800:kill.0 7000:write.1"),
        "raft-five" => (raft(5, None), ""),
        "two-leaders" => (boxed(Mission(raft(3, None), has_two_leaders)), ""),
        "split" => {
            let goal = |view: &View| violates(view, "Agreement");
            (boxed(Mission(three_phase(Termination::Reachable), goal)), "")
        }
        _ => return Err(format!("there is no scene `{name}`")),
    })
}

/// Returns the planted bug with this name in a link.
pub(super) fn planted_bug(name: &str) -> Result<Bug, String> {
    #[cfg(feature = "planted-bugs")]
    let bugs = crate::mutants::catalogue().into_iter().map(|mutant| mutant.bug);
    #[cfg(not(feature = "planted-bugs"))]
    let bugs = std::iter::empty::<Bug>();
    let found = bugs.into_iter().find(|bug| bug.to_string().replace(' ', ".") == name);
    found.ok_or_else(|| format!("this build has no planted bug `{name}`"))
}

fn boxed(stepper: impl Stepper + 'static) -> Box<dyn Stepper> {
    Box::new(stepper)
}

fn has_two_leaders(view: &View) -> bool {
    let running = view.nodes.iter().filter(|node| node.status != Status::Down);
    running.filter(|node| node.role == "leader").count() >= 2
}

fn violates(view: &View, name: &str) -> bool {
    view.checks.iter().any(|check| check.name == name && check.violation.is_some())
}

/// A scene with a goal.
struct Mission(Box<dyn Stepper>, fn(&View) -> bool);

impl Stepper for Mission {
    fn next_at(&self) -> Option<Time> {
        self.0.next_at()
    }

    fn step(&mut self) -> Option<Note> {
        self.0.step()
    }

    fn act(&mut self, action: &Action, at: Time) -> Option<Note> {
        self.0.act(action, at)
    }

    fn view(&self) -> View {
        let view = self.0.view();
        View { is_won: Some(self.1(&view)), ..view }
    }
}
