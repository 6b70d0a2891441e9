//! Reads batches of events from the history for one watch.

use std::sync::Arc;

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::mvccpb;
use althing_keyspace::{Event, EventRef, KeyRange, Principal, Rejection};
use pb::watch_create_request::FilterType;
use tonic::Status;

use super::super::{Api, convert};
use super::shared_batch::{RecentBatches, SharedBatch};
use crate::watches::Subscription;

/// The options and the history position of one watch.
///
/// A watch buffers no events. They are read from the history when the client is ready for them.
#[derive(Debug)]
pub(super) struct Watcher {
    options: WatchOptions,
    /// The first revision that has not been read for this watch.
    next_revision: i64,
    /// Unsubscribes when the watch is dropped.
    _subscription: Subscription,
}

/// Selects the events of a watch, and their content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EventFilter {
    pub(super) range: KeyRange,
    puts: bool,
    deletes: bool,
    prev_kv: bool,
}

/// The options of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WatchOptions {
    pub(super) filter: EventFilter,
    /// Whether oversized responses may be split into fragments.
    pub(super) fragments: bool,
    /// Whether to send periodic progress notifications.
    pub(super) progress: bool,
}

/// The events of consecutive revisions.
#[derive(Debug)]
pub(super) struct EventBatch {
    pub(super) events: Events,
    /// The last revision of the batch. A batch never splits a revision.
    pub(super) through: i64,
    /// Whether the history continues after `through`.
    pub(super) has_more: bool,
}

/// The events of a batch that match the watch.
#[derive(Debug)]
pub(super) enum Events {
    None,
    /// Few enough to be sent in one message, and to stay in memory for other watches.
    Shared(Arc<SharedBatch>),
    Owned(Vec<mvccpb::Event>),
}

/// Maximum estimated size of a shared batch in bytes. Such a batch never needs fragments.
const SHARED_BYTES_MAX: usize = 1 << 20;
/// A batch ends after the revision in which its events reach this many bytes.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// A batch also ends after the revision in which this many writes have been scanned, matching or
/// not.
const BATCH_WRITES_MAX: usize = 4096;
/// A batch with more writes is read on a blocking thread. One revision can have millions.
const INLINE_WRITES_MAX: usize = 2 * BATCH_WRITES_MAX;

impl WatchOptions {
    /// Parses a create request. Returns `None` if its key range is empty.
    pub(super) fn from_request(request: &pb::WatchCreateRequest) -> Option<Self> {
        // As in etcd, an empty key means the smallest key.
        let key = if request.key.is_empty() { &[0][..] } else { request.key.as_ref() };
        let range = KeyRange::new(key.into(), request.range_end.as_ref().into())?;
        let has = |filter: FilterType| request.filters.contains(&filter.into());
        Some(Self {
            filter: EventFilter {
                range,
                puts: !has(FilterType::Noput),
                deletes: !has(FilterType::Nodelete),
                prev_kv: request.prev_kv,
            },
            fragments: request.fragment,
            progress: request.progress_notify,
        })
    }
}

impl Watcher {
    pub(super) const fn new(
        options: WatchOptions,
        next_revision: i64,
        subscription: Subscription,
    ) -> Self {
        Self { options, next_revision, _subscription: subscription }
    }

    pub(super) const fn options(&self) -> &WatchOptions {
        &self.options
    }

    /// Whether the watch has started by `revision`. An earlier progress notification would make the
    /// client resume before its start revision and receive unwanted events.
    pub(super) const fn has_started(&self, revision: i64) -> bool {
        self.next_revision <= revision + 1
    }

    /// Skips the revisions before `revision`, which contain no matching keys.
    pub(super) fn skip_to(&mut self, revision: i64) {
        self.next_revision = self.next_revision.max(revision);
    }

    /// Reads the next batch and advances the position.
    ///
    /// # Errors
    /// The inner error means that unread history was compacted or the caller lost the read
    /// permission. The watch must then be cancelled. The outer error means that the server is
    /// shutting down.
    pub(super) async fn read_batch(
        &mut self,
        api: &Api,
        caller: &Principal,
    ) -> Result<Result<EventBatch, Rejection>, Status> {
        let filter = &self.options.filter;
        let from = self.next_revision;
        let recent = &api.recent_batches;
        // A recent batch can have previous values that are compacted by now.
        let may_reuse = !filter.prev_kv || from > api.handle.compacted_revision();
        // This checks the caller's permission and the compaction, also for a shared batch.
        let short = api.handle.read_history(caller, &filter.range, from, |current, history| {
            if let Some(batch) = recent.find(filter, from).filter(|_| may_reuse) {
                let through = batch.through;
                let has_more = batch.through < current;
                return Some(EventBatch { events: Events::Shared(batch), through, has_more });
            }
            let mut limited = history.take(INLINE_WRITES_MAX);
            let batch = filter.collect_batch(from, current, &mut limited);
            (batch.has_more || history.next().is_none()).then(|| batch.share(filter, from, recent))
        });
        let batch = match short.transpose() {
            Some(batch) => batch,
            None => {
                let owned = filter.clone();
                api.handle
                    .read_history_blocking(caller, &filter.range, from, move |current, history| {
                        owned.collect_batch(from, current, history)
                    })
                    .await?
            }
        };
        Ok(batch.inspect(|batch| self.next_revision = from.max(batch.through + 1)))
    }
}

impl EventBatch {
    /// Offers a small batch to the other watches with the same filter.
    fn share(self, filter: &EventFilter, from: i64, recent: &RecentBatches) -> Self {
        let events = match self.events {
            Events::Owned(events)
                if events.iter().map(event_size).sum::<usize>() <= SHARED_BYTES_MAX =>
            {
                Events::Shared(recent.insert(filter.clone(), (from, self.through), events))
            }
            events => events,
        };
        Self { events, ..self }
    }
}

impl EventFilter {
    fn collect_batch(
        &self,
        next_revision: i64,
        current: i64,
        history: &mut dyn Iterator<Item = EventRef<'_>>,
    ) -> EventBatch {
        let mut events = Vec::new();
        let mut through = current;
        let mut has_more = false;
        let mut bytes = 0;
        let mut revision = next_revision;
        for (writes, write) in history.enumerate() {
            if write.revision() > revision {
                if bytes >= BATCH_BYTES_MAX || writes >= BATCH_WRITES_MAX {
                    (through, has_more) = (revision, true);
                    break;
                }
                revision = write.revision();
            }
            if !self.range.contains(write.key()) {
                continue;
            }
            let event = write.event(self.prev_kv).filter(|event| self.accepts_event_type(event));
            let Some(event) = event.map(convert::event) else { continue };
            bytes += event_size(&event);
            events.push(event);
        }
        let events = if events.is_empty() { Events::None } else { Events::Owned(events) };
        EventBatch { events, through, has_more }
    }

    const fn accepts_event_type(&self, event: &Event) -> bool {
        if event.is_delete { self.deletes } else { self.puts }
    }
}

/// Estimates the encoded size of an event in bytes.
fn event_size(event: &mvccpb::Event) -> usize {
    event.kv.iter().chain(&event.prev_kv).map(|kv| kv.key.len() + kv.value.len() + 32).sum()
}
