//! Log compaction, and sending and installing snapshots (section 7 of the paper).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use althing_core::{Configuration, Entry, Index, LogId, NodeId, Time};

use super::message::Body;
use super::progress::ReplicationMode;
use super::{Bug, Machine, Protocol, Role};
use crate::{Chunk, ChunkOutcome, Output};

/// A snapshot being sent to a follower. One chunk is in flight at a time, and its response requests
/// the next.
#[derive(Clone, Debug)]
pub(super) struct SnapshotTransfer {
    snapshot: LogId,
    offset: u64,
    chunk_state: ChunkState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkState {
    /// The chunk at `offset` must be loaded.
    Unloaded,
    /// The chunk was requested from disk or sent at this time. It is retried after a timeout.
    InFlight(Time),
}

impl SnapshotTransfer {
    pub(super) const fn new(snapshot: LogId) -> Self {
        Self { snapshot, offset: 0, chunk_state: ChunkState::Unloaded }
    }

    pub(super) const fn snapshot(&self) -> LogId {
        self.snapshot
    }
}

/// A snapshot being received.
#[derive(Clone, Debug)]
pub(super) struct IncomingSnapshot {
    snapshot: LogId,
    /// The offset of the next expected chunk.
    offset: u64,
    /// The sending leader.
    from: NodeId,
    storing: Option<PendingChunk>,
}

/// A chunk being written to disk.
#[derive(Clone, Copy, Debug)]
struct PendingChunk {
    /// The offset of the following chunk.
    next: u64,
    /// Whether this is the last chunk.
    last: bool,
}

impl<P: Protocol> Machine<P> {
    /// Discards entries that the snapshot covers. Keeps a tail for slow followers, and the entries
    /// after any snapshot that is being sent. Otherwise a follower could need a new snapshot every
    /// time it has installed one. Returns the discarded entries.
    pub(super) fn compact(&mut self, now: Time) -> VecDeque<Entry> {
        let keep = self.options.keep_bytes;
        let tail = self.tail_start(self.snapshot.index, keep);
        let Some(oldest_sent) = self.oldest_snapshot_in_transfer(now) else {
            return self.compact_to(tail);
        };
        // Memory is bounded, so a very slow transfer still has to restart.
        let kept_at_most = self.tail_start(self.snapshot.index, self.options.transfer_keep_bytes);
        self.compact_to(tail.min(oldest_sent.max(kept_at_most)))
    }

    fn compact_to(&mut self, index: Index) -> VecDeque<Entry> {
        let discarded = self.log.take_through(index);
        self.configurations.compact_to(self.log.begin().index);
        self.acceptances.compact_to(self.log.begin().index);
        discarded
    }

    /// Returns the lowest index such that the entries after it, up to `end`, total at most
    /// `bytes_max` bytes.
    pub(crate) fn tail_start(&self, end: Index, bytes_max: usize) -> Index {
        let mut bytes = 0;
        let mut index = end;
        while let Some(entry) = self.log.entry(index) {
            bytes += entry.payload.size();
            if bytes > bytes_max {
                break;
            }
            index = index.previous();
        }
        index
    }

    /// Returns the lowest index of any snapshot being sent to an active follower.
    fn oldest_snapshot_in_transfer(&self, now: Time) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        let timeout = self.chunk_timeout();
        let transfers = leader.progress.values().filter(|it| it.is_active(now, timeout));
        let ends = transfers.filter_map(|progress| match &progress.state {
            ReplicationMode::Snapshot(transfer) => Some(transfer.snapshot().index),
            ReplicationMode::Probe { .. } | ReplicationMode::Replicate(_) => None,
        });
        ends.min()
    }

    /// Requests the next chunk from the driver if one is due and the follower is active. An
    /// inactive follower is skipped, because the driver keeps a requested snapshot on disk in
    /// addition to newer ones.
    pub(super) fn request_next_chunk(&mut self, now: Time, peer: NodeId) {
        let timeout = self.chunk_timeout();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&peer) else { return };
        let is_active = progress.is_active(now, timeout);
        let ReplicationMode::Snapshot(transfer) = &mut progress.state else { return };
        let is_due = match transfer.chunk_state {
            ChunkState::Unloaded => true,
            ChunkState::InFlight(since) => now.since(since) >= timeout,
        };
        if is_active && is_due {
            transfer.chunk_state = ChunkState::InFlight(now);
            let SnapshotTransfer { snapshot, offset, .. } = *transfer;
            let header_only = self.configurations.current().is_witness(peer);
            self.outgoing.push(Output::LoadChunk { to: peer, snapshot, offset, header_only });
        }
    }

    fn chunk_timeout(&self) -> Duration {
        self.options.election_timeout * 2
    }

    /// Sends a loaded chunk to the follower.
    pub(super) fn send_chunk(&mut self, now: Time, peer: NodeId, chunk: Option<Chunk>) {
        let newest = self.snapshot;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&peer) else { return };
        let ReplicationMode::Snapshot(transfer) = &mut progress.state else { return };
        match chunk {
            Some(chunk)
                if (chunk.snapshot, chunk.offset) == (transfer.snapshot, transfer.offset) =>
            {
                transfer.chunk_state = ChunkState::InFlight(now);
                self.send(peer, Body::Snapshot(chunk));
            }
            Some(_) => {}
            // The snapshot is gone, so switch to the newest. If that one is missing too, `InFlight`
            // prevents a busy loop.
            None => {
                let chunk_state = if transfer.snapshot == newest {
                    ChunkState::InFlight(now)
                } else {
                    ChunkState::Unloaded
                };
                *transfer = SnapshotTransfer { snapshot: newest, offset: 0, chunk_state };
            }
        }
    }

    /// Handles a follower's request for the chunk at `offset`. A restart at zero switches to the
    /// newest snapshot, because the previous one may be damaged.
    pub(super) fn on_snapshot_reply(
        &mut self,
        now: Time,
        from: NodeId,
        snapshot: LogId,
        offset: u64,
    ) {
        let newest = self.snapshot;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.last_contact = now;
        if let ReplicationMode::Snapshot(transfer) = &mut progress.state
            && transfer.snapshot == snapshot
            && transfer.offset != offset
        {
            let snapshot = if offset == 0 { newest } else { snapshot };
            *transfer = SnapshotTransfer { snapshot, offset, chunk_state: ChunkState::Unloaded };
        }
    }

    /// Handles a snapshot chunk from the leader.
    pub(super) fn on_snapshot_chunk(&mut self, from: NodeId, chunk: Chunk) {
        if chunk.snapshot.index <= self.commit {
            self.queue_ack(chunk.snapshot.index, 0, false);
            return;
        }
        let receiving = match &mut self.receiving {
            Some(receiving) if receiving.storing.is_some() => return,
            Some(receiving) if receiving.snapshot == chunk.snapshot => receiving,
            other => other.insert(IncomingSnapshot {
                snapshot: chunk.snapshot,
                offset: 0,
                from,
                storing: None,
            }),
        };
        receiving.from = from;
        if chunk.offset == receiving.offset {
            let next = chunk.offset + chunk.data.len() as u64;
            receiving.storing = Some(PendingChunk { next, last: chunk.last });
            self.outgoing.push(Output::StoreChunk(chunk));
        } else {
            let IncomingSnapshot { snapshot, offset, .. } = *receiving;
            self.send(from, Body::SnapshotReply { snapshot, offset });
        }
    }

    /// Handles the result of storing a received chunk.
    pub(super) fn on_chunk_stored(&mut self, now: Time, snapshot: LogId, stored: ChunkOutcome) {
        let Some(receiving) = self.receiving.as_mut().filter(|r| r.snapshot == snapshot) else {
            return;
        };
        let Some(PendingChunk { next, last }) = receiving.storing.take() else { return };
        let from = receiving.from;
        match stored {
            ChunkOutcome::Complete { configuration } => {
                assert!(last, "snapshot {snapshot} is complete before its last chunk");
                self.receiving = None;
                self.install_snapshot(now, snapshot, configuration);
                return;
            }
            // Do not respond: the leader retries after a timeout, and an immediate retry would fail
            // again.
            ChunkOutcome::Rejected => {
                receiving.offset = 0;
                return;
            }
            ChunkOutcome::Partial => receiving.offset = next,
        }
        let offset = receiving.offset;
        self.send_to_leader(from, Body::SnapshotReply { snapshot, offset });
    }

    fn send_to_leader(&mut self, leader: NodeId, body: Body<P>) {
        if self.leader() == Some(leader) && leader != self.id {
            self.send(leader, body);
        }
    }

    /// Resets the log and the state machine to a received snapshot (7).
    fn install_snapshot(&mut self, now: Time, snapshot: LogId, configuration: Arc<Configuration>) {
        let leads = matches!(self.role, Role::Leader(_));
        if snapshot.index <= self.commit || leads {
            return;
        }
        // Abandon a candidacy: the promises are relative to the old log, which this snapshot may
        // replace.
        if matches!(self.role, Role::Candidate(_)) {
            self.become_follower(now, self.epoch(), None);
        }
        let keeps_the_rest = self.log.contains(snapshot);
        if self.planted(Bug::DropsBehindSnapshot) && snapshot.index < self.log.last().index {
            self.log.truncate_from(snapshot.index.next());
            self.acceptances.truncate_from(snapshot.index.next());
        }
        self.log.restart_at_snapshot(snapshot);
        self.journal.record_log_start(snapshot);
        self.acceptances.compact_to(snapshot.index);
        if !keeps_the_rest {
            self.journal.log_replaced(self.commit);
            self.configurations.truncate_from(Index::ZERO);
            self.acceptances.clear();
        }
        self.install_configuration(snapshot.index, configuration);
        self.on_configuration_changed();
        self.snapshot = snapshot;
        self.commit = snapshot.index;
        self.reported.commit = self.commit;
        self.outgoing.push(Output::Install { snapshot });
        self.queue_ack(snapshot.index, 0, false);
    }

    /// Adopts the configuration of a received snapshot that ends at `index`.
    fn install_configuration(&mut self, index: Index, configuration: Arc<Configuration>) {
        if self.planted(Bug::InstallsOldConfiguration) {
            return;
        }
        self.configurations.restart_at_snapshot(index, configuration);
    }
}

#[cfg(test)]
mod tests {
    use althing_core::Ballot;

    use super::super::Message;
    use super::*;
    use crate::paxos::MultiPaxos;
    use crate::{RecoveredState, Replica as _};

    /// In Multi-Paxos a promise contains only the entries that the candidate's log lacked at
    /// `Prepare`. Combined with another log, they could contradict chosen entries.
    #[test]
    fn installing_a_snapshot_ends_a_candidacy() {
        let node = |number| NodeId::new(number).expect("not zero");
        let configuration = Configuration::of([node(1), node(2), node(3)]);
        let state =
            RecoveredState { configuration: configuration.clone(), ..RecoveredState::default() };
        let mut member = MultiPaxos::new(node(1), Default::default(), state, 1, Time::ZERO);
        let epoch = Ballot::new(1, node(2));
        let snapshot = LogId::new(epoch, Index(5));
        let chunk = Chunk { snapshot, offset: 0, data: Arc::new([1]), last: true };
        member.receive(Time::ZERO, node(2), Message { epoch, body: Body::Snapshot(chunk) });
        let late = Time::ZERO + Duration::from_secs(60);
        member.tick(late);
        assert_eq!(member.status().role, crate::Role::Candidate);
        member.chunk_stored(
            late,
            snapshot,
            ChunkOutcome::Complete { configuration: configuration.into() },
        );
        let status = member.status();
        assert_eq!((status.role, status.commit), (crate::Role::Follower, snapshot.index));
    }
}
