//! The machines of both clusters, and the connections between them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use althing_consensus::Replica as _;
use althing_consensus::replication::{Message, Protocol};
use althing_core::{NodeId, Random, Time};
use althing_storage::recognition::Relation;

use super::node::{Node, id_of};
use super::{FIRST, Harm, SECOND};
use crate::disk::{CrashKind, SimDisk};

const TICK: Duration = Duration::from_millis(10);

pub(super) struct Site<P: Protocol> {
    pub(super) random: Random,
    /// The probability that a member's address leads to its namesake.
    pub(super) misdirection: f64,
    has_identities: bool,
    /// The machines that have run an older version together, and so have published themselves.
    published: Vec<usize>,
    now: Time,
    disks: Vec<SimDisk>,
    nodes: BTreeMap<usize, Node<P>>,
    /// By the machine that has dialed, and the member that it meant.
    connections: BTreeMap<(usize, NodeId), Connection<P>>,
}

struct Connection<P: Protocol> {
    to: usize,
    messages: VecDeque<Message<P>>,
}

impl<P: Protocol> Site<P> {
    pub(super) fn new(seed: u64, has_identities: bool) -> Self {
        let mut random = Random::new(seed);
        let disks =
            FIRST.iter().chain(&SECOND).map(|_| SimDisk::new(random.fork(), true)).collect();
        Self {
            random,
            misdirection: 0.0,
            has_identities,
            published: Vec::new(),
            now: Time::ZERO,
            disks,
            nodes: BTreeMap::new(),
            connections: BTreeMap::new(),
        }
    }

    /// Runs these machines with faults. Then each must commit, and have an identity.
    pub(super) fn run(&mut self, machines: &[usize]) -> Result<(), Harm> {
        self.disturb(machines, 300)?;
        self.settle(machines)?;
        let before: Vec<_> = self.nodes.values().map(|node| node.replica.status().commit).collect();
        self.settle(machines)?;
        let is_well = self.nodes.values().zip(before).all(|(node, before)| {
            node.replica.status().commit > before
                && node.record.identity().is_some() == self.has_identities
        });
        if is_well { Ok(()) } else { Err(Harm::Stuck) }
    }

    /// Like [`Self::run`], without identities. The machines are stopped afterwards.
    pub(super) fn run_older_version(&mut self, machines: &[usize]) -> Result<(), Harm> {
        let has_identities = std::mem::take(&mut self.has_identities);
        self.run(machines)?;
        self.has_identities = has_identities;
        self.published.extend(machines);
        self.disturb(&[], 1)
    }

    /// Runs only these machines, with crashes and broken connections.
    pub(super) fn disturb(&mut self, machines: &[usize], ticks: u32) -> Result<(), Harm> {
        for _ in 0..ticks {
            for machine in 0..self.disks.len() {
                let must_stop = !machines.contains(&machine) || self.random.chance(0.005);
                if must_stop && self.nodes.remove(&machine).is_some() {
                    self.disks[machine].crash(CrashKind::PowerLoss);
                    self.connections.retain(|(from, _), open| ![*from, open.to].contains(&machine));
                }
            }
            self.connections.retain(|_, _| !self.random.chance(0.02));
            self.tick(machines)?;
        }
        Ok(())
    }

    fn settle(&mut self, machines: &[usize]) -> Result<(), Harm> {
        (0..400).try_for_each(|_| self.tick(machines))
    }

    fn tick(&mut self, machines: &[usize]) -> Result<(), Harm> {
        self.now = self.now + TICK;
        for &machine in machines {
            let starts = !self.nodes.contains_key(&machine) && self.random.chance(0.05);
            if starts {
                let disk = self.disks[machine].clone();
                self.nodes.insert(machine, Node::start(machine, disk, &mut self.random, self.now));
            }
            let Some(node) = self.nodes.get_mut(&machine) else { continue };
            if self.has_identities {
                node.propose_identity(&mut self.random, self.now);
                if starts || self.random.chance(0.1) {
                    node.save_record();
                }
            }
            node.step(&mut self.random, self.now)?;
            while let Some((member, message)) = node.outbox.pop() {
                if let Some(connection) = self.connections.get_mut(&(machine, member)) {
                    connection.messages.push_back(message);
                }
            }
            let is_misdirected = self.random.chance(self.misdirection);
            let cluster = if FIRST.contains(&machine) == is_misdirected { SECOND } else { FIRST };
            let to = cluster[self.random.below(cluster.len() as u64) as usize];
            self.dial(machine, to)?;
        }
        self.deliver();
        Ok(())
    }

    fn dial(&mut self, from: usize, to: usize) -> Result<(), Harm> {
        let is_needed =
            id_of(from) != id_of(to) && !self.connections.contains_key(&(from, id_of(to)));
        if !is_needed || !self.nodes.contains_key(&to) {
            return Ok(());
        }
        let [hello, response] = [(from, to), (to, from)].map(|(machine, peer)| {
            let node = &self.nodes[&machine];
            let latest = node.replica.status().configuration;
            node.record.introduce(id_of(peer), &latest, self.published.contains(&machine))
        });
        let relation = hello.relation(response);
        let last = self.nodes[&from].replica.status().last.index;
        if self.nodes[&to].positions.position_beyond(id_of(from), last).is_some() {
            return if relation == Relation::Trusted { Err(Harm::Stopped) } else { Ok(()) };
        }
        if relation != Relation::Strangers {
            self.nodes
                .entry(from)
                .and_modify(|node| node.record.meet(id_of(to), response.stored()));
            self.connections
                .insert((from, id_of(to)), Connection { to, messages: VecDeque::new() });
        }
        Ok(())
    }

    fn deliver(&mut self) {
        self.connections.retain(|(from, _), connection| {
            if self.random.chance(0.3) {
                return true;
            }
            let stored = self.nodes[from].record.identity();
            let node = self.nodes.get_mut(&connection.to).expect("a crash ends its connections");
            if node.record.contradicts(stored) {
                return false;
            }
            node.record.meet(id_of(*from), stored);
            for message in connection.messages.drain(..) {
                node.replica.receive(self.now, id_of(*from), message);
            }
            true
        });
    }
}
