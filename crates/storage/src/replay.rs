//! Rebuilds a replica's durable state from log frames.

use althing_core::codec::Reader;
use althing_core::{Acceptance, Acceptances, Ballot, Entry, Index, LogId, Record};

use crate::frame::Kind;
use crate::planted::{Bug, planted};
use crate::segment_header::SegmentHeader;
use crate::wal::COMMIT_SIZE_MAX;

/// The state after all frames were replayed.
pub(crate) struct ReplayedState {
    pub(crate) promise: Ballot,
    pub(crate) begin: LogId,
    pub(crate) entries: Vec<Entry>,
    pub(crate) acceptances: Acceptances,
}

/// Applies the frames of a log in order, starting at its oldest needed segment.
///
/// **Invariant**: `entries` starts at index `first`. During the replay, entries between `begin` and
/// `first` may be missing, because their segments were purged after a later record moved `begin`
/// past them. At the end none may be missing.
pub(crate) struct Replay {
    promise: Ballot,
    begin: LogId,
    first: Index,
    entries: Vec<Entry>,
    acceptances: Acceptances,
    /// The parts of an incomplete multi-frame commit.
    pending: Option<Vec<u8>>,
    /// The highest index appended or accepted since `take_max_index` was last called.
    max_index: Index,
}

impl Replay {
    /// Starts from the state in the header of the oldest needed segment.
    pub(crate) fn new(header: &SegmentHeader) -> Self {
        Self {
            promise: header.promise,
            begin: header.begin,
            first: header.last.next(),
            entries: Vec::new(),
            acceptances: Acceptances::default(),
            pending: None,
            max_index: Index::ZERO,
        }
    }

    /// Returns whether a multi-frame commit is incomplete.
    pub(crate) const fn has_unfinished_commit(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns the highest index appended or accepted since the last call.
    pub(crate) fn take_max_index(&mut self) -> Index {
        std::mem::take(&mut self.max_index)
    }

    /// Returns whether a later segment's header matches the state replayed so far.
    pub(crate) fn matches_header(&self, header: &SegmentHeader) -> bool {
        self.promise == header.promise && self.begin == header.begin && self.last() == header.last
    }

    /// Applies the next frame.
    pub(crate) fn apply_frame(&mut self, kind: Kind, body: &[u8]) -> Result<(), &'static str> {
        let Kind::Records { first, last } = kind else { return Ok(()) };
        if first && last {
            // An earlier incomplete commit was never acknowledged, so drop it.
            self.pending = None;
            return self.apply_records(body);
        }
        let mut pending = match (first, self.pending.take()) {
            (true, _) => Vec::new(),
            (false, Some(pending)) => pending,
            (false, None) => return Err("a commit continues without a first frame"),
        };
        if pending.len() + body.len() > COMMIT_SIZE_MAX {
            return Err("a commit exceeds the maximum size");
        }
        pending.extend_from_slice(body);
        if last {
            return self.apply_records(&pending);
        }
        self.pending = Some(pending);
        Ok(())
    }

    /// Returns the final state. Fails if entries are missing.
    pub(crate) fn finish(self) -> Result<ReplayedState, &'static str> {
        if self.first > self.begin.index.next() {
            return Err("required entries are missing from all segments");
        }
        let Self { promise, begin, entries, acceptances, .. } = self;
        Ok(ReplayedState { promise, begin, entries, acceptances })
    }

    fn last(&self) -> Index {
        self.first.previous().plus(self.entries.len() as u64)
    }

    fn apply_records(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        let mut reader = Reader::new(bytes);
        while reader.remaining() > 0 {
            match Record::decode(&mut reader).map_err(|_| "a record is malformed")? {
                Record::Promise(ballot) if ballot < self.promise => {
                    return Err("the promised ballot or term decreases");
                }
                Record::Promise(ballot) => self.promise = ballot,
                Record::Append(entries) => self.append(entries)?,
                Record::Accept(acceptance) => self.accept(acceptance)?,
                Record::Begin(id) => {
                    let kept = reader.bool().map_err(|_| "a record is malformed")?;
                    self.advance_log_start(id, kept)?;
                }
            }
        }
        Ok(())
    }

    fn append(&mut self, entries: Vec<Entry>) -> Result<(), &'static str> {
        let first = entries.first().ok_or("an append is empty")?.id.index;
        if first <= self.begin.index {
            return Err("an append starts before the start of the log");
        }
        if first > self.last().next() {
            return Err("an append leaves a gap");
        }
        if first < self.first {
            self.entries.clear();
            self.first = first;
        } else {
            let kept =
                usize::try_from(first.since(self.first)).map_err(|_| "an index is too large")?;
            let kept = if planted(Bug::KeepsOverwritten) { usize::MAX } else { kept };
            self.entries.truncate(kept);
        }
        self.entries.extend(entries);
        self.acceptances.truncate_from(first);
        self.max_index = self.max_index.max(self.last());
        Ok(())
    }

    fn accept(&mut self, acceptance: Acceptance) -> Result<(), &'static str> {
        if acceptance.through > self.last() || acceptance.through <= self.begin.index {
            return Err("an acceptance refers to entries outside the log");
        }
        if acceptance.ballot > self.promise {
            return Err("an acceptance has a higher ballot than the current promise");
        }
        self.acceptances.accept(acceptance);
        self.max_index = self.max_index.max(acceptance.through);
        Ok(())
    }

    fn advance_log_start(&mut self, id: LogId, kept: bool) -> Result<(), &'static str> {
        if id.index < self.begin.index {
            return Err("the start of the log moves backwards");
        }
        if !kept {
            self.entries.clear();
            self.acceptances.clear();
            self.first = id.index.next();
        } else if id.index > self.last() {
            return Err("the log starts after its end");
        } else if id.index >= self.first {
            let gone = id.index.next().since(self.first);
            self.entries.drain(..usize::try_from(gone).map_err(|_| "an index is too large")?);
            self.first = id.index.next();
        }
        self.acceptances.compact_to(id.index);
        self.begin = id;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment_header::SegmentNumber;
    use althing_core::codec::Writer;
    use althing_core::{NodeId, Payload};

    const WHOLE: Kind = Kind::Records { first: true, last: true };

    fn id(index: u64) -> LogId {
        LogId::new(Ballot::new(1, NodeId::new(1).expect("not zero")), Index(index))
    }

    /// Returns a replay of a log from 10 to 20 whose entries were all in purged segments.
    fn replay() -> Replay {
        Replay::new(&SegmentHeader {
            number: SegmentNumber(3),
            size: 8192,
            oldest: SegmentNumber(3),
            promise: id(0).ballot,
            begin: id(10),
            last: Index(20),
        })
    }

    fn append(index: u64) -> Vec<u8> {
        let record = Record::Append(vec![Entry { id: id(index), payload: Payload::Noop }]);
        let mut bytes = Vec::new();
        record.encode(&mut Writer(&mut bytes));
        bytes
    }

    fn accept(index: u64, round: u64) -> Vec<u8> {
        let ballot = Ballot::new(round, NodeId::new(1).expect("not zero"));
        let mut bytes = Vec::new();
        let acceptance = Acceptance { ballot, through: Index(index) };
        Record::Accept(acceptance).encode(&mut Writer(&mut bytes));
        bytes
    }

    fn begin(index: u64, kept: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        Record::Begin(id(index)).encode(&mut Writer(&mut bytes));
        Writer(&mut bytes).bool(kept);
        bytes
    }

    #[test]
    fn entries_of_dropped_segments_must_not_be_needed_at_the_end() {
        let cases = [
            ("nothing", vec![], None),
            ("the next entry alone", vec![append(21)], None),
            ("not all are covered", vec![append(21), begin(19, true)], None),
            ("all are covered", vec![append(21), begin(20, true)], Some(1)),
            ("all are covered and one more", vec![append(21), begin(21, true)], Some(0)),
            ("all are replaced", vec![append(11)], Some(1)),
            ("all are given up", vec![append(21), begin(15, false)], Some(0)),
        ];
        for (what, records, expected) in cases {
            let mut replay = replay();
            for record in records {
                assert_eq!(replay.apply_frame(WHOLE, &record), Ok(()), "{what}");
            }
            let count = replay.finish().ok().map(|replayed| replayed.entries.len());
            assert_eq!(count, expected, "{what}");
        }
    }

    #[test]
    fn inconsistent_records_are_rejected() {
        let mut promise = Vec::new();
        Record::Promise(Ballot::ZERO).encode(&mut Writer(&mut promise));
        let part = Kind::Records { first: false, last: true };
        let cases = [
            ("a gap", WHOLE, append(22)),
            ("an entry before the begin", WHOLE, append(10)),
            ("a begin beyond the end", WHOLE, begin(21, true)),
            ("a begin further back", WHOLE, begin(9, false)),
            ("a smaller promise", WHOLE, promise),
            ("an acceptance beyond the end", WHOLE, accept(21, 1)),
            ("an acceptance before the begin", WHOLE, accept(10, 1)),
            ("an acceptance above the promise", WHOLE, accept(20, 2)),
            ("the end of a commit that has no start", part, append(21)),
            ("a record cut short", WHOLE, append(21)[..10].to_vec()),
            ("a begin cut short", WHOLE, begin(20, true)[..25].to_vec()),
        ];
        for (what, kind, record) in cases {
            assert!(replay().apply_frame(kind, &record).is_err(), "{what}");
        }
    }
}
