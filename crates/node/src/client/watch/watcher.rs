//! Reads batches of events from the history for one watch.

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::mvccpb;
use althing_keyspace::{Event, EventRef, KeyRange, Principal, Rejection};
use pb::watch_create_request::FilterType;
use tonic::Status;

use super::super::convert;
use super::super::door::Door;
use crate::watches::Interest;

/// The options and the history position of one watch.
///
/// A watch buffers no events. They are read from the history when the client is ready for them.
#[derive(Debug)]
pub(super) struct Watcher {
    wants: Wants,
    /// The first revision that has not been read for this watch.
    next: i64,
    /// Unsubscribes when the watch is dropped.
    _interest: Interest,
}

/// The key range, filters and options of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wants {
    pub(super) range: KeyRange,
    pub(super) puts: bool,
    pub(super) deletes: bool,
    pub(super) previous: bool,
    /// Whether oversized responses may be split into fragments.
    pub(super) fragments: bool,
    /// Whether to send periodic progress notifications.
    pub(super) progress: bool,
}

/// The events of consecutive revisions.
#[derive(Debug, PartialEq)]
pub(super) struct Piece {
    /// The events that match the watch.
    pub(super) events: Vec<mvccpb::Event>,
    /// The last revision of the batch. A batch never splits a revision.
    pub(super) through: i64,
    /// Whether the history continues after `through`.
    pub(super) has_more: bool,
}

/// A batch ends after the revision in which its events reach this many bytes.
const EVENT_BYTES: usize = 256 << 10;
/// A batch also ends after the revision in which this many writes have been scanned, matching or
/// not.
const WRITES: usize = 4096;
/// A batch with more writes is read on a blocking thread. One revision can have millions.
const INLINE_WRITES_MAX: usize = 2 * WRITES;

impl Wants {
    /// Parses a create request. Returns `None` if its key range is empty.
    pub(super) fn of(request: &pb::WatchCreateRequest) -> Option<Self> {
        // As in etcd, an empty key means the smallest key.
        let key = if request.key.is_empty() { &[0][..] } else { request.key.as_ref() };
        let range = KeyRange::new(key.into(), request.range_end.as_ref().into())?;
        let has = |filter: FilterType| request.filters.contains(&filter.into());
        Some(Self {
            range,
            puts: !has(FilterType::Noput),
            deletes: !has(FilterType::Nodelete),
            previous: request.prev_kv,
            fragments: request.fragment,
            progress: request.progress_notify,
        })
    }

    fn wants(&self, event: &Event) -> bool {
        if event.is_delete { self.deletes } else { self.puts }
    }
}

impl Watcher {
    pub(super) const fn new(wants: Wants, next: i64, interest: Interest) -> Self {
        Self { wants, next, _interest: interest }
    }

    pub(super) const fn wants(&self) -> &Wants {
        &self.wants
    }

    /// Whether the watch has started by `revision`. An earlier progress notification would make the
    /// client resume before its start revision and receive unwanted events.
    pub(super) const fn has_begun(&self, revision: i64) -> bool {
        self.next <= revision + 1
    }

    /// Skips the revisions before `revision`, which contain no matching keys.
    pub(super) fn skip_to(&mut self, revision: i64) {
        self.next = self.next.max(revision);
    }

    /// Reads the next batch and advances the position.
    ///
    /// # Errors
    /// The inner error means that unread history was compacted or the caller lost the read
    /// permission. The watch must then be cancelled. The outer error means that the server is
    /// shutting down.
    pub(super) async fn read(
        &mut self,
        door: &Door,
        caller: &Principal,
    ) -> Result<Result<Piece, Rejection>, Status> {
        let (range, next) = (&self.wants.range, self.next);
        let short = door.read_history(caller, range, next, |present, history| {
            let mut limited = history.take(INLINE_WRITES_MAX);
            let piece = self.wants.piece(next, present, &mut limited);
            (piece.has_more || history.next().is_none()).then_some(piece)
        });
        let piece = match short.transpose() {
            Some(piece) => piece,
            None => {
                let wants = self.wants.clone();
                door.read_long_history(caller, range, next, move |present, history| {
                    wants.piece(next, present, history)
                })
                .await?
            }
        };
        Ok(piece.inspect(|piece| self.next = next.max(piece.through + 1)))
    }
}

impl Wants {
    fn piece(
        &self,
        next: i64,
        present: i64,
        history: &mut dyn Iterator<Item = EventRef<'_>>,
    ) -> Piece {
        let mut piece = Piece { events: Vec::new(), through: present, has_more: false };
        let (mut bytes, mut writes) = (0, 0);
        let mut revision = next;
        for happened in history {
            if happened.revision() > revision {
                if bytes >= EVENT_BYTES || writes >= WRITES {
                    piece.through = revision;
                    piece.has_more = true;
                    break;
                }
                revision = happened.revision();
            }
            writes += 1;
            if !self.range.contains(happened.key()) {
                continue;
            }
            let event = happened.event(self.previous);
            let Some(event) = event.filter(|event| self.wants(event)) else { continue };
            bytes += size(&event);
            piece.events.push(convert::event(event));
        }
        piece
    }
}

/// Estimates the encoded size of an event in bytes.
fn size(event: &Event) -> usize {
    let previous = event.previous.iter();
    let kvs = std::iter::once(&event.kv).chain(previous);
    kvs.map(|kv| kv.key.len() + kv.value.len() + 32).sum()
}
