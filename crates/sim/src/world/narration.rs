//! Describes a stepped cluster: its state, and the rule that each event applied.

use althing_consensus::replication::{self, Machine};
use althing_consensus::{Message as _, Replica as _, Role};
use althing_core::codec::Reader;
use althing_core::{Index, Payload, Time};
use althing_keyspace::{Command, Range};

use super::manual::{Cluster, ManualRequest};
use super::{Phase, State};
use crate::convert::{key_name, to_key_version};
use crate::linearizability::Action;
use crate::proposed_command::ProposedCommand;
use crate::shared::Event;
use crate::stepping::{Check, Entry, Flight, Node, NodeAction, Note, Request, Status, View};
use crate::{Invariant, Protocol};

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

/// An event, and the state of its node before it.
pub(super) struct Before {
    node: usize,
    cause: Cause,
    status: Option<althing_consensus::Status>,
    last_sequence: u64,
}

enum Cause {
    Message(Flight),
    Tick,
    Sync,
    Start,
    Other,
}

impl<P: Protocol<Replica = Machine<R>>, R: replication::Protocol> Cluster<P> {
    pub(super) fn observe_next_event(&self) -> Option<Before> {
        let queue = &self.world.shared.queue;
        let (at, mut event) = queue.peek()?;
        if let Event::Delayed { event: inner, .. } = event {
            event = inner;
        }
        let (node, cause) = match event {
            Event::Deliver { to, .. } => (*to, Cause::Message(self.flight(0, at, event)?)),
            Event::Tick { node, .. } => (*node, Cause::Tick),
            Event::LogWritten { node, .. } => (*node, Cause::Sync),
            Event::Started { node, .. } => (*node, Cause::Start),
            Event::Crash { node, .. } => (*node, Cause::Other),
            other => (other.target_node()?, Cause::Other),
        };
        Some(Before {
            node,
            cause,
            status: self.status(node),
            last_sequence: queue.last_sequence(),
        })
    }

    /// Derives the rule from the event, the change of the node's state, and what it has sent.
    pub(super) fn narrate(&self, before: Before) -> Option<Note> {
        let Before { node, cause, status, last_sequence } = before;
        let note = |rule| match &cause {
            Cause::Message(flight) => Note::about(rule, flight),
            _ => Note::new(rule, node),
        };
        let is_message = matches!(cause, Cause::Message(_));
        if self.world.nodes[node].backlog.is_some() {
            return is_message.then(|| note("waits"));
        }
        let (old, new) = match (status, self.status(node)) {
            (Some(old), Some(new)) => (old, new),
            (None, Some(_)) => return Some(note("recovers")),
            (Some(_), None) if self.is_disk_full[node] => return Some(note("disk-stops")),
            (Some(_), None) => return Some(note("crashes")),
            (None, None) => return is_message.then(|| note("lost")),
        };
        let queue = self.world.shared.queue.events().into_iter();
        let sent = queue.filter(|(id, ..)| *id > last_sequence);
        let sent: Vec<Flight> = sent.filter_map(|(id, at, it)| self.flight(id, at, it)).collect();
        let has_sent = |text: &str| sent.iter().any(|flight| flight.text.contains(text));
        let is_leader = new.role == Role::Leader;
        let rule = match &cause {
            _ if is_leader && old.role != Role::Leader => "elected",
            Cause::Tick if !is_leader && old.role == Role::Leader => "check-quorum",
            _ if !is_leader && old.role == Role::Leader => "steps-down",
            _ if is_leader && new.commit > old.commit => "commits",
            Cause::Tick if new.role == Role::Candidate && new != old || has_sent("PreVote ") => {
                "times-out"
            }
            Cause::Tick if has_sent("Append ") => "sends-heartbeat",
            Cause::Sync if new.durable > old.durable || !sent.is_empty() => "syncs",
            Cause::Message(flight) => {
                let from = Some(self.world.shared.ids[flight.route.0]);
                match flight.kind.as_str() {
                    "PreVote" if has_sent("granted=true") => "grants-pre-vote",
                    "PreVote" => "refuses-pre-vote",
                    "PreVoteReply" if new.promise > old.promise => "campaigns",
                    "PreVoteReply" | "VoteReply" | "Promise" => "counts-vote",
                    "Vote" if new.promise.node == from => "grants-vote",
                    "Vote" => "refuses-vote",
                    "Prepare" if new.promise.node == from => "promises-all",
                    "Append" | "Heartbeat" if has_sent("rejected") => "rejects-append",
                    "Append" | "Heartbeat" if new.leader != from => "ignores-old-leader",
                    "Append" if new.last != old.last => "appends",
                    "Append" | "Heartbeat" | "Commit" if new.commit > old.commit => "learns-commit",
                    "Append" | "Heartbeat" => "hears-heartbeat",
                    "AppendReply" if is_leader && flight.text.contains("rejected") => "backtracks",
                    "AppendReply" if is_leader => "records-match",
                    "Propose" if new.last != old.last => "appends-forwarded",
                    "Read" | "ReadReply" => "read-index",
                    "Snapshot" | "SnapshotReply" => "snapshot",
                    _ => "receives",
                }
            }
            _ => return None,
        };
        Some(note(rule))
    }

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
        View {
            now: shared.now,
            nodes: (0..self.world.nodes.len()).map(|node| self.node(node)).collect(),
            flights: self.flights(),
            requests: latest.iter().map(|request| self.request(request)).collect(),
            checks: invariants.into_iter().map(check).collect(),
            trace_hash: shared.trace.value(),
            ..View::default()
        }
    }

    pub(super) fn flights(&self) -> Vec<Flight> {
        let events = self.world.shared.queue.events().into_iter();
        events.filter_map(|(id, at, event)| self.flight(id, at, event)).collect()
    }

    pub(super) fn node(&self, index: usize) -> Node {
        let (shared, host) = (&self.world.shared, &self.world.nodes[index]);
        let count = self.world.nodes.len();
        let reached = (0..count).filter(|to| shared.network.is_connected(index, *to)).count();
        let mut node = Node {
            name: self.name(index),
            role: "node",
            status: match (&host.state, &host.backlog) {
                (State::Down, _) => Status::Down,
                (_, Some(_)) => Status::Paused,
                (_, None) => Status::Up,
            },
            is_cut_off: if self.is_manual { self.is_cut_off[index] } else { 2 * reached <= count },
            is_disk_full: self.is_disk_full[index],
            ..Node::default()
        };
        if let Some((server, status)) = host.server().zip(self.status(index)) {
            node.role = match status.role {
                Role::Follower => "follower",
                Role::Candidate => "candidate",
                Role::Leader => "leader",
            };
            let (round, vote) = (status.promise.round.to_string(), status.promise.node);
            let vote = vote.map(|vote| self.name(vote.number() as usize - 1)).unwrap_or_default();
            node.facts = match self.world.protocol.guarantee() {
                crate::LeaderGuarantee::PerTerm => vec![("term", round), ("vote", vote)],
                crate::LeaderGuarantee::PerBallot => vec![("promised", format!("{round}{vote}"))],
            };
            node.facts.extend(self.local_value(index).map(|value| ("x", value.to_string())));
            let first =
                status.last.index.0.saturating_sub(SHOWN_MAX as u64).max(status.begin.index.0);
            let entries = server.replica().log().entries_from(Index(first + 1));
            node.log = entries.map(|entry| describe_entry(entry, &status)).collect();
            let timer = host.clock.simulated_time_at(server.replica().wake_at());
            node.timer =
                Some(timer).filter(|_| status.role != Role::Leader && timer != Time::NEVER);
        }
        // The final check has consumed the history of a drawn run.
        if self.world.phase == Phase::Done {
            return node;
        }
        node.actions = node.faults();
        node.actions.push(if node.is_disk_full { NodeAction::Free } else { NodeAction::Fill });
        if self.is_manual && host.server().is_some() {
            node.actions.extend([NodeAction::Write, NodeAction::Read]);
            node.actions.extend((node.status == Status::Up).then_some(NodeAction::Peek));
        }
        node
    }

    pub(super) fn local_value(&self, node: usize) -> Option<u64> {
        let keyspace = self.world.nodes[node].server()?.keyspace();
        let found = keyspace.range(&Range::key(key_name(0).as_str())).ok()?;
        Some(to_key_version(found.kvs.first()?).value)
    }

    /// A drawn run has the names of the simulator's traces.
    fn name(&self, node: usize) -> String {
        let letter = char::from(b'A' + node as u8);
        if self.is_manual { letter.to_string() } else { self.world.shared.ids[node].to_string() }
    }

    fn status(&self, node: usize) -> Option<althing_consensus::Status> {
        self.world.nodes[node].server().map(|server| server.replica().status())
    }

    fn request(&self, request: &ManualRequest) -> Request {
        let (node, record) = match *request {
            ManualRequest::Sent { node, record } => (node, record),
            ManualRequest::Local { node, value, is_stale } => {
                let outcome = if is_stale { "stale" } else { "done" };
                return Request { node, action: NodeAction::Peek, value, outcome };
            }
        };
        let request = &self.world.requests[record];
        let operation = &request.operation;
        let outcome = match self.world.clients[operation.client as usize].pending_request {
            Some(_) => "pending",
            None if request.is_refused => "refused",
            None if operation.returned.is_some() => "done",
            None => "unknown",
        };
        let read = operation.observed.and_then(|it| it.seen_version()).flatten();
        let (action, value) = match operation.action {
            Action::Put { value } => (NodeAction::Write, Some(value)),
            _ => (NodeAction::Read, read.map(|version| version.value)),
        };
        Request { node, action, value, outcome }
    }

    fn flight(&self, id: u64, at: Time, event: &Event) -> Option<Flight> {
        let Event::Deliver { to, from, sent, bytes, .. } = event else { return None };
        let mut text = replication::Message::<R>::decode(&mut Reader::new(bytes)).ok()?.to_string();
        // Ballots name their node by its ID.
        for (node, id) in self.world.shared.ids.iter().enumerate().filter(|_| self.is_manual) {
            text = text.replace(&format!("/{id}"), &format!("/{}", self.name(node)));
        }
        // The epoch comes before the name of the type.
        let name = text.split(' ').nth(1)?;
        let kind = if name == "Append" && text.contains("entries=[]") { "Heartbeat" } else { name };
        Some(Flight { id, route: (*from, *to), times: (*sent, at), kind: kind.to_owned(), text })
    }
}

fn describe_entry(entry: &althing_core::Entry, status: &althing_consensus::Status) -> Entry {
    let text = match &entry.payload {
        Payload::Noop => String::new(),
        Payload::Command(bytes) => describe_put(bytes).unwrap_or_else(|| "…".to_owned()),
        Payload::Configuration(_) | Payload::Withheld => "…".to_owned(),
    };
    let (index, term) = (entry.id.index, entry.id.ballot.round);
    let (is_durable, is_committed) = (index <= status.durable, index <= status.commit);
    Entry { index: index.0, term, text, is_durable, is_committed }
}

fn describe_put(bytes: &[u8]) -> Option<String> {
    let command = Command::decode(ProposedCommand::decode(bytes).ok()?.command).ok()?;
    let Command::Put(put) = command else { return None };
    let value = std::str::from_utf8(put.value.as_bytes()).ok()?.split(' ').next()?;
    (put.key.as_bytes() == key_name(0).as_bytes()).then(|| format!("x={value}"))
}
