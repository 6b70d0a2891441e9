//! A test cluster that only does what a script commands.
//!
//! Clocks, disks and the network are explicit. Each node's clock advances only on command. Messages
//! stay in flight until they are delivered, dropped or duplicated. Writes become durable
//! immediately or on command.
//!
//! The output:
//! - `n1@3 follower of n2`: a node's new role, in term 3.
//! - `n1@3 → n2 Vote last=4@2/n1`: a message sent in term 3. Entry 4 is from term 2, led by n1.
//! - `n1 holds → n2 ... after op5`: a message waits until write 5 is durable.
//! - `n1 write op5 promise 3/n1; append 5@3/n1 x=1`: a write was issued.
//! - `n1 durable op5`: the write is durable (shown only for manual disks).
//! - `n1 commit 5: 5@3/n1 x=1`: entries were committed and applied.
//! - `n1 read 7 gives [x=1]`: a read was served.
//! - `n1 members by 9: n1 n2 => n1 n2 n4 +n5 -n3`: entry 9 is a joint configuration from the voters
//!   n1 and n2 to three voters. n5 is a learner, and n3 was removed.
//!
//! After every command the cluster checks that no term has two leaders, and that no two nodes
//! commit different entries at one index.

mod command;
mod disk;
mod interrupt;
mod member;
mod model;
mod network;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write as _;
use std::num::NonZero;

use althing_consensus::replication::{Bug, Options, Protocol};
use althing_consensus::{MembershipStatus, Role};
use althing_core::{Ballot, Change, Configuration, Entry, Index, LogId, NodeId, Payload, Time};

use command::{BallotArg, Command, Mode, Node, Order, Span};
use disk::Disk;
use member::{Effects, Member, SnapshotConfigurations, show_entries, show_role};
use network::{Envelope, Network, Selection};

/// Maximum number of messages that `stabilize` delivers.
const DELIVERIES_MAX: usize = 10_000;

/// The cluster that a script controls.
#[derive(Clone)]
pub(crate) struct Cluster<P: Protocol> {
    members: BTreeMap<NodeId, Member<P>>,
    network: Network<P>,
    options: Options,
    bug: Option<Bug>,
    /// The leader of each epoch.
    leaders: BTreeMap<Ballot, NodeId>,
    /// The entries that any node has committed.
    chosen: BTreeMap<Index, Entry>,
}

impl<P: Protocol> Default for Cluster<P> {
    fn default() -> Self {
        Self {
            members: BTreeMap::new(),
            network: Network::default(),
            options: Options::default(),
            bug: None,
            leaders: BTreeMap::new(),
            chosen: BTreeMap::new(),
        }
    }
}

impl<P: Protocol> Cluster<P> {
    /// Creates a cluster whose replicas have a planted bug.
    #[cfg(feature = "planted-bugs")]
    pub(crate) fn with_bug(bug: Bug) -> Self {
        Self { bug: Some(bug), ..Self::default() }
    }

    fn build(
        &mut self,
        initial_members: &Configuration,
        waiting: u64,
        options: Options,
        chunk_bytes: usize,
    ) {
        let nodes = initial_members.members().count() as u64;
        *self = Self { options, bug: self.bug, ..Self::default() };
        let snapshot_configurations = SnapshotConfigurations::default();
        for id in (1..=nodes + waiting).filter_map(NodeId::new) {
            let initial = if initial_members.contains(id) {
                initial_members
            } else {
                &Configuration::default()
            };
            let snapshot_configurations = SnapshotConfigurations::clone(&snapshot_configurations);
            let mut member = Member::new(id, initial.clone(), snapshot_configurations, chunk_bytes);
            member.start(&self.options);
            self.members.insert(id, member);
        }
    }

    fn member(&mut self, node: NodeId) -> Result<&mut Member<P>, String> {
        self.members.get_mut(&node).ok_or_else(|| format!("there is no {node}"))
    }

    fn running(&mut self, node: NodeId) -> Result<&mut Member<P>, String> {
        let member = self.member(node)?;
        if member.is_alive() { Ok(member) } else { Err(format!("{node} is dead")) }
    }

    fn plant(&mut self, node: NodeId, rounds: &[BallotArg]) -> Result<String, String> {
        let entries = rounds.iter().zip(1..).map(|(BallotArg(ballot), index)| Entry {
            id: LogId::new(*ballot, Index(index)),
            payload: Payload::Command(format!("e{index}={ballot}").into_bytes().into()),
        });
        let mut entries: Vec<Entry> = entries.collect();
        if self.running(node)?.status().is_some_and(|it| it.configuration.is_witness(node)) {
            entries.iter_mut().for_each(Entry::withhold);
        }
        let disk = Disk::with_entries(entries);
        let options = self.options.clone();
        let member = self.running(node)?;
        member.disk = disk;
        member.start(&options);
        Ok(String::new())
    }

    /// Checks the safety invariants after a node's step, and puts its messages on the network.
    fn record_effects(&mut self, effects: Effects<P>) -> String {
        let Effects { mut lines, sent, committed } = effects;
        for entry in committed {
            let chosen = self.chosen.entry(entry.id.index).or_insert_with(|| entry.clone());
            if chosen.payload == Payload::Withheld {
                chosen.payload = entry.payload.clone();
            }
            let same = chosen.id == entry.id
                && (chosen.payload == entry.payload || entry.payload == Payload::Withheld);
            assert!(same, "two entries were committed: {chosen:?} and {entry:?}");
        }
        for member in self.members.values() {
            let Some(status) = member.status() else { continue };
            if status.role == Role::Leader {
                let leader = *self.leaders.entry(P::epoch(status.promise)).or_insert(member.id);
                assert_eq!(leader, member.id, "two leaders in {}", status.promise);
            }
        }
        for envelope in sent {
            let line = envelope.to_string();
            if !self.network.send(envelope) {
                lines = lines.replace(&format!("{line}\n"), &format!("{line} (cut off)\n"));
            }
        }
        lines
    }

    fn deliver(&mut self, envelopes: Vec<Envelope<P>>) -> String {
        let mut lines = String::new();
        for envelope in envelopes {
            let from = envelope.from;
            let to = envelope.to;
            let reaches = self.network.reaches(from, to);
            match self.members.get_mut(&to).filter(|member| reaches && member.is_alive()) {
                Some(member) => {
                    let effects = member.receive(vec![envelope]);
                    lines.push_str(&self.record_effects(effects));
                }
                None => writeln!(lines, "lost: {envelope}").expect("writing to a String"),
            }
        }
        lines
    }

    /// Delivers messages so that each node receives all of its messages before it is drained.
    fn deliver_together(&mut self, envelopes: Vec<Envelope<P>>) -> String {
        let mut lines = String::new();
        let mut arrived: BTreeMap<NodeId, Vec<Envelope<P>>> = BTreeMap::new();
        for envelope in envelopes {
            arrived.entry(envelope.to).or_default().push(envelope);
        }
        for (to, envelopes) in arrived {
            let Some(member) = self.members.get_mut(&to) else { continue };
            let effects = member.receive(envelopes);
            lines.push_str(&self.record_effects(effects));
        }
        lines
    }

    fn stabilize(&mut self) -> Result<String, String> {
        let mut lines = String::new();
        let one = Selection { count: Some(1), ..Selection::default() };
        for _ in 0..DELIVERIES_MAX {
            let next = self.network.take(&one);
            if next.is_empty() {
                return Ok(lines);
            }
            lines.push_str(&self.deliver(next));
        }
        Err("the cluster never stabilizes".to_owned())
    }

    fn tick(
        &mut self,
        nodes: &[Node],
        until: impl Fn(&Member<P>) -> Time,
    ) -> Result<String, String> {
        let mut lines = String::new();
        for node in self.named(nodes) {
            let member = self.member(node)?;
            let now = until(member);
            let effects = member.tick(now);
            lines.push_str(&self.record_effects(effects));
        }
        Ok(lines)
    }

    /// Returns the given nodes, or all nodes if none is given.
    fn named(&self, nodes: &[Node]) -> Vec<NodeId> {
        if nodes.is_empty() {
            self.members.keys().copied().collect()
        } else {
            nodes.iter().map(|Node(node)| *node).collect()
        }
    }

    fn show(
        &mut self,
        nodes: &[Node],
        show: impl Fn(&mut Member<P>) -> String,
    ) -> Result<String, String> {
        let mut lines = String::new();
        for node in self.named(nodes) {
            let shown = show(self.member(node)?);
            writeln!(lines, "{shown}").expect("writing to a String");
        }
        Ok(lines)
    }

    /// Executes a read-only command.
    fn inspect(&mut self, command: &Command) -> Result<String, String> {
        match command {
            Command::Messages => {
                let lines = self.network.in_flight().iter().map(|envelope| format!("{envelope}\n"));
                Ok(lines.collect())
            }
            Command::Log(nodes) => self.show(nodes, |member| {
                let (begin, entries) = member.entries();
                let begin =
                    if begin == LogId::ZERO { String::new() } else { format!("({begin}) ") };
                format!("{} log {begin}{}", member.id, show_entries(&entries)).trim_end().to_owned()
            }),
            Command::Status(nodes) => self.show(nodes, |member| describe(member)),
            Command::State(nodes) => self.show(nodes, |member| {
                let state = member.state();
                format!("{} state after {} [{state}]", member.id, state.at)
            }),
            _ => unreachable!("not a read-only command"),
        }
    }

    fn set_disk(&mut self, mode: Mode, nodes: &[Node]) -> Result<String, String> {
        let mut lines = String::new();
        for node in self.named(nodes) {
            let member = self.member(node)?;
            member.mode = mode;
            if mode == Mode::Auto {
                let effects = member.persist(usize::MAX);
                lines.push_str(&self.record_effects(effects));
            }
        }
        Ok(lines)
    }

    fn apply_input(
        &mut self,
        Node(node): Node,
        input: impl FnOnce(&mut Member<P>) -> Effects<P>,
    ) -> Result<String, String> {
        let effects = input(self.running(node)?);
        Ok(self.record_effects(effects))
    }
}

impl<P: Protocol> goldenscript::Runner for Cluster<P> {
    type Command = Command;

    #[expect(clippy::too_many_lines, reason = "one arm for each command of a script")]
    fn run(
        &mut self,
        command: &Command,
        _context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let output = match command {
            Command::Cluster { nodes, waiting, write_quorum, witness, .. } => {
                let initial_members =
                    initial_configuration(*nodes).with_witness(witness.map(|Node(node)| node));
                let initial_members =
                    initial_members.with_write_quorum(write_quorum.and_then(NonZero::new));
                let (options, chunk_bytes) = options(command, self.bug);
                self.build(&initial_members, waiting.unwrap_or(0), options, chunk_bytes);
                String::new()
            }
            Command::Plant(Node(node), rounds) => self.plant(*node, rounds)?,
            Command::Disk(mode, nodes) => self.set_disk(*mode, nodes)?,
            Command::Persist(node, count) => {
                let count = count.unwrap_or(usize::MAX);
                self.apply_input(*node, |member| member.persist(count))?
            }
            Command::Tick(Span(span), nodes) => self.tick(nodes, |member| member.now() + *span)?,
            Command::Timeout(node) => {
                self.tick(&[*node], |member| member.wake_at().max(member.now()))?
            }
            Command::Heartbeat(node) => {
                let interval = self.options.heartbeat_interval;
                self.tick(&[*node], |member| member.now() + interval)?
            }
            Command::Deliver { together, .. } => {
                let envelopes = self.network.take(&selection(command));
                if *together { self.deliver_together(envelopes) } else { self.deliver(envelopes) }
            }
            Command::Drop { .. } => {
                let envelopes = self.network.take(&selection(command));
                envelopes.iter().map(|envelope| format!("lost: {envelope}\n")).collect()
            }
            Command::Duplicate { .. } => {
                let copies = self.network.duplicate(&selection(command));
                copies.iter().map(|envelope| format!("twice: {envelope}\n")).collect()
            }
            Command::Stabilize => self.stabilize()?,
            Command::Isolate(nodes) => {
                self.network.isolate(nodes.iter().map(|Node(node)| *node).collect());
                String::new()
            }
            Command::Heal => {
                self.network.isolate(BTreeSet::new());
                String::new()
            }
            Command::Propose(node, pairs) => {
                let commands: Vec<String> =
                    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
                self.apply_input(*node, |member| member.propose(&commands))?
            }
            Command::Read(node) => self.apply_input(*node, Member::read)?,
            Command::Change(node, steps) => {
                let changes = steps.iter().map(change).collect::<Result<Vec<_>, _>>()?;
                self.apply_input(*node, |member| member.change(&changes))?
            }
            Command::Transfer(node, Node(to)) => {
                self.apply_input(*node, |member| member.transfer(*to))?
            }
            Command::Crash(Node(node)) => {
                self.running(*node)?.crash();
                String::new()
            }
            Command::Restart(Node(node)) => {
                let options = self.options.clone();
                let member = self.member(*node)?;
                member.start(&options);
                describe(member) + "\n"
            }
            Command::Snapshot(node) => self.apply_input(*node, Member::snapshot)?,
            Command::Messages | Command::Log(_) | Command::Status(_) | Command::State(_) => {
                self.inspect(command)?
            }
        };
        Ok(output)
    }
}

/// Returns an initial configuration with this number of voters.
fn initial_configuration(nodes: u64) -> Configuration {
    Configuration::of((1..=nodes).filter_map(NodeId::new))
}

fn change((step, Node(node)): &(String, Node)) -> Result<Change, String> {
    let metadata = node.to_string().into_bytes().into();
    let node = *node;
    Ok(match step.as_str() {
        "add" => Change::AddVoter { node, metadata },
        "learner" => Change::AddLearner { node, metadata },
        "witness" => Change::AddWitness { node, metadata },
        "promote" => Change::Promote { node },
        "remove" => Change::Remove { node },
        "metadata" => Change::SetMetadata { node, metadata },
        _ => return Err(format!("unknown membership change step {step:?}")),
    })
}

fn options(command: &Command, bug: Option<Bug>) -> (Options, usize) {
    let Command::Cluster {
        append_bytes,
        window_messages,
        window_bytes,
        uncommitted_bytes,
        keep_bytes,
        transfer_keep_bytes,
        lease_drift,
        chunk_bytes,
        ..
    } = command
    else {
        unreachable!("not a cluster command")
    };
    let default = Options::default();
    let options = Options {
        append_bytes_max: append_bytes.unwrap_or(default.append_bytes_max),
        window_messages: window_messages.unwrap_or(default.window_messages),
        window_bytes: window_bytes.unwrap_or(default.window_bytes),
        uncommitted_bytes_max: uncommitted_bytes.unwrap_or(default.uncommitted_bytes_max),
        keep_bytes: keep_bytes.unwrap_or(0),
        transfer_keep_bytes: transfer_keep_bytes.unwrap_or(0),
        lease_drift: *lease_drift,
        bug,
        ..default
    };
    (options, chunk_bytes.unwrap_or(1 << 10))
}

fn selection(command: &Command) -> Selection {
    let id = |node: &Option<Node>| node.map(|Node(node)| node);
    match command {
        Command::Deliver { to, from, kind, count, order, .. }
        | Command::Drop { to, from, kind, count, order } => Selection {
            to: id(to),
            from: id(from),
            kind: kind.clone(),
            count: *count,
            order: order.unwrap_or_default(),
        },
        Command::Duplicate { to, from, kind, count } => Selection {
            to: id(to),
            from: id(from),
            kind: kind.clone(),
            count: *count,
            order: Order::Oldest,
        },
        _ => unreachable!("not a command that selects messages"),
    }
}

/// Formats a status, such as `n1@2 leader last=5@2/n1 durable=4 commit=4 matched=[n2:4 n3:5]`.
fn describe<P: Protocol>(member: &Member<P>) -> String {
    let Some(status) = member.status() else { return format!("{} is dead", member.id) };
    let mut text = show_role(member.id, &status);
    if let Some(vote) = status.promise.node {
        let what = if P::epoch(status.promise) == status.promise { "ballot" } else { "vote" };
        write!(text, " {what}={vote}").expect("writing to a String");
    }
    write!(text, " last={} durable={} commit={}", status.last, status.durable, status.commit)
        .expect("writing to a String");
    if status.role == Role::Leader {
        let matched = status.matched.iter().map(|(node, index)| format!("{node}:{index}"));
        let matched = matched.collect::<Vec<_>>().join(" ");
        write!(text, " matched=[{matched}]").expect("writing to a String");
    }
    if status.membership != MembershipStatus::Voter {
        write!(text, " {:?}", status.membership).expect("writing to a String");
    }
    text
}
