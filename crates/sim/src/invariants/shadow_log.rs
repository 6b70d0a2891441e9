//! The checker's independent model of a replica's log.

use std::collections::VecDeque;
use std::sync::Arc;

use althing_core::codec::Writer;
use althing_core::{
    Acceptance, Acceptances, Ballot, Configuration, Entry, Index, LogId, Payload, Record,
};

use crate::hash::Hash64;

/// A replica's log and promise, rebuilt from the records that it wrote. Shares no code with the
/// real log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ShadowLog {
    pub(super) promise: Ballot,
    pub(super) begin: LogId,
    entries: VecDeque<EntryDigest>,
    /// For each entry, the highest ballot under which it was accepted.
    accepted: VecDeque<Ballot>,
    /// The configuration entries with their indexes.
    configurations: Vec<(Index, Arc<Configuration>)>,
}

/// The ballot and payload hash of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryDigest {
    pub(super) ballot: Ballot,
    /// The hash of the payload.
    pub(super) hash: u64,
}

impl EntryDigest {
    /// The hash of a command whose payload was withheld from a witness.
    pub(super) const WITHHELD: u64 = u64::MAX;

    pub(super) fn of(entry: &Entry) -> Self {
        let hash = match &entry.payload {
            Payload::Noop => 0,
            Payload::Withheld => Self::WITHHELD,
            Payload::Command(bytes) => Hash64::of(bytes),
            Payload::Configuration(configuration) => {
                let mut bytes = Vec::new();
                configuration.encode(&mut Writer(&mut bytes));
                Hash64::of(&bytes)
            }
        };
        Self { ballot: entry.id.ballot, hash }
    }
}

impl ShadowLog {
    pub(super) fn new(
        promise: Ballot,
        begin: LogId,
        entries: &[Entry],
        acceptances: &Acceptances,
    ) -> Self {
        let mut shadow_log = Self { promise, begin, ..Self::default() };
        shadow_log.extend(entries);
        acceptances.iter().for_each(|acceptance| shadow_log.accept(acceptance));
        shadow_log
    }

    fn accept(&mut self, Acceptance { ballot, through }: Acceptance) {
        let covered = usize::try_from(through.since(self.begin.index)).unwrap_or(usize::MAX);
        for accepted in self.accepted.iter_mut().take(covered) {
            *accepted = ballot.max(*accepted);
        }
    }

    /// Returns the highest ballot under which the entry at `index` was accepted.
    pub(super) fn accepted_ballot_at(&self, index: Index) -> Option<Ballot> {
        let position = index.0.checked_sub(self.begin.index.0 + 1)?;
        self.accepted.get(usize::try_from(position).ok()?).copied()
    }

    fn extend(&mut self, entries: &[Entry]) {
        self.entries.extend(entries.iter().map(EntryDigest::of));
        self.accepted.extend(entries.iter().map(|entry| entry.id.ballot));
        self.configurations.extend(entries.iter().filter_map(configuration_of));
    }

    /// Returns the last configuration entry before `index`.
    pub(super) fn configuration_before(
        &self,
        index: Index,
    ) -> Option<&(Index, Arc<Configuration>)> {
        self.configurations.iter().rev().find(|(at, _)| *at < index)
    }

    /// Returns the last configuration entry.
    pub(super) fn configuration(&self) -> Option<&(Index, Arc<Configuration>)> {
        self.configurations.last()
    }

    pub(super) fn last(&self) -> LogId {
        let ballot = self.entries.back().map_or(self.begin.ballot, |digest| digest.ballot);
        LogId::new(ballot, self.begin.index.plus(self.entries.len() as u64))
    }

    pub(super) fn at(&self, index: Index) -> Option<EntryDigest> {
        let position = index.0.checked_sub(self.begin.index.0 + 1)?;
        self.entries.get(usize::try_from(position).ok()?).copied()
    }

    /// Returns whether the log contains this entry or starts directly after it.
    pub(super) fn holds(&self, id: LogId) -> bool {
        id == self.begin || self.at(id.index).is_some_and(|digest| digest.ballot == id.ballot)
    }

    pub(super) fn apply_record(&mut self, record: &Record) {
        match record {
            Record::Promise(ballot) => self.promise = *ballot,
            Record::Append(entries) => {
                let Some(first) = entries.first() else { return };
                self.truncate(first.id.index);
                self.extend(entries);
            }
            Record::Begin(id) => self.compact_to(*id),
            Record::Accept(acceptance) => self.accept(*acceptance),
        }
    }

    /// Removes the entries from index `from` on.
    fn truncate(&mut self, from: Index) {
        let keep = from.0.saturating_sub(self.begin.index.0 + 1);
        let keep = usize::try_from(keep).unwrap_or(usize::MAX);
        self.entries.truncate(keep);
        self.accepted.truncate(keep);
        self.configurations.retain(|(index, _)| *index < from);
    }

    pub(super) fn compact_to(&mut self, id: LogId) {
        if id.index <= self.begin.index {
            return;
        }
        if self.holds(id) {
            let count = usize::try_from(id.index.since(self.begin.index)).unwrap_or(usize::MAX);
            self.entries.drain(..count);
            self.accepted.drain(..count);
            self.configurations.retain(|(index, _)| *index > id.index);
        } else {
            self.entries.clear();
            self.accepted.clear();
            self.configurations.clear();
        }
        self.begin = id;
    }

    /// Returns whether `other` equals this log after compacting it to the start of `other`.
    pub(super) fn matches_after_compaction(&self, other: &Self) -> bool {
        let mut moved = self.clone();
        moved.compact_to(other.begin);
        moved == *other
    }
}

/// Returns the index and configuration of a configuration entry.
pub(super) fn configuration_of(entry: &Entry) -> Option<(Index, Arc<Configuration>)> {
    match &entry.payload {
        Payload::Configuration(configuration) => Some((entry.id.index, Arc::clone(configuration))),
        Payload::Noop | Payload::Command(_) | Payload::Withheld => None,
    }
}
