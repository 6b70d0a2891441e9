//! Keeps a machine with a free slot from claiming a task that it should not run.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::health::MachineHealth;

pub(super) struct ClaimGate {
    pub(super) health: MachineHealth,
    /// A permit for each task for which the machine's resources suffice.
    room: Arc<Semaphore>,
    closed_until: Mutex<Option<Instant>>,
}

impl ClaimGate {
    pub(super) fn new(tasks_max: u32, health: MachineHealth) -> Self {
        Self {
            health,
            room: Arc::new(Semaphore::new(tasks_max as usize)),
            closed_until: Mutex::default(),
        }
    }

    pub(super) fn close_for(&self, time: Duration) {
        *self.closed_until.lock() = Some(Instant::now() + time);
    }
}

impl althing_work::jobs::Gate for ClaimGate {
    fn pass(&self) -> BoxFuture<'_, OwnedSemaphorePermit> {
        Box::pin(async {
            let permit = self.room.clone().acquire_owned().await.expect("it is never closed");
            let closed_until = self.closed_until.lock().take();
            if let Some(time) = closed_until {
                sleep_until(time).await;
            }
            self.health.wait_while_paused().await;
            permit
        })
    }
}

impl fmt::Debug for ClaimGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").finish_non_exhaustive()
    }
}
