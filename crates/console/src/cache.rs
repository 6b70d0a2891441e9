//! The reads that all viewers share.
//!
//! Time runs in beats. The first request of a beat starts a read, and the others get its result.
//! Nothing else starts one, so the engine has no load while nobody looks. A failed read keeps the
//! earlier data.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use althing::health::all;
use althing::{Error, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub(crate) const BEAT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a page waits for a read if it has an earlier result to show, and if it has none.
const PATIENCE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));
/// The number of different reads that are kept.
const SLOTS_MAX: usize = 128;

pub(crate) struct Cache {
    start: Instant,
    /// Increases with each action, which makes all results due.
    generation: AtomicU64,
    /// Each with the time of its last use.
    slots: Mutex<HashMap<String, (watch::Sender<Slot>, Instant)>>,
}

#[derive(Default)]
struct Slot {
    data: Option<(Arc<dyn Any + Send + Sync>, Instant)>,
    error: Option<Error>,
    reading_since: Option<Instant>,
    generation: u64,
    /// The next read waits for the beat after this time.
    rests_until: Option<Instant>,
    last_duration: Duration,
}

/// What is known now.
pub(crate) struct Known<T> {
    /// The result of the last successful read, with its age.
    pub(crate) data: Option<(Arc<T>, Duration)>,
    /// The error, if the last read has failed.
    pub(crate) error: Option<Error>,
    /// Whether a newer result is on its way.
    pub(crate) is_pending: bool,
}

impl Cache {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), generation: AtomicU64::new(0), slots: Mutex::default() }
    }

    /// Returns the result for `key`, after starting `read` if it is due. That gets the last result.
    pub(crate) async fn get<T, F>(
        &self,
        key: String,
        read: impl FnOnce(Option<Arc<T>>) -> F,
    ) -> Known<T>
    where
        T: Send + Sync + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let sender = self.slot(key);
        let now = Instant::now();
        let generation = self.generation.load(Ordering::SeqCst);
        let is_due = sender.send_if_modified(|slot| {
            let has_rested = slot.rests_until.is_none_or(|it| self.beat(now) > self.beat(it));
            let is_due =
                slot.reading_since.is_none() && (has_rested || slot.generation < generation);
            if is_due {
                (slot.reading_since, slot.generation) = (Some(now), generation);
            }
            is_due
        });
        let known = sender.borrow().known(generation);
        let has_earlier = known.data.is_some() || known.error.is_some();
        if is_due {
            let read = read(known.data.map(|it| it.0));
            let sender = sender.clone();
            // The read goes on if this viewer leaves, and its end is recorded even if it panics.
            althing_spawn::task(async move {
                let result = althing_spawn::task(in_time(read)).await.unwrap_or_else(|_| {
                    Err(Error::new(ErrorKind::Server, "the console has a bug; see its log"))
                });
                sender.send_modify(|slot| slot.finish(now, result));
            });
        }
        let since = sender.borrow().reading_since.unwrap_or(now);
        let mut changes = sender.subscribe();
        let patience = if has_earlier { PATIENCE.0 } else { PATIENCE.1 };
        let _ =
            timeout_at(since + patience, changes.wait_for(|it| it.reading_since.is_none())).await;
        sender.borrow().known(generation)
    }

    /// Like [`Self::get`], and waits until the read has ended.
    pub(crate) async fn get_current<T, F>(
        &self,
        key: String,
        read: impl FnOnce(Option<Arc<T>>) -> F,
    ) -> Known<T>
    where
        T: Send + Sync + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let sender = self.slot(key.clone());
        self.get(key, read).await;
        let since = sender.borrow().reading_since;
        let _ =
            sender.subscribe().wait_for(|it| since.is_none() || it.reading_since != since).await;
        sender.borrow().known(self.generation.load(Ordering::SeqCst))
    }

    /// Makes every result due.
    pub(crate) fn invalidate(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the time from now until the beat after that of `time`.
    pub(crate) fn until_beat_after(&self, time: Instant) -> Duration {
        (self.start + BEAT * (self.beat(time) + 1)).saturating_duration_since(Instant::now())
    }

    fn beat(&self, time: Instant) -> u32 {
        (time.saturating_duration_since(self.start).as_millis() / BEAT.as_millis()) as u32
    }

    fn slot(&self, key: String) -> watch::Sender<Slot> {
        let mut slots = self.slots.lock();
        let now = Instant::now();
        if slots.len() >= SLOTS_MAX && !slots.contains_key(&key) {
            let oldest = slots.iter().min_by_key(|(_, it)| it.1).map(|(key, _)| key.clone());
            slots.remove(&oldest.unwrap_or_default());
        }
        let (sender, used) = slots.entry(key).or_insert_with(|| (watch::Sender::default(), now));
        *used = now;
        sender.clone()
    }
}

impl Slot {
    fn known<T: Send + Sync + 'static>(&self, generation: u64) -> Known<T> {
        let data = self
            .data
            .clone()
            .and_then(|(data, time)| Some((data.downcast().ok()?, time.elapsed())));
        let is_pending = self.reading_since.is_some() || self.generation < generation;
        Known { data, error: self.error.clone(), is_pending }
    }

    fn finish<T: Send + Sync + 'static>(&mut self, start: Instant, result: Result<T, Error>) {
        use ErrorKind::{Input, NotFound, Unsupported};
        let duration = if result.is_ok() { start.elapsed() } else { Duration::ZERO };
        // A read that is slow twice in a row is a burden, so the engine gets as long to rest.
        let slow = duration.min(self.last_duration);
        self.rests_until = Some(if slow > BEAT / 2 { Instant::now() + slow } else { start });
        (self.reading_since, self.last_duration) = (None, duration);
        match result {
            Ok(data) => (self.data, self.error) = (Some((Arc::new(data) as _, start)), None),
            Err(error) => {
                // Such an error is itself the engine's current answer.
                self.data.take_if(|_| matches!(error.kind(), Input | NotFound | Unsupported));
                self.error = Some(error);
            }
        }
    }
}

pub(crate) fn key<T>(arguments: &impl std::fmt::Debug) -> String {
    format!("{} {arguments:?}", std::any::type_name::<T>())
}

/// Ends a read that takes too long. Some calls of the library would wait out a whole outage.
pub(crate) async fn in_time<T>(read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    althing::health::within(READ_TIMEOUT, read).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_that_stays_slow_gives_the_engine_a_rest() {
        let mut slot = Slot::default();
        let start = Instant::now() - 2 * BEAT;
        slot.finish(start, Ok(()));
        assert_eq!(slot.rests_until, Some(start));
        slot.finish(start, Ok(()));
        assert!(slot.rests_until >= Some(start + 4 * BEAT));
    }

    #[test]
    fn an_outage_keeps_the_data_and_a_deletion_does_not() {
        let mut slot = Slot::default();
        slot.finish(Instant::now(), Ok(7));
        for (kind, has_data) in [(ErrorKind::Unreachable, true), (ErrorKind::NotFound, false)] {
            slot.finish::<i32>(Instant::now(), Err(Error::new(kind, "no")));
            let known = slot.known::<i32>(0);
            assert!(known.error.is_some() && known.data.is_some() == has_data);
        }
    }

    #[tokio::test]
    async fn the_number_of_kept_reads_is_bounded() {
        let cache = Cache::new();
        for key in 0..2 * SLOTS_MAX {
            cache.get(key.to_string(), |_| async { Ok(()) }).await;
        }
        assert_eq!(cache.slots.lock().len(), SLOTS_MAX);
    }
}
