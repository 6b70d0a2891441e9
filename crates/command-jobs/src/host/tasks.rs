//! The tasks that one machine runs, each in a numbered slot.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct RunningTasks {
    /// The job and the number of the task in each slot.
    slots: Mutex<Vec<Option<(u32, u64)>>>,
    last_end: Mutex<Instant>,
}

/// The lowest free slot, until it is dropped.
pub(crate) struct Slot<'a> {
    tasks: &'a RunningTasks,
    pub(super) index: usize,
}

impl Default for RunningTasks {
    fn default() -> Self {
        Self { slots: Mutex::default(), last_end: Mutex::new(Instant::now()) }
    }
}

impl RunningTasks {
    pub(crate) fn occupy_slot(&self, job: u32, sequence: u64) -> Slot<'_> {
        let mut slots = self.slots.lock();
        let index = slots.iter().position(Option::is_none).unwrap_or(slots.len());
        let count = slots.len().max(index + 1);
        slots.resize(count, None);
        slots[index] = Some((job, sequence));
        Slot { tasks: self, index }
    }

    /// Returns the numbers of a job's tasks.
    pub(crate) fn task_numbers_of(&self, job: u32) -> Vec<u64> {
        self.slots.lock().iter().flatten().filter(|slot| slot.0 == job).map(|slot| slot.1).collect()
    }

    /// Resolves when no task has run for this time.
    pub(crate) async fn wait_until_idle_for(&self, time: Duration) {
        let is_empty = || self.slots.lock().iter().all(Option::is_none);
        let is_idle = || is_empty() && self.last_end.lock().elapsed() >= time;
        sleep(time).await;
        while !is_idle() {
            sleep(IDLE_CHECK_INTERVAL).await;
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        *self.tasks.last_end.lock() = Instant::now();
        self.tasks.slots.lock()[self.index] = None;
    }
}
