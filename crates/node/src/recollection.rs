//! Remembers the peers' log positions to detect a data folder that was rolled back.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing_core::{Index, NodeId};
use althing_storage::{PeerPositions, RealDisk, Store};
use tokio::time::sleep;

use crate::handle::Handle;

/// The highest durable and committed log index known for each peer. Probes and replication update
/// it, the peer handshake checks it, and it is persisted across restarts.
#[derive(Debug)]
pub(crate) struct Recollection {
    disk: RealDisk,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    peer_positions: PeerPositions,
    /// Whether there are changes that are not on disk yet.
    is_news: bool,
}

impl Recollection {
    /// Interval between saves, each of which costs two syncs. An update lost in a crash matters
    /// only if that peer is rolled back before it reports again.
    const KEEP_INTERVAL: Duration = Duration::from_secs(10);

    /// Loads the stored positions. A damaged file is ignored, because missing positions never
    /// reject a healthy peer.
    pub(crate) fn of(disk: RealDisk) -> Self {
        let peer_positions = Store::peer_positions(&disk).unwrap_or_else(|error| {
            tracing::warn!("ignoring the stored log positions of the peers: {error}");
            PeerPositions::default()
        });
        Self { disk, known: Mutex::new(Known { peer_positions, is_news: false }) }
    }

    /// Records that `member` holds the log up to `held`.
    pub(crate) fn record(&self, member: NodeId, held: Index) {
        let mut known = self.lock();
        known.is_news |= known.peer_positions.record(member, held);
    }

    /// Returns the recorded position of `member` if its log now ends earlier, at `last`.
    pub(crate) fn rolled_back_from(&self, member: NodeId, last: Index) -> Option<Index> {
        self.lock().peer_positions.rolled_back_from(member, last)
    }

    /// Saves changed positions periodically, until dropped.
    pub(crate) async fn keep(self: Arc<Self>, handle: Handle) {
        loop {
            sleep(Self::KEEP_INTERVAL).await;
            let Some(peer_positions) = self.news(&handle) else { continue };
            let disk = self.disk.clone();
            let keep = move || Store::save_peer_positions(&disk, &peer_positions);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(keep).await {
                self.lock().is_news = true;
                tracing::debug!("cannot save the log positions of the peers: {error}");
            }
        }
    }

    fn news(&self, handle: &Handle) -> Option<PeerPositions> {
        let mut known = self.lock();
        if !std::mem::take(&mut known.is_news) {
            return None;
        }
        let roster = handle.roster();
        known.peer_positions.retain(|member| roster.knows(member));
        Some(known.peer_positions.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
