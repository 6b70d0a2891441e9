//! A simulated disk at the level of records.

use std::collections::VecDeque;
use std::time::Duration;

use althing_consensus::RecoveredState;
use althing_core::{Acceptances, Ballot, Configuration, Entry, LogId, Op, Record};

/// A node's disk: its pending writes and its durable state.
///
/// Records become durable atomically and in order. Torn writes are tested in the storage crate.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    issued: VecDeque<(Op, Vec<Record>)>,
    promise: Ballot,
    begin: LogId,
    entries: Vec<Entry>,
    acceptances: Acceptances,
    snapshot: Option<Snapshot>,
}

/// A durable snapshot of the state machine.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) id: LogId,
    pub(super) configuration: Configuration,
    pub(super) bytes: Vec<u8>,
}

impl Disk {
    /// Creates a disk with this log and a matching promise.
    pub(super) fn with_entries(entries: Vec<Entry>) -> Self {
        let round = entries.last().map_or(0, |entry| entry.id.ballot.round);
        Self { promise: Ballot::unvoted(round), entries, ..Self::default() }
    }

    pub(super) fn issue(&mut self, op: Op, records: Vec<Record>) {
        self.issued.push_back((op, records));
    }

    /// Makes the first `count` pending writes durable. Returns the last of them.
    pub(super) fn persist(&mut self, count: usize) -> Option<Op> {
        let count = count.min(self.issued.len());
        let writes: Vec<(Op, Vec<Record>)> = self.issued.drain(..count).collect();
        let last = writes.last().map(|(op, _)| *op);
        for record in writes.into_iter().flat_map(|(_, records)| records) {
            self.apply(record);
        }
        last
    }

    /// Returns whether writes are pending.
    pub(super) fn is_busy(&self) -> bool {
        !self.issued.is_empty()
    }

    pub(super) fn save(&mut self, snapshot: Snapshot) {
        self.snapshot = Some(snapshot);
    }

    pub(super) const fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// Discards the pending writes.
    pub(super) fn crash(&mut self) {
        self.issued.clear();
    }

    /// Returns the state that a restarted replica finds. The log starts at the newest snapshot,
    /// even if its `Begin` record was lost. Without a snapshot the configuration is the initial
    /// one.
    pub(super) fn restart(&mut self, initial: &Configuration) -> RecoveredState {
        if let Some(id) = self.snapshot.as_ref().map(|snapshot| snapshot.id)
            && id.index > self.begin.index
        {
            self.apply(Record::Begin(id));
        }
        let snapshot = self.snapshot.as_ref().map(|snapshot| &snapshot.configuration);
        RecoveredState {
            promise: self.promise,
            configuration: snapshot.unwrap_or(initial).clone(),
            begin: self.begin,
            entries: self.entries.clone(),
            acceptances: self.acceptances.clone(),
            no_vote_for: Duration::ZERO,
        }
    }

    fn apply(&mut self, record: Record) {
        match record {
            Record::Promise(ballot) => {
                assert!(ballot > self.promise, "a promise of {ballot} after {}", self.promise);
                self.promise = ballot;
            }
            Record::Append(entries) => {
                let from = entries[0].id.index;
                self.entries.retain(|entry| entry.id.index < from);
                self.acceptances.truncate_from(from);
                let last = self.entries.last().map_or(self.begin, |entry| entry.id);
                assert_eq!(last.index.next(), from, "a gap on the disk");
                self.entries.extend(entries);
                let newest = self.entries.last().map_or(0, |entry| entry.id.ballot.round);
                assert!(self.promise.round >= newest, "an entry before its term");
            }
            Record::Begin(begin) => {
                let held = self.entries.iter().any(|entry| entry.id == begin);
                self.entries.retain(|entry| held && entry.id.index > begin.index);
                self.acceptances.compact_to(begin.index);
                if !held {
                    self.acceptances.clear();
                }
                self.begin = begin;
            }
            Record::Accept(acceptance) => {
                let last = self.entries.last().map_or(self.begin, |entry| entry.id);
                assert!(acceptance.through <= last.index, "an acceptance past the end of the log");
                assert!(acceptance.ballot <= self.promise, "an acceptance before its promise");
                self.acceptances.accept(acceptance);
            }
        }
    }
}
