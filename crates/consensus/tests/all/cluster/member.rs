//! One node of the test cluster, and the driver for its replica.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use althing_consensus::replication::{Machine, Message, Options, Protocol};
use althing_consensus::{Chunk, ChunkOutcome, Output, ProposalId, ReadId, Replica, Role, Status};
use althing_core::{
    Acceptance, Change, Configuration, Entry, Index, LogId, NodeId, Op, Outbox, Record, Time,
};

use super::command::Mode;
use super::disk::{Disk, Snapshot};
use super::network::Envelope;
use super::state::{State, command};

/// Maximum drains per input before the node must be idle.
const DRAINS_MAX: usize = 100;

/// The configuration of every snapshot taken. A real server stores it in the snapshot file. Here it
/// is shared separately, so that scripts show only chunks of the state.
pub(super) type SnapshotConfigurations = Arc<Mutex<BTreeMap<LogId, Configuration>>>;

/// One node: a replica with its disk, clock and state machine.
#[derive(Clone)]
pub(super) struct Member<P: Protocol> {
    pub(super) id: NodeId,
    /// The initial configuration. Empty if the node waits to be added.
    initial: Configuration,
    snapshot_configurations: SnapshotConfigurations,
    /// `None` while the node is crashed.
    machine: Option<Machine<P>>,
    outbox: Outbox<Message<P>>,
    pub(super) disk: Disk,
    pub(super) mode: Mode,
    now: Time,
    state: State,
    /// The bytes of the snapshot being received.
    incoming: Vec<u8>,
    chunk_bytes: usize,
    /// Reads that wait for the state machine.
    ready: Vec<(ReadId, Index)>,
    shown: Option<(Role, u64, Option<NodeId>)>,
    requests: u64,
}

/// The effects of an input: script output, sent messages and committed entries.
pub(super) struct Effects<P: Protocol> {
    pub(super) lines: String,
    pub(super) sent: Vec<Envelope<P>>,
    pub(super) committed: Vec<Entry>,
}

impl<P: Protocol> Default for Effects<P> {
    fn default() -> Self {
        Self { lines: String::new(), sent: Vec::new(), committed: Vec::new() }
    }
}

impl<P: Protocol> Effects<P> {
    fn print(&mut self, line: impl std::fmt::Display) {
        writeln!(self.lines, "{line}").expect("writing to a String");
    }
}

impl<P: Protocol> Member<P> {
    pub(super) fn new(
        id: NodeId,
        initial: Configuration,
        snapshot_configurations: SnapshotConfigurations,
        chunk_bytes: usize,
    ) -> Self {
        Self {
            id,
            snapshot_configurations,
            initial,
            machine: None,
            outbox: Outbox::default(),
            disk: Disk::default(),
            mode: Mode::Auto,
            now: Time::ZERO,
            state: State::default(),
            incoming: Vec::new(),
            chunk_bytes,
            ready: Vec::new(),
            shown: None,
            requests: 0,
        }
    }

    /// Starts the replica from its durable state.
    pub(super) fn start(&mut self, options: &Options) {
        let restart = self.disk.restart(&self.initial);
        self.state = match self.disk.snapshot() {
            Some(snapshot) => State::from_bytes(snapshot.id, &snapshot.bytes),
            None => State::default(),
        };
        assert_eq!(self.state.at, restart.begin, "the log begins where the snapshot ends");
        let seed = self.id.number();
        let machine = Machine::new(self.id, options.clone(), restart, seed, self.now);
        self.shown = Some(shown(&machine.status()));
        self.machine = Some(machine);
    }

    pub(super) fn crash(&mut self) {
        self.machine = None;
        self.outbox = Outbox::default();
        self.disk.crash();
        self.incoming.clear();
        self.ready.clear();
    }

    fn snapshot_configurations(&self) -> MutexGuard<'_, BTreeMap<LogId, Configuration>> {
        self.snapshot_configurations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the node's full state as text, for comparing states in the model checker.
    pub(super) fn dump(&self) -> String {
        format!("{:?} {:?} {:?}", self.machine, self.outbox, self.disk)
    }

    pub(super) const fn is_alive(&self) -> bool {
        self.machine.is_some()
    }

    pub(super) fn status(&self) -> Option<Status> {
        self.machine.as_ref().map(Replica::status)
    }

    pub(super) const fn state(&self) -> &State {
        &self.state
    }

    /// Returns the in-memory log, or the log on disk if the node is crashed.
    pub(super) fn entries(&mut self) -> (LogId, Vec<Entry>) {
        match &self.machine {
            Some(machine) => {
                let log = machine.log();
                (log.begin(), log.entries_from(log.begin().index.next()).cloned().collect())
            }
            None => {
                let restart = self.disk.restart(&self.initial);
                (restart.begin, restart.entries)
            }
        }
    }

    pub(super) fn wake_at(&self) -> Time {
        self.machine.as_ref().map_or(self.now, Replica::wake_at)
    }

    pub(super) const fn now(&self) -> Time {
        self.now
    }

    pub(super) fn tick(&mut self, now: Time) -> Effects<P> {
        self.now = now;
        self.input(|machine, now| machine.tick(now))
    }

    pub(super) fn receive(&mut self, envelopes: Vec<Envelope<P>>) -> Effects<P> {
        self.input(|machine, now| {
            for Envelope { from, message, .. } in envelopes {
                machine.receive(now, from, message);
            }
        })
    }

    /// Proposes several commands before one drain.
    pub(super) fn propose(&mut self, commands: &[String]) -> Effects<P> {
        let mut effects = Effects::default();
        for command in commands {
            self.requests += 1;
            let id = ProposalId(self.requests);
            let me = self.id;
            let now = self.now;
            let Some(machine) = &mut self.machine else { continue };
            match machine.propose(now, id, command.as_bytes().into()) {
                Ok(ballot) => {
                    effects.print(format_args!("{me} proposal {} {command} under {ballot}", id.0));
                }
                Err(reason) => {
                    let id = id.0;
                    effects.print(format_args!("{me} proposal {id} {command} refused: {reason:?}"));
                }
            }
        }
        self.drain(effects)
    }

    pub(super) fn read(&mut self) -> Effects<P> {
        self.requests += 1;
        let id = ReadId(self.requests);
        let mut effects = Effects::default();
        effects.print(format_args!("{} read {}", self.id, id.0));
        if let Some(machine) = &mut self.machine {
            machine.read(self.now, id);
        }
        self.drain(effects)
    }

    pub(super) fn transfer(&mut self, to: NodeId) -> Effects<P> {
        let mut effects = Effects::default();
        if let Some(machine) = &mut self.machine
            && let Err(reason) = machine.transfer(self.now, to)
        {
            effects.print(format_args!("{} transfer to {to} refused: {reason:?}", self.id));
        }
        self.drain(effects)
    }

    pub(super) fn change(&mut self, changes: &[Change]) -> Effects<P> {
        let mut effects = Effects::default();
        if let Some(machine) = &mut self.machine {
            match machine.reconfigure(self.now, changes) {
                Ok(id) => effects.print(format_args!("{} change by {id}", self.id)),
                Err(reason) => {
                    effects.print(format_args!("{} change refused: {reason:?}", self.id));
                }
            }
        }
        self.drain(effects)
    }

    pub(super) fn persist(&mut self, count: usize) -> Effects<P> {
        let mut effects = Effects::default();
        if let Some(op) = self.disk.persist(count) {
            effects.print(format_args!("{} durable {op}", self.id));
            self.persisted(op, &mut effects);
        }
        self.drain(effects)
    }

    /// Writes a snapshot of the state machine.
    pub(super) fn snapshot(&mut self) -> Effects<P> {
        let id = self.state.at;
        let known = self.machine.as_ref().and_then(|machine| machine.configuration_at(id.index));
        let Some(configuration) = known.map(|known| Configuration::clone(known)) else {
            let mut effects = Effects::default();
            effects.print(format_args!("{} takes no snapshot: it knows no members", self.id));
            return effects;
        };
        self.snapshot_configurations().insert(id, configuration.clone());
        self.disk.save(Snapshot { id, configuration, bytes: self.state.bytes() });
        let mut effects = Effects::default();
        effects.print(format_args!("{} snapshot {id} [{}]", self.id, self.state));
        if let Some(machine) = &mut self.machine {
            machine.snapshotted(self.now, id);
        }
        self.drain(effects)
    }

    fn input(&mut self, input: impl FnOnce(&mut Machine<P>, Time)) -> Effects<P> {
        if let Some(machine) = &mut self.machine {
            input(machine, self.now);
        }
        self.drain(Effects::default())
    }

    /// Executes the replica's outputs until it has no more.
    fn drain(&mut self, mut effects: Effects<P>) -> Effects<P> {
        for _ in 0..DRAINS_MAX {
            let Some(machine) = &mut self.machine else { return effects };
            let mut outputs = Vec::new();
            machine.drain(self.now, &mut outputs);
            self.show_role(&mut effects);
            if outputs.is_empty() {
                return effects;
            }
            for output in outputs {
                self.execute(output, &mut effects);
            }
            self.flush_outbox(&mut effects);
        }
        panic!("{} never becomes idle", self.id);
    }

    fn show_role(&mut self, effects: &mut Effects<P>) {
        let status = self.status().expect("only a running node is drained");
        let now = shown(&status);
        if self.shown.replace(now) != Some(now) {
            effects.print(show_role(self.id, &status));
        }
    }

    fn execute(&mut self, output: Output<Message<P>>, effects: &mut Effects<P>) {
        let me = self.id;
        match output {
            Output::Persist { op, records } => {
                effects.print(format_args!("{me} write {op} {}", show_records(&records)));
                self.disk.issue(op, records);
                if self.mode == Mode::Auto {
                    let op = self.disk.persist(usize::MAX).expect("a write was just issued");
                    self.persisted(op, effects);
                }
            }
            Output::Send(gated) => {
                let held = format!("{me} holds {gated}");
                let waiting = self.outbox.waiting_count();
                self.outbox.push(gated);
                if self.outbox.waiting_count() > waiting {
                    effects.print(held);
                }
            }
            Output::Commit { to } => self.commit(to, effects),
            Output::Refused { id, reason } => {
                effects.print(format_args!("{me} proposal {} refused: {reason:?}", id.0));
            }
            Output::ReadReady { id, index } => {
                self.ready.push((id, index));
                if !self.state.has_applied(index) {
                    effects.print(format_args!("{me} read {} waits for entry {index}", id.0));
                }
            }
            Output::ReadRefused { id, reason } => {
                effects.print(format_args!("{me} read {} refused: {reason:?}", id.0));
            }
            Output::LoadChunk { to, snapshot, offset, header_only } => {
                self.load_chunk(to, snapshot, offset, header_only);
            }
            Output::StoreChunk(chunk) => self.store_chunk(&chunk, effects),
            Output::Install { snapshot } => {
                let saved = self.disk.snapshot().expect("what is installed was stored before");
                assert_eq!(saved.id, snapshot, "another snapshot was stored");
                self.state = State::from_bytes(snapshot, &saved.bytes);
                effects.print(format_args!("{me} install {snapshot} [{}]", self.state));
            }
            Output::Configured { index, configuration } => {
                effects.print(format_args!("{me} members by {index}: {configuration}"));
            }
            Output::Transfer { to, outcome } => {
                effects.print(format_args!("{me} transfer to {to}: {outcome:?}"));
            }
            // The role is shown from the status.
            Output::Leader { .. } => {}
        }
        self.serve_reads(effects);
    }

    fn persisted(&mut self, op: Op, effects: &mut Effects<P>) {
        self.outbox.persisted(op);
        if let Some(machine) = &mut self.machine {
            machine.persisted(self.now, op);
        }
        self.flush_outbox(effects);
    }

    /// Moves the released messages from the outbox to the network.
    fn flush_outbox(&mut self, effects: &mut Effects<P>) {
        let from = self.id;
        while let Some((to, message)) = self.outbox.pop() {
            let envelope = Envelope { from, to, message };
            effects.print(&envelope);
            effects.sent.push(envelope);
        }
    }

    fn commit(&mut self, to: Index, effects: &mut Effects<P>) {
        let Some(machine) = &self.machine else { return };
        // With an instant disk, more may be committed by now. The next drain reports that.
        let entries = machine.committed(self.state.at.index, usize::MAX);
        let entries: Vec<Entry> =
            entries.take_while(|entry| entry.id.index <= to).cloned().collect();
        assert_eq!(entries.last().map(|entry| entry.id.index), Some(to), "a hole before {to}");
        entries.iter().for_each(|entry| self.state.apply(entry));
        effects.print(format_args!("{} commit {to}: {}", self.id, show_entries(&entries)));
        effects.committed.extend(entries);
    }

    fn serve_reads(&mut self, effects: &mut Effects<P>) {
        let me = self.id;
        let state = &self.state;
        self.ready.retain(|(id, index)| {
            let waits = !state.has_applied(*index);
            if !waits {
                effects.print(format_args!("{me} read {} gives [{state}]", id.0));
            }
            waits
        });
    }

    fn load_chunk(&mut self, to: NodeId, snapshot: LogId, offset: u64, header_only: bool) {
        let saved = self.disk.snapshot().filter(|saved| saved.id == snapshot);
        let chunk = saved.map(|saved| {
            let bytes = if header_only { &[] } else { &saved.bytes[..] };
            let from = usize::try_from(offset).expect("a small snapshot").min(bytes.len());
            let until = (from + self.chunk_bytes).min(bytes.len());
            let data = bytes[from..until].into();
            Chunk { snapshot, offset, data, last: until == bytes.len() }
        });
        if let Some(machine) = &mut self.machine {
            machine.chunk_loaded(self.now, to, chunk);
        }
    }

    fn store_chunk(&mut self, chunk: &Chunk, effects: &mut Effects<P>) {
        let Chunk { snapshot, offset, data, last } = chunk;
        if *offset == 0 {
            self.incoming.clear();
        }
        assert_eq!(self.incoming.len() as u64, *offset, "chunks are stored in their order");
        self.incoming.extend_from_slice(data);
        let size = data.len();
        effects.print(format_args!("{} store {snapshot} {size} bytes at {offset}", self.id));
        let mut stored = ChunkOutcome::Partial;
        if *last {
            let bytes = std::mem::take(&mut self.incoming);
            let configuration = self.snapshot_configurations()[snapshot].clone();
            stored = ChunkOutcome::Complete { configuration: configuration.clone().into() };
            self.disk.save(Snapshot { id: *snapshot, configuration, bytes });
        }
        if let Some(machine) = &mut self.machine {
            machine.chunk_stored(self.now, *snapshot, stored);
        }
    }
}

const fn shown(status: &Status) -> (Role, u64, Option<NodeId>) {
    (status.role, status.promise.round, status.leader)
}

/// Formats a role, such as `n1@3 follower of n2`.
pub(super) fn show_role(me: NodeId, status: &Status) -> String {
    let Status { role, promise, leader, .. } = status;
    let of = match leader {
        Some(leader) if *leader != me => format!(" of {leader}"),
        Some(_) | None => String::new(),
    };
    format!("{me}@{} {role}{of}", promise.round)
}

/// Formats entries, such as `1@1/n1 x=1, 2@1/n1 y=2`.
pub(super) fn show_entries(entries: &[Entry]) -> String {
    let shown = entries.iter().map(|entry| format!("{} {}", entry.id, command(&entry.payload)));
    shown.collect::<Vec<_>>().join(", ")
}

fn show_records(records: &[Record]) -> String {
    let shown = records.iter().map(|record| match record {
        Record::Promise(ballot) => format!("promise {ballot}"),
        Record::Append(entries) => format!("append {}", show_entries(entries)),
        Record::Begin(begin) => format!("begin {begin}"),
        Record::Accept(Acceptance { ballot, through }) => {
            format!("accept {through} under {ballot}")
        }
    });
    shown.collect::<Vec<_>>().join("; ")
}
