//! Limits the number of connections by evicting idle ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// A fixed number of connection slots. If all are taken, a new connection evicts the one that has
/// been idle longest. Connections that never sent a request are evicted first, so idle connections
/// cannot lock out active clients.
pub(crate) struct Places {
    max: usize,
    opened: Instant,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    next: u64,
    places: BTreeMap<u64, Arc<Seat>>,
}

/// The slot of one connection. Dropping it frees the slot.
pub(crate) struct Place {
    places: Arc<Places>,
    number: u64,
    seat: Arc<Seat>,
}

struct Seat {
    /// Time of the last received bytes, in milliseconds since the limiter was created.
    heard: AtomicU64,
    has_asked: AtomicBool,
    leave: Notify,
}

impl Places {
    /// Minimum idle time before eviction. Without it, a burst of connections would evict those that
    /// arrived just before.
    const SILENCE_MIN: Duration = Duration::from_secs(1);

    /// Creates a limiter with `max` slots.
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, opened: Instant::now(), taken: Mutex::default() })
    }

    /// Takes a slot, evicting an idle connection if necessary. Returns `None` if none can be
    /// evicted.
    pub(crate) fn take(self: &Arc<Self>) -> Option<Place> {
        let now = self.now();
        let mut taken = self.lock();
        if taken.places.len() >= self.max {
            let before = now.checked_sub(Self::SILENCE_MIN.as_millis() as u64)?;
            let most_silent = taken.most_silent(before)?;
            if let Some(seat) = taken.places.remove(&most_silent) {
                seat.leave.notify_one();
            }
        }
        let seat = Arc::new(Seat {
            heard: AtomicU64::new(now),
            has_asked: AtomicBool::new(false),
            leave: Notify::new(),
        });
        let number = taken.next;
        taken.next += 1;
        taken.places.insert(number, Arc::clone(&seat));
        Some(Place { places: Arc::clone(self), number, seat })
    }

    fn now(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Taken {
    /// Returns the connection to evict among those that have been idle since `before` or earlier.
    fn most_silent(&self, before: u64) -> Option<u64> {
        let claim = |seat: &Seat| (seat.has_asked.load(Ordering::Relaxed), seat.heard());
        let silent = self.places.iter().filter(|(_, seat)| seat.heard() <= before);
        silent.min_by_key(|(_, seat)| claim(seat)).map(|(number, _)| *number)
    }
}

impl Seat {
    fn heard(&self) -> u64 {
        self.heard.load(Ordering::Relaxed)
    }
}

impl Place {
    /// Records that the connection received bytes.
    pub(crate) fn heard(&self) {
        self.seat.heard.store(self.places.now(), Ordering::Relaxed);
    }

    /// Records that the connection sent a request.
    pub(crate) fn asked(&self) {
        self.seat.has_asked.store(true, Ordering::Relaxed);
    }

    /// Resolves when the connection is evicted.
    pub(crate) async fn must_be_left(&self) {
        self.seat.leave.notified().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.lock().places.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a limiter whose clock started `age` ago.
    fn places(max: usize, age: Duration) -> Arc<Places> {
        let opened = Instant::now().checked_sub(age).expect("the machine has run for a while");
        Arc::new(Places { max, opened, taken: Mutex::default() })
    }

    fn silent_since(place: &Place, milliseconds: u64) {
        place.seat.heard.store(milliseconds, Ordering::Relaxed);
    }

    async fn is_told_to_leave(place: &Place) -> bool {
        let waiting = tokio::time::timeout(Duration::from_millis(1), place.must_be_left());
        waiting.await.is_ok()
    }

    #[tokio::test]
    async fn who_never_asked_leaves_first_and_then_who_was_silent_longest() {
        let places = places(3, Duration::from_secs(10));
        let [asked, early, late] = std::array::from_fn(|_| places.take().expect("a free place"));
        asked.asked();
        silent_since(&asked, 1);
        silent_since(&early, 2);
        silent_since(&late, 3);
        let fourth = places.take().expect("somebody leaves");
        assert!(is_told_to_leave(&early).await);
        let fifth = places.take().expect("somebody leaves");
        assert!(is_told_to_leave(&late).await);
        assert!(!is_told_to_leave(&asked).await);
        fourth.asked();
        fifth.asked();
        let _sixth = places.take().expect("somebody leaves");
        assert!(is_told_to_leave(&asked).await, "all have asked, and it is silent longest");
    }

    #[tokio::test]
    async fn who_has_just_come_keeps_nobody_else_out() {
        let places = places(2, Duration::from_secs(10));
        let [silent, other] = std::array::from_fn(|_| places.take().expect("a free place"));
        [&silent, &other].iter().for_each(|place| place.asked());
        silent_since(&silent, 1);
        silent_since(&other, 2);
        let _young = places.take().expect("somebody leaves");
        let _next = places.take().expect("there is one more that is silent");
        assert!(is_told_to_leave(&other).await);
    }

    #[tokio::test]
    async fn who_was_heard_lately_keeps_its_place() {
        let places = places(1, Duration::from_secs(10));
        let first = places.take().expect("a free place");
        assert!(places.take().is_none());
        silent_since(&first, 1);
        first.heard();
        assert!(places.take().is_none());
        assert!(!is_told_to_leave(&first).await);
        drop(first);
        assert!(places.take().is_some());
    }

    #[test]
    fn a_place_that_was_given_away_is_given_back_once() {
        let places = places(1, Duration::from_secs(10));
        let first = places.take().expect("a free place");
        silent_since(&first, 1);
        let second = places.take().expect("the first leaves");
        drop(first);
        assert!(places.take().is_none(), "the second is still there");
        drop(second);
        assert!(places.take().is_some());
    }
}
