//! Slows down a long background job, so that it leaves the processor and the disk to requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The time that a job works between two pauses. A request that wakes up on the same core can
/// wait that long.
const WORK_SLICE: Duration = Duration::from_micros(250);
/// Maximum length of a pause. A slice can take long on a stalled disk.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A node counts as idle this long after its last request.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// The speed of one job. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Pace {
    is_urgent: Arc<AtomicBool>,
}

impl Pace {
    /// Lets the job run at full speed from now on.
    pub fn hurry(&self) {
        self.is_urgent.store(true, Ordering::Relaxed);
    }

    /// Returns a function for the job to call between its steps. It pauses the thread for as long
    /// as the job has worked.
    pub fn into_pauses(self) -> impl FnMut() {
        new_throttle(move || f32::from(!self.is_urgent.load(Ordering::Relaxed)))
    }
}

/// Like [`Pace::into_pauses`], but pauses `factor` times as long, and only while the node is in
/// use. `activity` returns a number that changes with each request.
pub fn pauses_while_active(factor: f32, activity: impl Fn() -> u64) -> impl FnMut() {
    let mut watch = ActivityWatch { last: activity(), idle_at: Instant::now() };
    new_throttle(
        move || if watch.observe_activity(Instant::now(), activity()) { factor } else { 0.0 },
    )
}

fn new_throttle(mut factor: impl FnMut() -> f32) -> impl FnMut() {
    let mut resumed = Instant::now();
    move || {
        let worked = resumed.elapsed();
        if worked >= WORK_SLICE {
            thread::sleep(worked.mul_f32(factor()).min(PAUSE_MAX));
            resumed = Instant::now();
        }
    }
}

struct ActivityWatch {
    last: u64,
    idle_at: Instant,
}

impl ActivityWatch {
    fn observe_activity(&mut self, now: Instant, activity: u64) -> bool {
        if std::mem::replace(&mut self.last, activity) != activity {
            self.idle_at = now + IDLE_AFTER;
        }
        now < self.idle_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_active_for_a_while_after_each_request() {
        let start = Instant::now();
        let mut watch = ActivityWatch { last: 7, idle_at: start };
        let steps = [(0, 7), (1, 8), (2, 8), (3, 8), (4, 9)];
        let seen = steps.map(|(time, activity)| {
            watch.observe_activity(start + IDLE_AFTER / 2 * time, activity)
        });
        assert_eq!(seen, [false, true, true, false, true]);
    }
}
