//! Reads the results of a job, a page at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::backoff::Backoff;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use futures_util::stream::try_unfold;
use serde::de::DeserializeOwned;

use super::record::JobStore;
use super::task::index_of;
use super::{Finished, Phase, Results, Status};
use crate::queue::engine::{BATCH_MESSAGES_MAX, Listing};
use crate::queue::retry::retry_transient;
use crate::queue::{Queue, Record};

/// The first and the longest pause while no result is new.
const POLL_INTERVAL: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// Which results a stream yields, and in which order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResultSelection {
    AsTheyCome,
    InOrder,
    SoFar,
    Failed,
}

pub(super) fn stream<I, O>(store: JobStore, reading: ResultSelection) -> Results<I, O>
where
    I: DeserializeOwned + Send + 'static,
    O: DeserializeOwned + Send + 'static,
{
    let is_final = matches!(reading, ResultSelection::SoFar | ResultSelection::Failed);
    let reader = ResultReader {
        store,
        reading,
        id: None,
        partitions: Vec::new(),
        next_index: 0,
        last_merged: None,
        is_final,
        finished: None,
    };

    Box::pin(try_unfold(reader, |mut reader| async move {
        let finished = reader.next().await?.map(Finished::decode).transpose()?;
        Ok(finished.map(|finished| (finished, reader)))
    }))
}

struct ResultReader {
    store: JobStore,
    reading: ResultSelection,
    /// The ID of the job, once it exists.
    id: Option<u32>,
    partitions: Vec<Partition>,
    /// The number of yielded records. It is the index that is due in the order of inputs.
    next_index: u64,
    /// The index of the last record that a final read has yielded.
    last_merged: Option<u64>,
    /// Whether a missing result is skipped instead of awaited. It was cancelled or has expired.
    is_final: bool,
    /// The state in which the job was found finished.
    finished: Option<Status>,
}

struct Partition {
    queue: Queue,
    /// The cursor of the last yielded record.
    cursor: u64,
    /// Records that were read ahead, by cursor.
    ahead: BTreeMap<u64, Record>,
    /// Whether a final read has found nothing more.
    is_exhausted: bool,
}

impl ResultReader {
    async fn next(&mut self) -> Result<Option<Record>, Error> {
        // Right after a result, another one is likelier than the end of the job. So the first empty
        // read does not ask for the job's state.
        let mut backoff = POLL_INTERVAL;
        let mut may_have_ended = self.next_index == 0;
        if self.id.is_none() && self.is_final {
            self.store.read_existing().await?;
            self.refresh_status().await?;
        }

        loop {
            if self.is_final {
                let record = self.next_merged_by_index().await?;
                self.next_index += u64::from(record.is_some());
                if let Some(record) = &record {
                    self.require_input_order(index_of(&record.message))?;
                } else {
                    self.require_not_deleted().await?;
                    self.require_every_result()?;
                }
                return Ok(record);
            }

            if let Some(record) = self.pop_next_ready() {
                return Ok(Some(record));
            }

            let mut has_new = false;
            for partition in &mut self.partitions {
                has_new |= partition.read_ahead(self.reading).await?;
            }
            if !has_new {
                if std::mem::replace(&mut may_have_ended, true) {
                    self.refresh_status().await?;
                }
                if !self.is_final {
                    backoff.pause().await;
                }
            }
        }
    }

    /// Finds the job, and checks whether it has stopped.
    #[compile_once]
    async fn refresh_status(&mut self) -> Result<(), Error> {
        let record =
            self.store.read().await?.filter(|record| self.id.is_none_or(|id| id == record.id));
        let status = match &record {
            Some(record) => Some(self.store.status_of(record).await?),
            None => None,
        };

        let is_deleted = status.is_none() && self.id.is_some();
        let has_stopped =
            is_deleted || status.as_ref().is_some_and(|status| status.phase.has_stopped());
        self.finished = status.filter(|status| status.phase == Phase::Finished);

        if let Some(record) = record.filter(|_| self.id.is_none()) {
            let new =
                |queue| Partition { queue, cursor: 0, ahead: BTreeMap::new(), is_exhausted: false };
            self.partitions = self.store.queues(&record).into_iter().map(new).collect();
            self.id = Some(record.id);
        }

        if has_stopped {
            self.is_final = true;
            // A missing result before those that were read ahead can have arrived since.
            self.partitions.iter_mut().for_each(|partition| partition.ahead.clear());
        }
        Ok(())
    }

    /// A deletion takes the unread results with it, and another job can have the name by now.
    async fn require_not_deleted(&self) -> Result<(), Error> {
        let has_all =
            self.finished.as_ref().is_some_and(|status| status.total == Some(self.next_index));
        if has_all || self.store.read().await?.map(|record| record.id) == self.id {
            return Ok(());
        }

        let name = self.store.name();
        let message = format!("the job `{name}` was deleted while its results were read");
        Err(Error::new(ErrorKind::Aborted, message).with_hint("give each run its own name"))
    }

    /// A batch takes the place of an earlier one that a failover has lost during the submission.
    fn require_input_order(&mut self, index: u64) -> Result<(), Error> {
        let is_late = self.last_merged.replace(index).is_some_and(|last| index < last);
        if !is_late || self.reading != ResultSelection::InOrder {
            return Ok(());
        }

        let name = self.store.name();
        let message = format!(
            "the results of the job `{name}` are out of order, because the engine has lost writes \
             during its submission"
        );
        Err(Error::new(ErrorKind::Aborted, message)
            .with_hint("delete the job, and submit it again"))
    }

    /// Fails if a stream of all results of a finished job has not had one for each input.
    fn require_every_result(&self) -> Result<(), Error> {
        let is_whole =
            matches!(self.reading, ResultSelection::AsTheyCome | ResultSelection::InOrder);
        let Some(status) = self.finished.as_ref().filter(|_| is_whole) else { return Ok(()) };

        let name = &status.name;
        let total = status.total.unwrap_or(0);
        let fault = match (status.missing(), total.saturating_sub(self.next_index)) {
            (0, 0) if status.done + status.failed == total => return Ok(()),
            (0, 0) => "has more results than inputs".to_owned(),
            (0, expired) => format!("has run, but {expired} of its {total} results have expired"),
            (missing, _) => format!(
                "has no result for {missing} of its {total} inputs: their tasks were purged or lost"
            ),
        };

        Err(Error::new(ErrorKind::Aborted, format!("the job `{name}` {fault}"))
            .with_hint("delete the job, and submit it again"))
    }

    fn pop_next_ready(&mut self) -> Option<Record> {
        let is_due = |record: &Record| {
            self.reading == ResultSelection::AsTheyCome
                || index_of(&record.message) == self.next_index
        };
        let partition =
            self.partitions.iter_mut().find(|partition| partition.first().is_some_and(is_due))?;
        self.next_index += 1;
        partition.pop()
    }

    /// Merges the partitions by index.
    async fn next_merged_by_index(&mut self) -> Result<Option<Record>, Error> {
        for partition in &mut self.partitions {
            if partition.ahead.is_empty() && !partition.is_exhausted {
                partition.is_exhausted = !partition.read_ahead(self.reading).await?;
            }
        }
        let waiting = self.partitions.iter_mut().filter(|partition| partition.first().is_some());
        let first = waiting
            .min_by_key(|partition| partition.first().map(|record| index_of(&record.message)));
        Ok(first.and_then(Partition::pop))
    }
}

impl Partition {
    fn first(&self) -> Option<&Record> {
        self.ahead.values().next()
    }

    fn pop(&mut self) -> Option<Record> {
        let (cursor, record) = self.ahead.pop_first()?;
        self.cursor = cursor;
        Some(record)
    }

    /// Reads the records between the cursor and those read ahead. Returns whether any is new.
    async fn read_ahead(&mut self, reading: ResultSelection) -> Result<bool, Error> {
        let listing = match reading {
            ResultSelection::AsTheyCome => Listing::ResultsByCompletion,
            ResultSelection::InOrder | ResultSelection::SoFar => Listing::ResultsByPosition,
            ResultSelection::Failed => Listing::Dead,
        };

        let ahead_start = self.ahead.keys().next().copied().unwrap_or(u64::MAX);
        let limit = (ahead_start - self.cursor - 1).min(BATCH_MESSAGES_MAX as u64) as usize;
        if limit == 0 {
            return Ok(false);
        }

        // While an earlier task has no result, a read asks only for that one. This bounds what is
        // read ahead.
        let is_blocked = !self.ahead.is_empty();
        if is_blocked
            && self
                .list(listing, 1)
                .await?
                .first()
                .is_none_or(|next| next.cursor != self.cursor + 1)
        {
            return Ok(false);
        }

        let page = self.list(listing, limit).await?;
        let before = self.ahead.len();
        self.ahead.extend(
            page.into_iter()
                .filter(|record| record.cursor < ahead_start)
                .map(|record| (record.cursor, record)),
        );
        while self.ahead.len() > 2 * BATCH_MESSAGES_MAX {
            self.ahead.pop_last();
        }

        Ok(is_blocked || self.ahead.len() > before)
    }

    #[compile_once]
    async fn list(&self, listing: Listing, limit: usize) -> Result<Vec<Record>, Error> {
        retry_transient(|| self.queue.list_finished(listing, self.cursor, limit)).await
    }
}
