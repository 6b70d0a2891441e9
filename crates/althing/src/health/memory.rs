//! What one check remembers for the next: ages that no engine records, and costly answers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use tokio::time::Instant;

use super::outbox::RelayErrorsByQueue;
use super::sagas::SagaSummary;
use super::{Age, Problem};
use crate::Error;
use crate::engine::Weakness;
use crate::outbox::Backlog;
use crate::queue::Cause;
use crate::services::Census;

/// After a longer pause between two checks, the ages start again from zero.
const GAP_BETWEEN_CHECKS_MAX: Duration = Duration::from_secs(150);

#[derive(Default)]
pub(super) struct PastChecks {
    sightings: Mutex<HashMap<(Problem, String), Sighting>>,
    /// By their queues.
    outbox: Mutex<HashMap<String, OutboxReading>>,
    pub(super) sagas: Mutex<Option<Arc<Census<SagaSummary>>>>,
    pub(super) job_failures: Cache<Vec<(Cause, Vec<()>)>>,
    pub(super) weaknesses: Cache<Vec<Weakness>>,
    pub(super) relays: Cache<RelayErrorsByQueue>,
}

struct Sighting {
    first: Instant,
    last: Instant,
}

struct OutboxReading {
    sighting: Sighting,
    pending: u64,
    oldest: Option<Duration>,
    fell_at: Option<Instant>,
}

/// What the checks have seen of the pending rows of one queue.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Trend {
    /// Their number or their age has fallen, this long ago.
    Fell(Duration),
    /// Neither has fallen in this time.
    Level(Duration),
}

impl PastChecks {
    pub(super) fn track_outbox(&self, Backlog { queue, pending, oldest, .. }: &Backlog) -> Trend {
        let now = Instant::now();
        let mut readings = self.outbox.lock();
        readings.retain(|_, reading| now - reading.sighting.last <= GAP_BETWEEN_CHECKS_MAX);

        let earlier = readings.remove(queue);
        let first = earlier.as_ref().map_or(now, |earlier| earlier.sighting.first);
        let fell_at = earlier.and_then(|earlier| {
            let has_fallen = *pending < earlier.pending || *oldest < earlier.oldest;
            has_fallen.then_some(now).or(earlier.fell_at)
        });

        let sighting = Sighting { first, last: now };
        let reading = OutboxReading { sighting, pending: *pending, oldest: *oldest, fell_at };
        readings.insert(queue.clone(), reading);
        fell_at.map_or_else(|| Trend::Level(now - first), |time| Trend::Fell(now - time))
    }

    /// Returns for how long every check has found this problem, if it `holds` now.
    pub(super) fn track_problem_age(
        &self,
        problem: Problem,
        name: String,
        holds: bool,
    ) -> Option<Age> {
        if holds {
            return Some(self.record_sighting(problem, name));
        }
        self.sightings.lock().remove(&(problem, name));
        None
    }

    /// Like [`Self::track_problem_age`], for a name that never returns once it is gone.
    pub(super) fn record_sighting(&self, problem: Problem, name: String) -> Age {
        let mut sightings = self.sightings.lock();
        let now = Instant::now();
        if sightings.len() == sightings.capacity() {
            sightings.retain(|_, sighting| now - sighting.last <= GAP_BETWEEN_CHECKS_MAX);
        }

        let sighting =
            sightings.entry((problem, name)).or_insert(Sighting { first: now, last: now });
        if now - std::mem::replace(&mut sighting.last, now) > GAP_BETWEEN_CHECKS_MAX {
            sighting.first = now;
        }
        Age::AtLeast(now - sighting.first)
    }
}

/// Costly answers, each cached for a few checks.
#[derive(Default)]
pub(super) struct Cache<T>(Mutex<HashMap<String, (T, Instant)>>);

impl<T: Clone> Cache<T> {
    pub(super) async fn get_or_fetch(
        &self,
        key: String,
        lifetime: Duration,
        ask: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.0.lock().retain(|_, (_, time)| time.elapsed() < lifetime);
        if let Some((answer, _)) = self.0.lock().get(&key) {
            return Ok(answer.clone());
        }
        let answer = ask.await?;
        self.0.lock().insert(key, (answer.clone(), Instant::now()));
        Ok(answer)
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_falls_until_its_relay_stops() {
    let step = Duration::from_secs(10);
    let memory = PastChecks::default();
    let mut trends = Vec::new();
    for (pending, age) in [(900, 20), (900, 30), (800, 40), (850, 35), (850, 45)] {
        let mut backlog = Backlog::default();
        backlog.pending = pending;
        backlog.oldest = Some(Duration::from_secs(age));
        trends.push(memory.track_outbox(&backlog));
        tokio::time::sleep(step).await;
    }

    let (level, fell, now) = (Trend::Level, Trend::Fell, Duration::ZERO);
    assert_eq!(trends, [level(now), level(step), fell(now), fell(now), fell(step)]);
}
