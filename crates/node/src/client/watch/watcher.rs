//! Reads batches of events from the history for one watch.

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::mvccpb;
use althing_keyspace::{Event, EventRef, KeyRange, Principal, Rejection};
use pb::watch_create_request::FilterType;
use tonic::Status;

use super::super::authorized::AuthorizedHandle;
use super::super::convert;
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

/// The key range, filters and options of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WatchOptions {
    pub(super) range: KeyRange,
    pub(super) puts: bool,
    pub(super) deletes: bool,
    pub(super) prev_kv: bool,
    /// Whether oversized responses may be split into fragments.
    pub(super) fragments: bool,
    /// Whether to send periodic progress notifications.
    pub(super) progress: bool,
}

/// The events of consecutive revisions.
#[derive(Debug, PartialEq)]
pub(super) struct EventBatch {
    /// The events that match the watch.
    pub(super) events: Vec<mvccpb::Event>,
    /// The last revision of the batch. A batch never splits a revision.
    pub(super) through: i64,
    /// Whether the history continues after `through`.
    pub(super) has_more: bool,
}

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
            range,
            puts: !has(FilterType::Noput),
            deletes: !has(FilterType::Nodelete),
            prev_kv: request.prev_kv,
            fragments: request.fragment,
            progress: request.progress_notify,
        })
    }

    fn accepts_event_type(&self, event: &Event) -> bool {
        if event.is_delete { self.deletes } else { self.puts }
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
        handle: &AuthorizedHandle,
        caller: &Principal,
    ) -> Result<Result<EventBatch, Rejection>, Status> {
        let (range, next_revision) = (&self.options.range, self.next_revision);
        let short = handle.read_history(caller, range, next_revision, |current, history| {
            let mut limited = history.take(INLINE_WRITES_MAX);
            let batch = self.options.collect_batch(next_revision, current, &mut limited);
            (batch.has_more || history.next().is_none()).then_some(batch)
        });
        let batch = match short.transpose() {
            Some(batch) => batch,
            None => {
                let options = self.options.clone();
                handle
                    .read_history_blocking(caller, range, next_revision, move |current, history| {
                        options.collect_batch(next_revision, current, history)
                    })
                    .await?
            }
        };
        Ok(batch.inspect(|batch| self.next_revision = next_revision.max(batch.through + 1)))
    }
}

impl WatchOptions {
    fn collect_batch(
        &self,
        next_revision: i64,
        current: i64,
        history: &mut dyn Iterator<Item = EventRef<'_>>,
    ) -> EventBatch {
        let mut batch = EventBatch { events: Vec::new(), through: current, has_more: false };
        let (mut bytes, mut writes) = (0, 0);
        let mut revision = next_revision;
        for write in history {
            if write.revision() > revision {
                if bytes >= BATCH_BYTES_MAX || writes >= BATCH_WRITES_MAX {
                    batch.through = revision;
                    batch.has_more = true;
                    break;
                }
                revision = write.revision();
            }
            writes += 1;
            if !self.range.contains(write.key()) {
                continue;
            }
            let event = write.event(self.prev_kv);
            let Some(event) = event.filter(|event| self.accepts_event_type(event)) else {
                continue;
            };
            bytes += event_size(&event);
            batch.events.push(convert::event(event));
        }
        batch
    }
}

/// Estimates the encoded size of an event in bytes.
fn event_size(event: &Event) -> usize {
    let previous = event.previous.iter();
    let kvs = std::iter::once(&event.kv).chain(previous);
    kvs.map(|kv| kv.key.len() + kv.value.len() + 32).sum()
}
