use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing_core::{Index, NodeId};
use althing_storage::{PeerPositions, RealDisk, Store};
use tokio::time::sleep;

use crate::handle::Handle;

/// What this node remembers of the others: how much of the log each has said that it holds. The
/// driver hears it, the door for peers checks it, and the disk keeps it across a restart.
#[derive(Debug)]
pub(crate) struct Recollection {
    disk: RealDisk,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    peer_positions: PeerPositions,
    /// There are news that the disk does not have.
    is_news: bool,
}

impl Recollection {
    /// How often news go to the disk: two syncs each time. What is lost with the process matters
    /// only if the member that said it loses its folder before it says so again.
    const KEEP_INTERVAL: Duration = Duration::from_secs(10);

    /// Remembers what the disk has. A damaged file is no reason not to start: without it nobody is
    /// refused who should not be.
    pub(crate) fn of(disk: RealDisk) -> Self {
        let peer_positions = Store::peer_positions(&disk).unwrap_or_else(|error| {
            tracing::warn!("ignoring the stored log positions of the peers: {error}");
            PeerPositions::default()
        });
        Self { disk, known: Mutex::new(Known { peer_positions, is_news: false }) }
    }

    /// `member` says that it holds the log up to `held`.
    pub(crate) fn record(&self, member: NodeId, held: Index) {
        let mut known = self.lock();
        known.is_news |= known.peer_positions.record(member, held);
    }

    /// Up to where `member` once held the log, if a log that ends at `last` is not all of it.
    pub(crate) fn rolled_back_from(&self, member: NodeId, last: Index) -> Option<Index> {
        self.lock().peer_positions.rolled_back_from(member, last)
    }

    /// Writes news to the disk, now and then, for ever.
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
