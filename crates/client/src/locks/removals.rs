//! Tracks the claims that a client is removing.
//!
//! A later request can overtake a removal, and find a free lock held by the client's own claim.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use althing_engine_api::engine::Resource;
use tokio::sync::watch;

/// The longest wait for removals. Their connection can hang while another one works.
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(5);

/// The unfinished removals of one client.
#[derive(Debug, Default)]
pub(crate) struct PendingRemovals {
    unfinished: watch::Sender<BTreeSet<Key>>,
    next_number: AtomicU64,
}

type Key = (Resource, u64);

impl PendingRemovals {
    /// Tracks a removal until the result is dropped.
    pub(crate) fn begin(&self, resource: &Resource) -> RemovalGuard {
        let key = (resource.clone(), self.next_number.fetch_add(1, Ordering::Relaxed));
        self.unfinished.send_if_modified(|keys| keys.insert(key.clone()));
        RemovalGuard { unfinished: self.unfinished.clone(), key }
    }

    /// Returns the removals from `resource` that a request sent now can overtake, if any.
    pub(crate) fn unfinished(&self, resource: &Resource) -> Option<UnfinishedRemovals> {
        let up_to = |number| (resource.clone(), 0)..=(resource.clone(), number);
        let last = self.unfinished.borrow().range(up_to(u64::MAX)).next_back()?.1;
        Some(UnfinishedRemovals { all: self.unfinished.subscribe(), keys: up_to(last) })
    }
}

pub(crate) struct RemovalGuard {
    unfinished: watch::Sender<BTreeSet<Key>>,
    key: Key,
}

impl Drop for RemovalGuard {
    fn drop(&mut self) {
        self.unfinished.send_if_modified(|keys| keys.remove(&self.key));
    }
}

pub(crate) struct UnfinishedRemovals {
    all: watch::Receiver<BTreeSet<Key>>,
    keys: RangeInclusive<Key>,
}

impl UnfinishedRemovals {
    /// Waits for these removals. Call it after a response, so that it delays no error of an outage.
    pub(crate) async fn wait(mut self) {
        let finished = self.all.wait_for(|all| all.range(self.keys.clone()).next().is_none());
        let _ = tokio::time::timeout(REMOVAL_WAIT_MAX, finished).await;
    }
}

#[cfg(test)]
mod tests {
    use althing_engine_api::engine::Kind;
    use futures_util::FutureExt as _;

    use super::*;
    use crate::Client;

    // On one thread, a removal starts only when the test yields.

    #[tokio::test]
    async fn a_lock_is_free_after_a_timed_out_wait_and_after_a_drop() {
        let client = Client::with_engine(althing_engines_memory::private_memory());
        let lock = client.lock("job");
        let guard = lock.acquire().await.expect("the lock is free");
        let waited = lock.acquire().wait(Duration::from_millis(1)).await;
        assert!(waited.expect_err("the lock is held").is_busy());
        guard.release().await.expect("the lock is held");
        drop(lock.acquire().no_wait().await.expect("the waiter is gone"));
        drop(lock.acquire().no_wait().await.expect("the holder is gone"));
    }

    #[tokio::test]
    async fn a_dropped_guard_is_not_listed() {
        let client = Client::with_engine(althing_engines_memory::private_memory());
        drop(client.lock("job").acquire().await.expect("the lock is free"));
        assert_eq!(client.list_members(Kind::Lock, "job").await.expect("a list"), []);
    }

    #[tokio::test]
    async fn a_wait_covers_only_the_earlier_removals_of_its_resource() {
        let [job, other] =
            ["job", "other"].map(|it| Resource::new(Kind::Lock, it).expect("a name"));
        let removals = PendingRemovals::default();
        let _unrelated = removals.begin(&other);
        assert!(removals.unfinished(&job).is_none());
        let earlier = removals.begin(&job);
        let mut wait = removals.unfinished(&job).expect("one has begun").wait().boxed();
        let _later = removals.begin(&job);
        assert!((&mut wait).now_or_never().is_none());
        drop(earlier);
        assert!(wait.now_or_never().is_some());
    }
}
