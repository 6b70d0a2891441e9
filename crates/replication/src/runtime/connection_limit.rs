//! Limits the number of connections by evicting idle ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A fixed number of connection slots. If all are taken, a new connection evicts the one that has
/// been idle longest. Connections that never sent a request are evicted first, so idle connections
/// cannot lock out active clients.
pub struct ConnectionLimiter {
    max: usize,
    created: Instant,
    table: Mutex<SlotTable>,
}

#[derive(Default)]
struct SlotTable {
    next_id: u64,
    slots: BTreeMap<u64, Arc<SlotState>>,
}

/// The slot of one connection. Dropping it frees the slot.
pub struct Slot {
    limiter: Arc<ConnectionLimiter>,
    id: u64,
    state: Arc<SlotState>,
}

struct SlotState {
    /// Time of the last received bytes, in milliseconds since the limiter was created.
    last_active: AtomicU64,
    has_sent_request: AtomicBool,
    eviction: Notify,
}

impl ConnectionLimiter {
    /// Minimum idle time before eviction. Without it, a burst of connections would evict those that
    /// arrived just before.
    const IDLE_TIME_MIN: Duration = Duration::from_secs(1);

    /// Creates a limiter with `max` slots.
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, created: Instant::now(), table: Mutex::default() })
    }

    /// Takes a slot, evicting an idle connection if necessary. Returns `None` if none can be
    /// evicted.
    pub fn acquire(self: &Arc<Self>) -> Option<Slot> {
        let now = self.elapsed_millis();
        let mut table = self.table.lock();
        if table.slots.len() >= self.max {
            let before = now.checked_sub(Self::IDLE_TIME_MIN.as_millis() as u64)?;
            let eviction_candidate = table.eviction_candidate(before)?;
            if let Some(state) = table.slots.remove(&eviction_candidate) {
                state.eviction.notify_one();
            }
        }

        let state = Arc::new(SlotState {
            last_active: AtomicU64::new(now),
            has_sent_request: AtomicBool::new(false),
            eviction: Notify::new(),
        });
        let id = table.next_id;
        table.next_id += 1;
        table.slots.insert(id, Arc::clone(&state));
        Some(Slot { limiter: Arc::clone(self), id, state })
    }

    fn elapsed_millis(&self) -> u64 {
        u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl SlotTable {
    /// Returns the connection to evict among those that have been idle since `before` or earlier.
    fn eviction_candidate(&self, before: u64) -> Option<u64> {
        let priority = |state: &SlotState| {
            (state.has_sent_request.load(Ordering::Relaxed), state.last_active())
        };
        let silent = self.slots.iter().filter(|(_, state)| state.last_active() <= before);
        silent.min_by_key(|(_, state)| priority(state)).map(|(id, _)| *id)
    }
}

impl SlotState {
    fn last_active(&self) -> u64 {
        self.last_active.load(Ordering::Relaxed)
    }
}

impl Slot {
    /// Records that the connection received bytes.
    pub fn mark_active(&self) {
        self.state.last_active.store(self.limiter.elapsed_millis(), Ordering::Relaxed);
    }

    /// Records that the connection sent a request.
    pub fn mark_request_received(&self) {
        self.state.has_sent_request.store(true, Ordering::Relaxed);
    }

    /// Resolves when the connection is evicted.
    pub async fn evicted(&self) {
        self.state.eviction.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.limiter.table.lock().slots.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a limiter whose clock started `age` ago.
    fn limiter(max: usize, age: Duration) -> Arc<ConnectionLimiter> {
        let created = Instant::now().checked_sub(age).expect("the machine has run for a while");
        Arc::new(ConnectionLimiter { max, created, table: Mutex::default() })
    }

    fn set_last_active(slot: &Slot, milliseconds: u64) {
        slot.state.last_active.store(milliseconds, Ordering::Relaxed);
    }

    async fn is_evicted(slot: &Slot) -> bool {
        let waiting = tokio::time::timeout(Duration::from_millis(1), slot.evicted());
        waiting.await.is_ok()
    }

    #[tokio::test]
    async fn unused_connections_are_evicted_before_the_longest_idle() {
        let limiter = limiter(3, Duration::from_secs(10));
        let [active, early, late] =
            std::array::from_fn(|_| limiter.acquire().expect("a free slot"));
        active.mark_request_received();
        set_last_active(&active, 1);
        set_last_active(&early, 2);
        set_last_active(&late, 3);
        let fourth = limiter.acquire().expect("an idle connection is evicted");
        assert!(is_evicted(&early).await);
        let fifth = limiter.acquire().expect("an idle connection is evicted");
        assert!(is_evicted(&late).await);
        assert!(!is_evicted(&active).await);
        fourth.mark_request_received();
        fifth.mark_request_received();
        let _sixth = limiter.acquire().expect("an idle connection is evicted");
        assert!(is_evicted(&active).await, "it has been idle longest");
    }

    #[tokio::test]
    async fn a_new_connection_does_not_block_other_evictions() {
        let limiter = limiter(2, Duration::from_secs(10));
        let [silent, other] = std::array::from_fn(|_| limiter.acquire().expect("a free slot"));
        [&silent, &other].iter().for_each(|slot| slot.mark_request_received());
        set_last_active(&silent, 1);
        set_last_active(&other, 2);
        let _young = limiter.acquire().expect("an idle connection is evicted");
        let _next = limiter.acquire().expect("another connection is idle");
        assert!(is_evicted(&other).await);
    }

    #[tokio::test]
    async fn a_recently_active_connection_keeps_its_slot() {
        let limiter = limiter(1, Duration::from_secs(10));
        let first = limiter.acquire().expect("a free slot");
        assert!(limiter.acquire().is_none());
        set_last_active(&first, 1);
        first.mark_active();
        assert!(limiter.acquire().is_none());
        assert!(!is_evicted(&first).await);
        drop(first);
        assert!(limiter.acquire().is_some());
    }

    #[test]
    fn an_evicted_slot_is_freed_only_once() {
        let limiter = limiter(1, Duration::from_secs(10));
        let first = limiter.acquire().expect("a free slot");
        set_last_active(&first, 1);
        let second = limiter.acquire().expect("the first is evicted");
        drop(first);
        assert!(limiter.acquire().is_none(), "the second is still there");
        drop(second);
        assert!(limiter.acquire().is_some());
    }
}
