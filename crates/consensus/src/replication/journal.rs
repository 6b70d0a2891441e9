//! Batches records into writes and tracks which of them are durable.

use std::collections::VecDeque;

use althing_core::{Acceptance, Ballot, Entry, Index, LogId, Op, Record, Time};

use crate::Log;

/// The pending and in-flight writes of this server, and its durable index.
///
/// # Invariants
/// - Records are written in the order in which they were added, so a promise precedes all entries
///   of its epoch.
/// - `durable` never covers an entry that a pending or in-flight write truncates.
#[derive(Clone, Debug, Default)]
pub(crate) struct Journal {
    next: Op,
    pending: Vec<Record>,
    in_flight: VecDeque<InFlightWrite>,
    durable: Index,
    /// The last write that truncated the log. Earlier writes no longer advance `durable`.
    last_truncation: Op,
    /// The write with the current promise or the latest acceptance. `None` if there was none since
    /// startup.
    last_promise_write: Option<Op>,
}

/// An in-flight write.
#[derive(Clone, Copy, Debug)]
struct InFlightWrite {
    op: Op,
    /// The log's last entry when the write was issued.
    last: LogId,
    issued_at: Time,
}

impl Journal {
    /// Creates a journal for a log that is durable up to `durable`.
    pub(super) fn new(durable: Index) -> Self {
        Self { next: Op(1), durable, ..Self::default() }
    }

    /// Returns the last index that is durable on the local disk.
    pub(super) const fn durable_index(&self) -> Index {
        self.durable
    }

    /// Returns the write that covers all records so far, or `None` if they are all durable.
    pub(crate) fn last_unsynced_write(&self) -> Option<Op> {
        if self.pending.is_empty() {
            self.in_flight.back().map(|write| write.op)
        } else {
            Some(self.next)
        }
    }

    /// Returns the write that makes the current promise and its acceptances durable, or `None` if
    /// they have not changed since startup.
    pub(crate) const fn last_promise_write(&self) -> Option<Op> {
        self.last_promise_write
    }

    pub(crate) fn record_promise(&mut self, ballot: Ballot) {
        self.last_promise_write = Some(self.next);
        self.pending.push(Record::Promise(ballot));
    }

    pub(crate) fn record_acceptance(&mut self, acceptance: Acceptance) {
        self.last_promise_write = Some(self.next);
        self.pending.push(Record::Accept(acceptance));
    }

    pub(super) fn record_log_start(&mut self, begin: LogId) {
        self.pending.push(Record::Begin(begin));
    }

    /// Notes that a snapshot replaced the log. Until that record is durable, a restart finds the
    /// old log, which is only known to be correct up to `agreed`.
    pub(super) fn log_replaced(&mut self, agreed: Index) {
        self.last_truncation = self.next;
        self.durable = self.durable.min(agreed);
    }

    pub(super) fn append(&mut self, entry: Entry) {
        if let Some(Record::Append(entries)) = self.pending.last_mut()
            && entries.last().is_some_and(|last| last.id.index.next() == entry.id.index)
        {
            entries.push(entry);
        } else {
            self.pending.push(Record::Append(vec![entry]));
        }
    }

    /// Notes that the next append overwrites the entries starting at `from`.
    pub(super) fn truncate_from(&mut self, from: Index) {
        self.last_truncation = self.next;
        self.durable = self.durable.min(from.previous());
    }

    /// Returns when the oldest in-flight write was issued, if there is one.
    pub(super) fn oldest_write_issued_at(&self) -> Option<Time> {
        self.in_flight.front().map(|write| write.issued_at)
    }

    /// Takes the pending records as the next write.
    pub(super) fn take_next_write(&mut self, now: Time, log: &Log) -> Option<(Op, Vec<Record>)> {
        if self.pending.is_empty() {
            return None;
        }
        let op = self.next;
        self.next = Op(op.0 + 1);
        self.in_flight.push_back(InFlightWrite { op, last: log.last(), issued_at: now });
        Some((op, std::mem::take(&mut self.pending)))
    }

    /// Advances the durable index after all writes up to `op` have completed.
    pub(super) fn persisted(&mut self, op: Op, log: &Log) {
        while let Some(done) = self.in_flight.pop_front_if(|write| write.op <= op) {
            if done.op >= self.last_truncation && log.contains(done.last) {
                self.durable = self.durable.max(done.last.index);
            }
        }
    }
}
