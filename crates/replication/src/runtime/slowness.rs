//! Warns of slow work at a bounded rate, in the words that log alerts for etcd look for.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::runtime::metrics::Counter;

/// The least time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// The slow occurrences of one kind of work.
#[derive(Debug, Default)]
pub struct Slowness {
    pub count: Counter,
    warned: Mutex<Option<Instant>>,
}

impl Slowness {
    pub fn observe(&self, message: &str, what: &str, took: Duration, expected: Duration) {
        if took <= expected {
            return;
        }
        self.count.increment();
        let mut warned = self.warned.lock();
        if warned.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!(what, ?took, ?expected, total = self.count.get(), "{message}");
        }
    }
}
