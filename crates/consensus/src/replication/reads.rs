//! Linearizable reads with ReadIndex (thesis, section 6.4).

use std::collections::VecDeque;
use std::time::Duration;

use althing_core::{Index, NodeId, Time};

use crate::ReadId;

/// The reads that wait for the leader to confirm its leadership.
///
/// The leader numbers its confirmation **rounds**. A new read joins the next round. Every append
/// carries the number of the latest round, and followers echo it. Once a quorum has echoed the
/// number, all reads of that round are served. A read never joins a round that was already sent, so
/// a duplicated or delayed response cannot confirm a newer read. One round is in progress at a
/// time, and reads that arrive meanwhile share the next one.
///
/// # Invariants
/// - Every read in `confirming` arrived before `round` was first sent.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingReads {
    round: u64,
    confirming: VecDeque<Read>,
    arrived: VecDeque<Read>,
    /// The rounds that heartbeats started, with their start times. No message carried that round or
    /// a later one before that time.
    heartbeat_rounds: VecDeque<(u64, Time)>,
}

/// A pending read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    /// The requesting follower, or `None` for a local read.
    pub(super) from: Option<NodeId>,
    pub(super) id: ReadId,
    /// The read index.
    pub(super) index: Index,
}

impl PendingReads {
    /// Queues a read. `index` covers all entries that were committed before it arrived.
    pub(super) fn push(&mut self, from: Option<NodeId>, id: ReadId, index: Index) {
        self.arrived.push_back(Read { from, id, index });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.confirming.is_empty() && self.arrived.is_empty()
    }

    /// Returns the number of the latest round.
    pub(super) const fn round(&self) -> u64 {
        self.round
    }

    /// Starts a round if reads are queued and no round is in progress. Returns whether it did, in
    /// which case the caller must send the round to the followers.
    pub(super) fn start_round(&mut self) -> bool {
        if self.arrived.is_empty() || !self.confirming.is_empty() {
            return false;
        }
        self.round += 1;
        std::mem::swap(&mut self.arrived, &mut self.confirming);
        true
    }

    /// Starts a round for a heartbeat unless one is in progress, so that responses can be matched
    /// to the heartbeat's send time.
    pub(super) fn start_heartbeat_round(&mut self, now: Time, timeout: Duration) {
        if !self.confirming.is_empty() {
            return;
        }
        self.round += 1;
        while self.heartbeat_rounds.pop_front_if(|(_, at)| now.since(*at) > timeout).is_some() {}
        self.heartbeat_rounds.push_back((self.round, now));
    }

    /// Returns a lower bound for when `round` was first sent, or `None` if the round is too old for
    /// a lease.
    pub(super) fn round_started_at(&self, round: u64) -> Option<Time> {
        let latest = self.heartbeat_rounds.iter().rev().find(|(number, _)| *number <= round);
        latest.map(|(_, at)| *at)
    }

    /// Returns the reads to serve after a quorum has acknowledged `round`.
    pub(super) fn take_confirmed(&mut self, round: u64) -> impl Iterator<Item = Read> {
        let count = if round >= self.round { self.confirming.len() } else { 0 };
        self.confirming.drain(..count)
    }

    /// Returns the pending local reads, to be rejected when the leader steps down.
    pub(super) fn into_local_read_ids(self) -> impl Iterator<Item = ReadId> {
        self.confirming
            .into_iter()
            .chain(self.arrived)
            .filter(|read| read.from.is_none())
            .map(|read| read.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_comes_during_a_round_waits_for_the_next() {
        let mut reads = PendingReads::default();
        reads.push(None, ReadId(1), Index(5));
        assert!(reads.start_round());
        reads.push(None, ReadId(2), Index(6));
        assert!(!reads.start_round(), "one round at a time");
        assert_eq!(reads.take_confirmed(0).count(), 0, "an old round confirms nothing");
        let served: Vec<ReadId> = reads.take_confirmed(1).map(|read| read.id).collect();
        assert_eq!(served, [ReadId(1)]);
        assert!(reads.start_round());
        assert_eq!(
            reads.take_confirmed(1).count(),
            0,
            "a response to round 1 does not confirm round 2"
        );
        assert_eq!(reads.take_confirmed(2).count(), 1);
    }
}
