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

/// The speed of one job. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pace {
    is_urgent: Arc<AtomicBool>,
}

impl Pace {
    /// Lets the job run at full speed from now on.
    pub(crate) fn hurry(&self) {
        self.is_urgent.store(true, Ordering::Relaxed);
    }

    /// Returns a function for the job to call between its steps. It pauses the thread for as long
    /// as the job has worked.
    pub(crate) fn into_pauses(self) -> impl FnMut() {
        let mut resumed = Instant::now();
        move || {
            let worked = resumed.elapsed();
            if worked >= WORK_SLICE && !self.is_urgent.load(Ordering::Relaxed) {
                thread::sleep(worked.min(PAUSE_MAX));
                resumed = Instant::now();
            }
        }
    }
}
