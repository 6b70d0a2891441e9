//! The values that the driver publishes.

use std::sync::atomic::{AtomicU64, Ordering};

use althing_core::{Ballot, Index, NodeId};
use parking_lot::Mutex;

/// The consensus status that the driver last published for other threads.
#[derive(Debug, Default)]
pub struct PublishedStatus {
    pub(super) leader: AtomicU64,
    pub(super) term: AtomicU64,
    pub(super) last_index: AtomicU64,
    pub(super) commit: AtomicU64,
    held: AtomicU64,
    pub(super) applied: AtomicU64,
    pub(super) applied_ballot: Mutex<Ballot>,
}

impl PublishedStatus {
    pub(crate) fn publish(&self, status: &althing_consensus::Status, applied: Index) {
        // Relaxed ordering is enough, because readers use each value independently.
        self.leader.store(status.leader.map_or(0, NodeId::number), Ordering::Relaxed);
        self.term.store(status.promise.round, Ordering::Relaxed);
        self.last_index.store(status.last.index.0, Ordering::Relaxed);
        self.commit.store(status.commit.0, Ordering::Relaxed);
        self.held.store(status.commit.min(status.durable).0, Ordering::Relaxed);
        self.applied.store(applied.0, Ordering::Relaxed);
    }

    /// Returns the index up to which the local log is both durable and committed.
    pub(crate) fn durable_committed_index(&self) -> Index {
        Index(self.held.load(Ordering::Relaxed))
    }

    /// Publishes the ballot of the last applied entry. This must happen before reads that wait for
    /// the entry are released.
    pub fn publish_applied_ballot(&self, ballot: Ballot) {
        *self.applied_ballot.lock() = ballot;
    }
}
