//! Counts the requests in flight, per node and in total.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;

/// State shared between a balancer and its response futures.
#[derive(Debug, Default)]
pub(super) struct Flight {
    total: AtomicU64,
    /// The task that waits for a node to have capacity.
    waiting: Mutex<Option<Waker>>,
}

impl Flight {
    /// Returns the number of requests in flight on all nodes.
    pub(super) fn total(&self) -> u64 {
        self.total.load(Ordering::Acquire)
    }

    /// Registers `waker` to be woken when the next request ends.
    pub(super) fn wake_when_one_ends(&self, waker: &Waker) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *waiting {
            Some(known) => known.clone_from(waker),
            None => *waiting = Some(waker.clone()),
        }
    }
}

/// Counts one request as in flight on a node until it is dropped: on response, failure or
/// cancellation.
#[derive(Debug)]
pub(super) struct Flying {
    flight: Arc<Flight>,
    load: Arc<AtomicU64>,
}

impl Flying {
    /// Increments the total and the node's `load`.
    pub(super) fn new(flight: &Arc<Flight>, load: &Arc<AtomicU64>) -> Self {
        flight.total.fetch_add(1, Ordering::AcqRel);
        load.fetch_add(1, Ordering::AcqRel);
        Self { flight: Arc::clone(flight), load: Arc::clone(load) }
    }
}

impl Drop for Flying {
    fn drop(&mut self) {
        self.load.fetch_sub(1, Ordering::AcqRel);
        self.flight.total.fetch_sub(1, Ordering::AcqRel);
        let waiting = self.flight.waiting.lock().unwrap_or_else(PoisonError::into_inner).take();
        // Wake outside the lock, because a waker can run arbitrary code.
        if let Some(waker) = waiting {
            waker.wake();
        }
    }
}
