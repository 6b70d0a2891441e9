//! What the sources of one worker share: room for attempts, the stop, and the entry in the roster.

use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::roster::ListedSources;

/// How long claimed work waits for a slot that another source has taken meanwhile.
const SLOT_WAIT_AFTER_CLAIM: Duration = Duration::from_millis(30);

/// A number of attempts that run at the same time. Several jobs and queues can share it.
#[derive(Clone, Debug)]
pub struct Slots {
    permits: Arc<Semaphore>,
    pub(crate) count: u32,
    phase: watch::Sender<Phase>,
    pub(super) listing: Arc<ListedSources>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Open,
    Draining,
    Stopping,
    Interrupted,
}

impl From<u32> for Slots {
    /// Zero counts as one.
    fn from(count: u32) -> Self {
        let count = count.clamp(1, 1 << 20);
        let permits = Arc::new(Semaphore::new(count as usize));
        Self { permits, count, phase: watch::Sender::new(Phase::Open), listing: Arc::default() }
    }
}

impl Slots {
    /// Returns the number of cores that this process may use, within its container's CPU quota and
    /// its Slurm allocation.
    pub fn cores() -> u32 {
        let usable = std::thread::available_parallelism().map_or(1, NonZero::get);
        // Not every cluster enforces its allocations.
        let granted = ["SLURM_CPUS_PER_TASK", "SLURM_CPUS_ON_NODE"]
            .iter()
            .filter_map(|name| std::env::var(name).ok()?.parse().ok().map(NonZero::<usize>::get));
        granted.fold(usable, usize::min).try_into().unwrap_or(u32::MAX)
    }

    /// Starts no further attempt. Each worker with these slots returns after its running ones.
    pub fn drain(&self) {
        self.advance_to(Phase::Draining);
    }

    /// Returns whether the slots drain, or their worker stops.
    pub fn is_draining(&self) -> bool {
        *self.phase.borrow() >= Phase::Draining
    }

    /// Returns whether an attempt runs.
    pub fn is_busy(&self) -> bool {
        self.permits.available_permits() < self.count as usize
    }

    /// Resolves when the slots drain, or their worker stops.
    #[doc(hidden)]
    pub async fn draining(&self) {
        self.wait_for_phase(Phase::Draining).await;
    }

    /// Takes slots for work that no source of the library offers.
    #[doc(hidden)]
    pub async fn acquire(&self, count: u32) -> OwnedSemaphorePermit {
        let permit = self.permits.clone().acquire_many_owned(count).await;
        permit.expect("the semaphore is never closed")
    }

    /// Like [`Self::acquire`] for one slot, without a wait. It leaves the last quarter to the
    /// sources, whose work has waited longer.
    #[doc(hidden)]
    pub fn try_acquire_spare(&self) -> Option<OwnedSemaphorePermit> {
        let has_spare = self.permits.available_permits() > self.count as usize / 4;
        if !has_spare || self.is_draining() {
            return None;
        }
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Waits for a free slot without taking it, so that an idle source holds up no other.
    pub(crate) async fn wait_for_free_slot(&self) {
        if self.permits.available_permits() == 0 {
            drop(self.acquire(1).await);
        }
    }

    /// Takes slots for claimed work. Returns `None` if that work should go back to other workers.
    pub(crate) async fn acquire_or_time_out(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        match self.permits.clone().try_acquire_many_owned(count) {
            Ok(permit) => Some(permit),
            Err(_) => timeout(SLOT_WAIT_AFTER_CLAIM, self.acquire(count)).await.ok(),
        }
    }

    pub(super) fn advance_to(&self, phase: Phase) {
        self.phase.send_modify(|current| *current = phase.max(*current));
    }

    pub(super) async fn wait_for_phase(&self, phase: Phase) {
        // The sender outlives this call.
        let _ = self.phase.subscribe().wait_for(|current| *current >= phase).await;
    }

    /// Returns the number of all slots, free or taken.
    #[doc(hidden)]
    pub const fn total(&self) -> u32 {
        self.count
    }
}
