//! The leader's replication state and flow control for each follower.

use std::collections::VecDeque;
use std::time::Duration;

use althing_core::{Index, Time};

use super::dedup::RecentProposals;
use super::snapshot::SnapshotTransfer;

/// The leader's view of one follower.
///
/// # Invariants
/// - `matched < next`, and `next` is at most one past the leader's last entry.
/// - `matched` never decreases.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The index up to which the follower's log durably matches the leader's.
    pub(super) matched: Index,
    /// The next entry to send.
    pub(super) next: Index,
    pub(super) state: ReplicationMode,
    /// When the follower's last response arrived.
    pub(super) last_contact: Time,
    /// The highest read confirmation round that the follower acknowledged.
    pub(super) round: u64,
    /// The follower's lease promise, measured on its clock from when it received `round`.
    pub(super) no_vote_for: Duration,
    /// The last commit index sent to the follower.
    pub(super) commit_sent: Index,
    /// The follower's recently forwarded proposals, for deduplication.
    pub(super) recent_proposals: RecentProposals,
}

/// The replication mode for a follower.
#[derive(Clone, Debug)]
pub(super) enum ReplicationMode {
    /// The match index is unknown. One empty append at a time searches for it.
    Probe {
        /// Whether the probe at `next` is in flight.
        sent: bool,
    },
    /// The logs match. Entries are pipelined within a window.
    Replicate(InFlightAppends),
    /// The follower needs compacted entries, so it receives a snapshot.
    Snapshot(SnapshotTransfer),
}

impl Progress {
    pub(super) fn new(last: Index, now: Time) -> Self {
        Self {
            matched: Index::ZERO,
            next: last.next(),
            state: ReplicationMode::Probe { sent: false },
            last_contact: now,
            round: 0,
            no_vote_for: Duration::ZERO,
            commit_sent: Index::ZERO,
            recent_proposals: RecentProposals::default(),
        }
    }

    /// Returns whether the follower has responded within `timeout`.
    pub(super) fn is_active(&self, now: Time, timeout: Duration) -> bool {
        now.since(self.last_contact) < timeout
    }

    /// Records a response, with its read confirmation round and lease promise.
    pub(super) fn record_response(&mut self, now: Time, round: u64, no_vote_for: Duration) {
        self.last_contact = now;
        if round >= self.round {
            self.round = round;
            self.no_vote_for = no_vote_for;
        }
    }

    /// Records that the follower's log matches up to `matched`.
    pub(super) fn on_append_accepted(&mut self, matched: Index) {
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        match &mut self.state {
            ReplicationMode::Replicate(window) => window.acknowledge(matched),
            ReplicationMode::Probe { .. } => {
                self.next = self.matched.next();
                self.state = ReplicationMode::Replicate(InFlightAppends::default());
            }
            // Heartbeats are also acknowledged during a snapshot transfer. The caller decides when
            // it is complete.
            ReplicationMode::Snapshot(_) => {}
        }
    }

    /// Handles a rejection of the append after `previous`, and probes at `candidate` next. Returns
    /// false for a stale rejection.
    pub(super) fn on_append_rejected(&mut self, previous: Index, candidate: Index) -> bool {
        let fresh = match &self.state {
            ReplicationMode::Probe { .. } => previous == self.next.previous(),
            ReplicationMode::Replicate(_) => previous > self.matched,
            ReplicationMode::Snapshot(_) => false,
        };
        if fresh {
            self.next = candidate.min(previous).max(self.matched.next());
            self.state = ReplicationMode::Probe { sent: false };
        }
        fresh
    }
}

/// The unacknowledged append messages: the last index and size of each.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlightAppends {
    in_flight: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl InFlightAppends {
    /// Returns whether another message may be sent.
    pub(super) fn has_room(&self, messages_max: usize, bytes_max: usize) -> bool {
        self.in_flight.len() < messages_max && self.bytes < bytes_max
    }

    /// Records a sent message of `bytes` whose last entry is at `last`.
    pub(super) fn record_sent(&mut self, last: Index, bytes: usize) {
        self.in_flight.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Frees the messages whose entries are all at or below `matched`.
    fn acknowledge(&mut self, matched: Index) {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_limits_unacknowledged_messages_and_bytes() {
        let mut window = InFlightAppends::default();
        window.record_sent(Index(3), 10);
        window.record_sent(Index(5), 20);
        assert!(window.has_room(3, 100));
        assert!(!window.has_room(2, 100));
        assert!(!window.has_room(3, 30));
        window.acknowledge(Index(4));
        assert!(window.has_room(2, 30));
        window.acknowledge(Index(9));
        assert_eq!((window.in_flight.len(), window.bytes), (0, 0));
    }

    #[test]
    fn only_a_fresh_rejection_moves_the_probe() {
        let mut progress = Progress::new(Index(10), Time::ZERO);
        assert!(!progress.on_append_rejected(Index(7), Index(2)), "no probe was sent for 7");
        assert!(progress.on_append_rejected(Index(10), Index(5)));
        assert_eq!(progress.next, Index(5));
        progress.on_append_accepted(Index(4));
        assert!(matches!(progress.state, ReplicationMode::Replicate(_)));
        assert!(!progress.on_append_rejected(Index(4), Index(1)), "4 is known to match");
        progress.next = Index(9);
        assert!(progress.on_append_rejected(Index(8), Index(7)));
        assert_eq!((progress.matched, progress.next), (Index(4), Index(7)));
    }
}
