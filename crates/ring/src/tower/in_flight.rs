//! Counts the requests in flight, per node and in total.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;

/// State shared between a balancer and its response futures.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    total: AtomicU64,
    /// The task that waits for a node to have capacity.
    waiting: Mutex<Option<Waker>>,
}

impl InFlight {
    /// Returns the number of requests in flight on all nodes.
    pub(super) fn total(&self) -> u64 {
        self.total.load(Ordering::Acquire)
    }

    /// Registers `waker` to be woken when the next request ends.
    pub(super) fn wake_on_completion(&self, waker: &Waker) {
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
pub(super) struct InFlightGuard {
    in_flight: Arc<InFlight>,
    load: Arc<AtomicU64>,
}

impl InFlightGuard {
    /// Increments the total and the node's `load`.
    pub(super) fn new(in_flight: &Arc<InFlight>, load: &Arc<AtomicU64>) -> Self {
        in_flight.total.fetch_add(1, Ordering::AcqRel);
        load.fetch_add(1, Ordering::AcqRel);
        Self { in_flight: Arc::clone(in_flight), load: Arc::clone(load) }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.load.fetch_sub(1, Ordering::AcqRel);
        self.in_flight.total.fetch_sub(1, Ordering::AcqRel);
        let waiting = self.in_flight.waiting.lock().unwrap_or_else(PoisonError::into_inner).take();
        // Wake outside the lock, because a waker can run arbitrary code.
        if let Some(waker) = waiting {
            waker.wake();
        }
    }
}
