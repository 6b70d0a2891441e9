//! The leader's chores: it finds transactions without a message, counts them, and prunes old ones.
//!
//! A record and its message are two writes. The message is missing after a crash between them,
//! after a purge of the queue, and if an earlier version has written the record.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::engine::Page;
use althing_engine_api::support::planted::{Bug, planted};
use althing_engine_api::{Error, clock};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::coordinator::CoordinatorState;
use super::metrics;
use super::post::BatchSender;
use super::record::{is_undecodable, unix_time};
use super::store::OPEN_PREFIX;
use crate::tasks::step::new_turn_id;

/// The shortest pause between two passes over the open transactions.
const PASS_PAUSE_MIN: Duration = Duration::from_secs(1);
const PASS_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How much longer than a pass its pause is.
const PAUSE_TO_PASS_RATIO: u32 = 50;
/// The pause between two pages of a pass. It bounds the load, however many transactions are open.
const PAGE_PAUSE: Duration = Duration::from_millis(500);
/// The time after which an unchanged record is examined again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Sweep<'a> {
    pub(super) shared: &'a CoordinatorState,
    /// Sends to the queue of turns.
    pub(super) post: &'a BatchSender,
    pub(super) retention: Duration,
}

/// What the last pass knew of an open key.
#[derive(Clone, Copy, Default)]
struct LastSeen {
    /// The revision that it has examined, and when.
    examined: Option<(u64, Duration)>,
    is_finished: bool,
    failing: usize,
}

impl Sweep<'_> {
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
        // Most transactions end before the next pass, and are never read here.
        let Some(last) = last else { return Ok(LastSeen::default()) };

        let interval = RECHECK_INTERVAL.min(self.retention);
        let is_fresh = |(seen, time)| seen == revision && clock::since(time) < interval;
        if last.examined.is_some_and(is_fresh) {
            return Ok(*last);
        }

        let failing = match Box::pin(self.sweep_one(id, revision)).await {
            Err(error) if is_undecodable(&error) => {
                logging::warn!(transaction = id, "the entry is not a transaction; delete it");
                None
            }
            failing => failing?,
        };

        let examined = Some((revision, clock::now()));
        Ok(LastSeen { examined, is_finished: failing.is_none(), failing: failing.unwrap_or(0) })
    }

    /// Returns the number of its failing calls, or `None` if it is finished.
    async fn sweep_one(&self, id: &str, revision: u64) -> Result<Option<usize>, Error> {
        let CoordinatorState { store, has_older_peer, .. } = self.shared;
        let Some(mut stored) = store.load(id).await? else { return Ok(None) };

        let record = &stored.record;
        if record.is_finished() {
            let end = Duration::from_secs(record.ended.unwrap_or(record.began));
            if stored.is_archived() || !record.stays && !has_older_peer.load(Ordering::Relaxed) {
                store.archive(id, &stored).await?;
            } else if end.saturating_add(self.retention) < unix_time() {
                store.delete(OPEN_PREFIX, id, revision).await?;
            }
            return Ok(None);
        }

        if planted(Bug::SweepSendsNoTurn) {
            return Ok(Some(0));
        }
        let is_adopted = record.turn.is_none();
        let turn = stored.record.turn.get_or_insert_with(new_turn_id).clone();
        if !is_adopted || store.save(id, &stored).await?.is_some() {
            self.post.send_turn(id, &turn).await?;
        }
        Ok(Some(stored.record.trouble.len()))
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
