//! What the threads of a replicated machine share.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use althing_core::NodeId;
use althing_state_machine::{Roster, State};
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, watch};

use crate::factory::Factory;
use crate::log_clock::LogClock;
use crate::runtime::metrics::{
    Counter, Gauge, Histogram, Instruments, PeerTrafficCounters, RoundTripHistograms,
};
use crate::runtime::{Host, ReplicaState, Slowness};
use crate::{Error, StateMachine};

/// A reader awaits the lock, so a slow `apply` blocks no thread of the user's runtime.
pub(crate) type SharedState<M> = Arc<RwLock<State<M>>>;

pub(crate) struct MachineHost<M> {
    pub(crate) replica: ReplicaState,
    /// A snapshot replaces the lock too, so the driver never waits for it.
    pub(crate) state: Mutex<SharedState<M>>,
    /// A copy of the state's roster, for threads that must not wait for the state's lock.
    pub(crate) roster: Mutex<Arc<Roster>>,
    /// What the state last asked for. It is set under the state's lock.
    pub(crate) wake_at: watch::Sender<Option<SystemTime>>,
    pub(crate) clock: Mutex<LogClock>,
    pub(crate) factory: Factory<M>,
    /// Set under the state's lock when a command has failed, and may have left half of its change.
    pub(crate) fault: OnceLock<Error>,
    /// The size of the last snapshot.
    pub(crate) size_bytes: AtomicU64,
    pub(crate) snapshot_error: Mutex<Option<String>>,
    pub(crate) leader: watch::Sender<Option<String>>,
    pub(crate) changes: watch::Sender<()>,
    metrics: Metrics,
}

#[derive(Default)]
struct Metrics {
    leader_changes_seen: Counter,
    proposals_pending: Gauge,
    proposals_failed: Counter,
    wal_fsync: Histogram,
    slow_syncs: Slowness,
    round_trips: RoundTripHistograms,
    peers: PeerTrafficCounters,
}

impl<M: StateMachine> MachineHost<M> {
    pub(crate) fn new(replica: ReplicaState, state: SharedState<M>, factory: Factory<M>) -> Self {
        let roster = unshared(&state).roster.clone();
        let wake_at = unshared(&state).wake_at();
        let clock = LogClock::new(unshared(&state).time());
        Self {
            replica,
            roster: Mutex::new(roster),
            wake_at: watch::Sender::new(wake_at),
            clock: Mutex::new(clock),
            factory,
            state: Mutex::new(state),
            fault: OnceLock::new(),
            size_bytes: AtomicU64::new(0),
            snapshot_error: Mutex::default(),
            leader: watch::Sender::default(),
            changes: watch::Sender::default(),
            metrics: Metrics::default(),
        }
    }

    pub(crate) fn publish_times(&self, state: &State<M>) {
        self.clock.lock().observe(state.time());
        let due = state.wake_at();
        self.wake_at.send_if_modified(|known| std::mem::replace(known, due) != due);
    }

    pub(crate) fn member_ids(&self) -> Vec<NodeId> {
        self.replica.membership().committed.members().map(|(node, _)| node).collect()
    }

    pub(crate) fn divergence_index(&self, node: NodeId) -> Option<u64> {
        self.roster.lock().diverged_by(node)
    }

    pub(crate) fn version_of(&self, node: NodeId) -> Option<u32> {
        self.roster.lock().version(node)
    }
}

impl<M: StateMachine> Host for MachineHost<M> {
    fn replica(&self) -> &ReplicaState {
        &self.replica
    }

    fn metrics(&self) -> Instruments<'_> {
        Instruments {
            leader_changes_seen: &self.metrics.leader_changes_seen,
            proposals_pending: &self.metrics.proposals_pending,
            proposals_failed: &self.metrics.proposals_failed,
            wal_fsync: &self.metrics.wal_fsync,
            slow_syncs: &self.metrics.slow_syncs,
            round_trips: &self.metrics.round_trips,
            peers: &self.metrics.peers,
        }
    }

    fn started_members(&self) -> BTreeMap<NodeId, String> {
        self.roster.lock().names()
    }
}

impl<M> fmt::Debug for MachineHost<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replica.fmt(f)
    }
}

/// Reads a state that no other thread has yet.
pub(crate) fn unshared<M>(state: &SharedState<M>) -> RwLockReadGuard<'_, State<M>> {
    state.try_read().expect("nobody else has it yet")
}
