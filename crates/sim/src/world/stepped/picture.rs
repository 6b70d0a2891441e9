//! Describes the state of a stepped cluster as plain data.

use althing_consensus::replication::{Machine, Message};
use althing_consensus::{Message as _, Replica as _, Role};
use althing_core::codec::Reader;
use althing_core::{Index, Quorum as _, Time};

use super::Cluster;
use super::messages::{self, Rules};
use crate::shared::Event;
use crate::stepping::{Check, Entry, Flight, Node, NodeAction, Status, Tone, View};
use crate::world::{Phase, State};
use crate::{Invariant, LeaderGuarantee, Protocol};

/// Number of log entries, and of requests, in a view.
const SHOWN_MAX: usize = 8;

/// The invariants that a view lists even while they hold.
const LISTED_INVARIANTS: [Invariant; 5] = [
    Invariant::ElectionSafety,
    Invariant::LogMatching,
    Invariant::LeaderCompleteness,
    Invariant::StateMachineSafety,
    Invariant::Linearizability,
];

impl<P: Protocol<Replica = Machine<R>>, R: Rules> Cluster<P> {
    pub(super) fn describe(&self) -> View {
        let shared = &self.world.shared;
        let violations = shared.checker.violations();
        let mut invariants = LISTED_INVARIANTS.to_vec();
        for violation in violations {
            if !invariants.contains(&violation.invariant) {
                invariants.push(violation.invariant);
            }
        }
        let check = |invariant: Invariant| {
            let violation = violations.iter().find(|it| it.invariant == invariant);
            Check { name: invariant.to_string(), violation: violation.map(|it| it.detail.clone()) }
        };
        let latest = &self.requests[self.requests.len().saturating_sub(SHOWN_MAX)..];
        let mut nodes: Vec<Node> = (0..self.world.nodes.len()).map(|it| self.node(it)).collect();
        let leaders = (0..nodes.len()).filter_map(|node| self.status(node));
        let leader = leaders.filter(|it| it.role == Role::Leader).max_by_key(|it| it.promise);
        for (id, matched) in leader.into_iter().flat_map(|it| it.matched) {
            nodes[id.number() as usize - 1].matched = Some(matched.0);
        }
        View {
            now: shared.now,
            nodes,
            flights: self.flights(),
            requests: latest.iter().map(|request| self.request(request)).collect(),
            checks: invariants.into_iter().map(check).collect(),
            trace_hash: shared.trace.value(),
            ..View::default()
        }
    }

    pub(super) fn node(&self, index: usize) -> Node {
        let shared = &self.world.shared;
        let host = &self.world.nodes[index];
        let count = self.world.nodes.len();
        let reached = (0..count).filter(|to| shared.network.is_connected(index, *to)).count();
        let mut node = Node {
            name: self.name(index),
            role: "node",
            status: self.process_status(index),
            is_cut_off: self.partition.is_cut_off(index) || 2 * reached <= count,
            is_disk_full: self.is_disk_full[index],
            timer: self.election_deadline(index),
            ..Node::default()
        };
        if let Some(replica) = self.replica(index) {
            (node.role, node.tone) = match replica.status().role {
                Role::Follower => ("follower", Tone::Plain),
                Role::Candidate if replica.is_awaiting_votes() => ("candidate", Tone::Waiting),
                Role::Candidate => ("pre-candidate", Tone::Waiting),
                Role::Leader => ("leader", Tone::Active),
            };
            (node.facts, node.log) = (self.facts(index, replica), log(replica));
        } else if let Some(replica) = &host.crashed {
            node.log = log(replica).into_iter().filter(|entry| entry.is_durable).collect();
        }
        // The final check has consumed the history of a drawn run.
        if self.world.phase != Phase::Done {
            node.actions = self.actions(&node);
        }
        node
    }

    pub(super) fn process_status(&self, node: usize) -> Status {
        match (&self.world.nodes[node].state, &self.world.nodes[node].backlog) {
            (State::Down, _) => Status::Down,
            (_, Some(_)) => Status::Paused,
            (_, None) => Status::Up,
        }
    }

    fn actions(&self, node: &Node) -> Vec<NodeAction> {
        let mut actions = node.faults();
        if self.is_manual && node.role != "node" {
            let is_up = node.status == Status::Up;
            actions.extend([NodeAction::Write, NodeAction::Read]);
            actions.extend(is_up.then_some(NodeAction::Peek));
            actions.extend((is_up && node.role != "leader").then_some(NodeAction::TimeOut));
        }
        actions.push(if node.is_disk_full { NodeAction::Free } else { NodeAction::Fill });
        actions
    }

    fn facts(&self, index: usize, replica: &Machine<R>) -> Vec<(&'static str, String)> {
        let status = replica.status();
        let count = self.world.nodes.len();
        let is_raft = self.world.protocol.guarantee() == LeaderGuarantee::PerTerm;
        // A candidate stops counting at its first majority. A drawn run has other quorums.
        let won = (status.role == Role::Leader && self.is_manual).then_some(count / 2 + 1);
        let mut facts = vec![(R::UNIT, R::show(status.promise))];
        facts.extend(match replica.votes().or(won) {
            Some(votes) => {
                let name = match is_raft {
                    _ if won.is_none() && !replica.is_awaiting_votes() => "pre-votes",
                    true => "votes",
                    false => "promises",
                };
                let voters = status.configuration.voters().nodes().len();
                Some((name, format!("{votes}/{voters}")))
            }
            None => is_raft.then(|| {
                let vote = status.promise.node.map(|vote| self.name(vote.number() as usize - 1));
                ("vote", vote.unwrap_or_default())
            }),
        });
        facts.push(("x", self.local_value(index).map(|it| it.to_string()).unwrap_or_default()));
        facts
    }

    /// A drawn run has the names of the simulator's traces.
    pub(super) fn name(&self, node: usize) -> String {
        let letter = char::from(b'A' + node as u8);
        if self.is_manual { letter.to_string() } else { self.world.shared.ids[node].to_string() }
    }

    pub(super) fn flights(&self) -> Vec<Flight> {
        let events = self.world.shared.queue.events().into_iter();
        events.filter_map(|(id, at, event)| Some(self.flight(id, at, event)?.0)).collect()
    }

    pub(super) fn flight(&self, id: u64, at: Time, event: &Event) -> Option<(Flight, Message<R>)> {
        let Event::Deliver { to, from, sent, bytes, .. } = event else { return None };
        let message = Message::<R>::decode(&mut Reader::new(bytes)).ok()?;
        let commit = self.status(*from).map_or(Index::ZERO, |status| status.commit);
        let (label, tone) = messages::label(&message, commit);
        let flight = Flight {
            id,
            route: (*from, *to),
            times: (*sent, at),
            kind: messages::kind(&message.body),
            text: messages::content(&message),
            label,
            tone,
            is_blocked: self.partition.is_blocked(id),
        };
        Some((flight, message))
    }
}

fn log<R: Rules>(replica: &Machine<R>) -> Vec<Entry> {
    let status = replica.status();
    let first = status.last.index.0.saturating_sub(SHOWN_MAX as u64).max(status.begin.index.0);
    let describe = |entry: &althing_core::Entry| Entry {
        index: entry.id.index.0,
        term: entry.id.ballot.round,
        epoch: R::show(entry.id.ballot),
        text: messages::effect(entry),
        is_durable: entry.id.index <= status.durable,
        is_committed: entry.id.index <= status.commit,
    };
    replica.log().entries_from(Index(first + 1)).map(describe).collect()
}
