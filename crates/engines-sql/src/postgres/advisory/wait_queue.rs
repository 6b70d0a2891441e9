//! Queues the claims of one process, so that only one of them waits on the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use althing_engine_api::engine::Token;
use tokio::sync::Semaphore;

/// The claims of this process for one lock. Only the holder of the permit waits on the server,
/// because each waiter there needs a connection and slows down the others.
#[derive(Debug)]
pub(super) struct LocalQueue {
    permits: Semaphore,
    last_waiter_id: AtomicU64,
}

impl Default for LocalQueue {
    fn default() -> Self {
        /// Local waiter IDs start above all tokens and IDs from the server.
        const WAITER_ID_BASE: u64 = 1 << 62;
        Self { permits: Semaphore::new(1), last_waiter_id: AtomicU64::new(WAITER_ID_BASE) }
    }
}

impl LocalQueue {
    pub(super) fn next_waiter_id(&self) -> Token {
        let number = self.last_waiter_id.fetch_add(1, Ordering::Relaxed) + 1;
        Token::new(number).expect("the ID is above the nonzero base")
    }

    pub(super) fn try_acquire(self: &Arc<Self>) -> Option<QueuePermit> {
        self.permits.try_acquire().ok()?.forget();
        Some(QueuePermit(self.clone()))
    }

    pub(super) async fn acquire(self: &Arc<Self>) -> QueuePermit {
        self.permits.acquire().await.expect("the semaphore is never closed").forget();
        QueuePermit(self.clone())
    }
}

/// The right to wait on the server. Dropping it admits the next claim in the local queue.
#[derive(Debug)]
pub(super) struct QueuePermit(Arc<LocalQueue>);

impl Drop for QueuePermit {
    fn drop(&mut self) {
        self.0.permits.add_permits(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_one_permit_exists_at_a_time() {
        let queue = Arc::new(LocalQueue::default());
        let permit = queue.try_acquire().expect("the permit is free");
        assert!(queue.try_acquire().is_none());
        let (next, ()) = tokio::join!(queue.acquire(), async { drop(permit) });
        assert!(queue.try_acquire().is_none());
        drop(next);
        assert!(queue.try_acquire().is_some());
    }
}
