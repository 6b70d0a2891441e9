//! The leader's chores: it finds transactions without a turn, counts them, and prunes old ones.
//!
//! A turn is lost with the coordinator that keeps it, in a crash between a record and its message,
//! and when an operator takes or deletes that message. A record of format 1 can have none.

use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::engine::Page;
use althing_engine_api::support::planted::{Bug, planted};
use althing_engine_api::{Error, clock};
use althing_work::queue::Queue;
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::coordinator::CoordinatorState;
use super::metrics;
use super::post::BatchSender;
use super::record::{is_undecodable, unix_time};
use super::serving::LEASE;
use super::store::{OPEN_PREFIX, StoredRecord};
use crate::tasks::step::TURNS_QUEUE;

/// The shortest pause between two passes over the open transactions.
const PASS_PAUSE_MIN: Duration = Duration::from_secs(1);
const PASS_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How much longer than a pass its pause is.
const PAUSE_TO_PASS_RATIO: u32 = 50;
/// The pause between two pages of a pass. It bounds the load, however many transactions are open.
const PAGE_PAUSE: Duration = Duration::from_millis(500);
/// The time after which an unchanged record is examined again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);
/// The longest time between two looks for the message of a turn that is late, or parked.
const LATE_TURN_INTERVAL: Duration = Duration::from_secs(60);
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Sweep<'a> {
    shared: &'a CoordinatorState,
    /// Sends to the queue of turns.
    post: &'a BatchSender,
    retention: Duration,
    /// The looks for messages go one by one, because they share the connections with the sagas.
    lookups: Semaphore,
}

/// What the last pass knew of an open key. The times are those of [`clock::now`].
#[derive(Clone, Copy, Default)]
struct LastSeen {
    revision: u64,
    unchanged_since: Duration,
    next_look: Duration,
    is_finished: bool,
    failing: usize,
}

impl<'a> Sweep<'a> {
    pub(super) const fn new(
        shared: &'a CoordinatorState,
        post: &'a BatchSender,
        retention: Duration,
    ) -> Self {
        Self { shared, post, retention, lookups: Semaphore::const_new(1) }
    }

    pub(super) async fn run(&self) -> Infallible {
        let _gauges = scopeguard::guard((), |()| metrics::record_sagas(None));
        metrics::record_sagas(Some((0, 0)));
        tokio::join!(self.scan_periodically(), self.prune_periodically()).0
    }

    async fn scan_periodically(&self) -> Infallible {
        let mut known = HashMap::new();
        let mut last_error = None;
        loop {
            let start = clock::now();
            let result = self.scan_open_records(&mut known).await;
            log_if_new(&mut last_error, result, "cannot examine the open transactions");

            let unfinished = known.values().filter(|seen| !seen.is_finished).count();
            metrics::record_sagas(Some((
                unfinished,
                known.values().map(|seen| seen.failing).sum(),
            )));
            // ZooKeeper lists all keys for each page.
            sleep(
                (PAUSE_TO_PASS_RATIO * clock::since(start)).clamp(PASS_PAUSE_MIN, PASS_PAUSE_MAX),
            )
            .await;
        }
    }

    async fn prune_periodically(&self) -> Infallible {
        let mut last_error = None;
        loop {
            let result = self.shared.store.prune(self.retention).await;
            if !matches!(result, Ok(true)) {
                log_if_new(&mut last_error, result.map(drop), "cannot delete old transactions");
                sleep(PRUNE_INTERVAL.min(self.retention).max(PASS_PAUSE_MIN)).await;
            }
        }
    }

    async fn scan_open_records(&self, known: &mut HashMap<String, LastSeen>) -> Result<(), Error> {
        let mut found = HashMap::new();
        let mut result = Ok(());
        let mut page = Page::new("", Page::LIMIT_MAX);
        loop {
            let listed = self.shared.store.kv.list_names(OPEN_PREFIX, &page).await?;

            let visits =
                listed.iter().map(|(id, revision)| self.sweep_if_due(id, *revision, known.get(id)));
            for (seen, (id, _)) in join_all(visits).await.into_iter().zip(&listed) {
                let seen = seen.map_err(|error| result = Err(error)).ok();
                found.insert(id.clone(), seen.or_else(|| known.remove(id)).unwrap_or_default());
            }

            let Some((last, _)) = listed.get(Page::LIMIT_MAX - 1) else { break };
            page = page.after(last);
            sleep(PAGE_PAUSE).await;
        }

        *known = found;
        result
    }

    async fn sweep_if_due(
        &self,
        id: &str,
        revision: u64,
        last: Option<&LastSeen>,
    ) -> Result<LastSeen, Error> {
        let now = clock::now();
        let changed = LastSeen { revision, unchanged_since: now, ..LastSeen::default() };
        let seen = match last {
            // Most transactions end before the next pass, and are never read here.
            None => return Ok(changed),
            Some(last) if last.revision != revision => changed,
            Some(last) if now < last.next_look => return Ok(*last),
            Some(last) => *last,
        };

        let finished = |pause: Duration| {
            let next_look = now + pause.min(self.retention);
            LastSeen { next_look, is_finished: true, failing: 0, ..seen }
        };
        let stored = match Box::pin(self.shared.store.load(id)).await {
            Err(error) if is_undecodable(&error) => {
                logging::warn!(transaction = id, %error, "the transaction is left as it is");
                return Ok(finished(RECHECK_INTERVAL));
            }
            stored => stored?,
        };
        let Some(stored) = stored else { return Ok(finished(Duration::ZERO)) };

        // A later state says nothing about the listed one, which a failover can bring back.
        let is_unchanged = stored.revision() == Some(revision);
        let is_listed_state = is_unchanged && !stored.is_archived();
        let pause_max = if is_listed_state { RECHECK_INTERVAL } else { Duration::ZERO };
        if stored.record.is_finished() {
            return Box::pin(self.shared.store.archive(id, &stored))
                .await
                .map(|_| finished(pause_max));
        }

        let failing = stored.record.trouble.len();
        let unchanged_for =
            if is_unchanged { clock::since(seen.unchanged_since) } else { Duration::ZERO };
        let pause = Box::pin(self.ensure_turn(id, stored, unchanged_for)).await?;
        Ok(LastSeen { next_look: now + pause.min(pause_max), is_finished: false, failing, ..seen })
    }

    /// Gives an overdue transaction a new turn. Returns the time until the next look at it.
    async fn ensure_turn(
        &self,
        id: &str,
        mut stored: StoredRecord,
        unchanged_for: Duration,
    ) -> Result<Duration, Error> {
        let record = &stored.record;
        let now = unix_time();
        let is_parked = record.lane.is_some();
        // A parked turn has no timer of its own.
        let until_deadline = match record.effective_deadline() {
            Some(deadline) if is_parked => deadline.saturating_sub(now),
            _ => Duration::MAX,
        };

        if let Some(turn) = record.turn.as_ref().filter(|_| !until_deadline.is_zero()) {
            let silence_max = if is_parked { LATE_TURN_INTERVAL } else { LEASE };
            let until_overdue = record
                .wake_time()
                .saturating_sub(now)
                .max(silence_max.saturating_sub(unchanged_for));
            if !until_overdue.is_zero() {
                return Ok(until_overdue.min(until_deadline));
            }
            if self.is_queued(turn).await? || planted(Bug::SweepSendsNoTurn) {
                return Ok(unchanged_for.min(LATE_TURN_INTERVAL).min(until_deadline));
            }
        }

        // The queue would drop the old ID as a duplicate, if somebody has completed its message.
        stored.record.renew_turn();
        if self.shared.store.save(id, &stored).await?.is_some() {
            self.post.try_send_turn(stored.record.turn_message(id)).await;
        }
        Ok(LEASE)
    }

    async fn is_queued(&self, turn: &str) -> Result<bool, Error> {
        let turns = Queue::new(&self.post.client, TURNS_QUEUE);
        let _one_by_one = self.lookups.acquire().await;
        turns.is_unfinished(turn).await
    }
}

/// Logs an error of work that is repeated, unless it is the same as the last.
pub(super) fn log_if_new(last: &mut Option<String>, result: Result<(), Error>, what: &str) {
    let message = result.as_ref().err().map(|error| error.message().to_owned());
    if let Some(error) = result.err().filter(|_| message != *last) {
        logging::warn!(%error, "{what}; retrying");
    }
    *last = message;
}
