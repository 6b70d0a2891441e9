//! Remembers the peers' log positions to detect a data folder that was rolled back.

use std::sync::Arc;
use std::time::Duration;

use althing_core::{Index, NodeId};
use althing_storage::{PeerPositions, RealDisk, Store};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::runtime::handle::Handle;

/// The highest durable and committed log index known for each peer. Probes and replication update
/// it, the peer handshake checks it, and it is persisted across restarts.
#[derive(Debug)]
pub(crate) struct PeerPositionTracker {
    disk: RealDisk,
    state: Mutex<TrackerState>,
}

#[derive(Debug)]
struct TrackerState {
    peer_positions: PeerPositions,
    /// Whether there are changes that are not on disk yet.
    is_dirty: bool,
}

impl PeerPositionTracker {
    /// Interval between saves, each of which costs two syncs. An update lost in a crash matters
    /// only if that peer is rolled back before it reports again.
    const SAVE_INTERVAL: Duration = Duration::from_secs(10);

    /// Loads the stored positions. A damaged file is ignored, because missing positions never
    /// reject a healthy peer.
    pub(crate) fn load(disk: RealDisk) -> Self {
        let peer_positions = Store::peer_positions(&disk).unwrap_or_else(|error| {
            tracing::warn!("ignoring the stored log positions of the peers: {error}");
            PeerPositions::default()
        });
        Self { disk, state: Mutex::new(TrackerState { peer_positions, is_dirty: false }) }
    }

    /// Records that `member` holds the log up to `held`.
    pub(crate) fn record(&self, member: NodeId, held: Index) {
        let mut state = self.state.lock();
        state.is_dirty |= state.peer_positions.record(member, held);
    }

    /// Returns the recorded position of `member` if its log now ends earlier, at `last`.
    pub(crate) fn detect_rollback(&self, member: NodeId, last: Index) -> Option<Index> {
        self.state.lock().peer_positions.position_beyond(member, last)
    }

    /// Saves changed positions periodically, until dropped.
    pub(crate) async fn save_periodically(self: Arc<Self>, handle: Handle) {
        loop {
            sleep(Self::SAVE_INTERVAL).await;
            let Some(peer_positions) = self.take_unsaved(&handle) else { continue };
            let disk = self.disk.clone();
            let save = move || Store::save_peer_positions(&disk, &peer_positions);
            if let Ok(Err(error)) = althing_spawn::blocking_task(save).await {
                self.state.lock().is_dirty = true;
                tracing::debug!("cannot save the log positions of the peers: {error}");
            }
        }
    }

    fn take_unsaved(&self, handle: &Handle) -> Option<PeerPositions> {
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.is_dirty) {
            return None;
        }
        let membership = handle.membership();
        state.peer_positions.retain(|member| membership.contains(member));
        Some(state.peer_positions.clone())
    }
}
