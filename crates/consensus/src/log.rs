//! The in-memory replicated log.

use std::collections::VecDeque;

use althing_core::{Ballot, Entry, Index, LogId};

/// The in-memory part of the log: all entries after `begin`.
///
/// # Invariants
/// - Indexes are contiguous, starting at `begin.index + 1`.
/// - Ballots never decrease from one entry to the next, and none is below `begin.ballot`.
#[derive(Clone, Debug, Default)]
pub struct Log {
    begin: LogId,
    entries: VecDeque<Entry>,
}

impl Log {
    /// Creates a log with `entries`, which follow `begin`.
    ///
    /// # Panics
    /// The entries violate the log's invariants.
    pub fn new(begin: LogId, entries: Vec<Entry>) -> Self {
        let mut log = Self { begin, entries: VecDeque::with_capacity(entries.len()) };
        for entry in entries {
            log.append(entry);
        }
        log
    }

    /// Returns the last compacted entry. The log starts after it.
    pub const fn begin(&self) -> LogId {
        self.begin
    }

    /// Returns the id of the last entry, or `begin` if the log is empty.
    pub fn last(&self) -> LogId {
        self.entries.back().map_or(self.begin, |entry| entry.id)
    }

    /// Returns the ballot at `index`, or `None` if the index is before `begin` or past the end.
    pub fn ballot_at(&self, index: Index) -> Option<Ballot> {
        if index == self.begin.index {
            return Some(self.begin.ballot);
        }
        self.entry(index).map(|entry| entry.id.ballot)
    }

    /// Returns the id at `index`, or `None` if the index is before `begin` or past the end.
    pub fn id_at(&self, index: Index) -> Option<LogId> {
        self.ballot_at(index).map(|ballot| LogId { ballot, index })
    }

    /// Returns whether the log has an entry with this index and ballot, counting `begin`.
    pub fn contains(&self, id: LogId) -> bool {
        self.ballot_at(id.index) == Some(id.ballot)
    }

    /// Returns the entry at `index`, unless it is compacted or past the end.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let position = index.0.checked_sub(self.begin.index.0 + 1)?;
        self.entries.get(usize::try_from(position).ok()?)
    }

    /// Returns the entries starting at `from`.
    ///
    /// # Panics
    /// The entry at `from` has been compacted.
    pub fn entries_from(&self, from: Index) -> impl Iterator<Item = &Entry> {
        assert!(from > self.begin.index, "entry {from} was compacted away");
        let position = usize::try_from(from.0 - self.begin.index.0 - 1).unwrap_or(usize::MAX);
        self.entries.range(position.min(self.entries.len())..)
    }

    /// Returns the last entry whose index and ballot are both at most those of `id`. After a
    /// mismatch at `id`, this is the best guess for where two logs agree (fast backtracking,
    /// section 5.3 of the paper).
    pub fn backtrack_hint(&self, id: LogId) -> LogId {
        let within = usize::try_from(id.index.since(self.begin.index))
            .unwrap_or(usize::MAX)
            .min(self.entries.len());
        let (front, back) = self.entries.as_slices();
        let front = &front[..within.min(front.len())];
        let back = &back[..within - front.len()];
        let not_above = |entry: &Entry| entry.id.ballot <= id.ballot;
        let count = front.partition_point(not_above) + back.partition_point(not_above);
        match count {
            0 => self.begin,
            count => self.entries[count - 1].id,
        }
    }

    /// Returns the last index, at most `index`, whose entry has a ballot below `ballot`. Never
    /// returns less than `begin.index`.
    pub fn last_index_below_ballot(&self, ballot: Ballot, index: Index) -> Index {
        let (front, back) = self.entries.as_slices();
        let below = |entry: &Entry| entry.id.ballot < ballot;
        let count = match back.first() {
            Some(first) if below(first) => front.len() + back.partition_point(below),
            Some(_) | None => front.partition_point(below),
        };
        self.begin.index.plus(count as u64).min(index.max(self.begin.index))
    }

    /// Appends an entry.
    ///
    /// # Panics
    /// The entry's index is not the next one, or its ballot is below the last one.
    pub fn append(&mut self, entry: Entry) {
        let last = self.last();
        assert_eq!(entry.id.index, last.index.next(), "{} does not follow {last}", entry.id);
        assert!(entry.id.ballot >= last.ballot, "{} is older than {last}", entry.id);
        self.entries.push_back(entry);
    }

    /// Removes the entries starting at `from`.
    ///
    /// # Panics
    /// The entry at `from` has been compacted.
    pub fn truncate_from(&mut self, from: Index) {
        assert!(from > self.begin.index, "entry {from} was compacted away");
        let keep = usize::try_from(from.0 - self.begin.index.0 - 1).unwrap_or(usize::MAX);
        self.entries.truncate(keep);
    }

    /// Discards the entries up to and including `index`, if the log contains that index.
    pub fn compact_to(&mut self, index: Index) {
        let Some(begin) = self.id_at(index) else { return };
        while self.entries.front().is_some_and(|entry| entry.id.index <= index) {
            self.entries.pop_front();
        }
        self.begin = begin;
    }

    /// Like [`Self::compact_to`], but returns the discarded entries. It moves only the kept ones.
    pub(crate) fn take_through(&mut self, index: Index) -> VecDeque<Entry> {
        let Some(begin) = self.id_at(index) else { return VecDeque::new() };
        // The log will grow to its former length, and growing a large buffer takes long.
        let mut kept = VecDeque::with_capacity(self.entries.len());
        kept.extend(self.entries.drain(index.since(self.begin.index) as usize..));
        self.begin = begin;
        std::mem::replace(&mut self.entries, kept)
    }

    /// Restarts the log after the snapshot `begin`. Later entries are kept only if the log contains
    /// `begin`.
    pub fn restart_at_snapshot(&mut self, begin: LogId) {
        if self.contains(begin) {
            self.compact_to(begin.index);
        } else {
            self.entries.clear();
            self.begin = begin;
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_core::Payload;

    use super::*;

    fn id(round: u64, index: u64) -> LogId {
        LogId::new(Ballot::unvoted(round), Index(index))
    }

    fn log(begin: LogId, rounds: &[u64]) -> Log {
        let entries = rounds
            .iter()
            .enumerate()
            .map(|(position, round)| Entry {
                id: id(*round, begin.index.0 + 1 + position as u64),
                payload: Payload::Noop,
            })
            .collect();
        Log::new(begin, entries)
    }

    #[test]
    fn backtracking_finds_the_last_entry_within_index_and_ballot() {
        let log = log(id(2, 3), &[2, 4, 4, 7]); // 4@2 5@4 6@4 7@7
        for (asked, expected) in [
            (id(9, 9), id(7, 7)),
            (id(7, 7), id(7, 7)),
            (id(6, 7), id(4, 6)),
            (id(4, 5), id(4, 5)),
            (id(3, 6), id(2, 4)),
            (id(1, 6), id(2, 3)),
            (id(9, 2), id(2, 3)),
        ] {
            assert_eq!(log.backtrack_hint(asked), expected, "asked {asked}");
        }
    }

    #[test]
    fn last_below_finds_the_last_entry_of_a_lower_ballot() {
        let mut log = log(id(2, 3), &[2, 4, 4, 7]); // 4@2 5@4 6@4 7@7
        for (round, index, expected) in
            [(7, 9, 6), (7, 5, 5), (8, 9, 7), (4, 7, 4), (2, 7, 3), (7, 1, 3)]
        {
            let below = log.last_index_below_ballot(Ballot::unvoted(round), Index(index));
            assert_eq!(below, Index(expected), "below {round} up to {index}");
        }
        // The result is the same after the `VecDeque` has wrapped around.
        for index in 8..20 {
            log.compact_to(Index(index - 3));
            log.append(Entry { id: id(index, index), payload: Payload::Noop });
            let below = log.last_index_below_ballot(Ballot::unvoted(index), Index(index));
            assert_eq!(below, Index(index - 1));
        }
    }

    #[test]
    fn a_matching_snapshot_keeps_later_entries() {
        let mut kept = log(LogId::ZERO, &[1, 1, 2, 2]);
        kept.restart_at_snapshot(id(2, 3));
        assert_eq!((kept.begin(), kept.last()), (id(2, 3), id(2, 4)));

        let mut replaced = log(LogId::ZERO, &[1, 1, 1, 1]);
        replaced.restart_at_snapshot(id(2, 3));
        assert_eq!((replaced.begin(), replaced.last()), (id(2, 3), id(2, 3)));
    }

    #[test]
    fn compaction_keeps_the_id_of_the_last_discarded_entry() {
        let mut log = log(LogId::ZERO, &[1, 1, 2, 3]);
        log.compact_to(Index(2));
        assert_eq!(log.begin(), id(1, 2));
        assert_eq!(log.ballot_at(Index(1)), None);
        assert!(log.contains(id(1, 2)));
        assert_eq!(log.entries_from(Index(3)).count(), 2);
        log.truncate_from(Index(4));
        assert_eq!(log.last(), id(2, 3));
    }
}
