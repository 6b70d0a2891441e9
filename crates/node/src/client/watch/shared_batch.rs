//! Lets all watches of the same keys share one read of the history, and its encoding.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::mvccpb;
use parking_lot::Mutex;
use prost::Message as _;

use super::watcher::EventFilter;

/// Number of batches that stay available. Watches that are caught up ask within milliseconds.
const BATCHES_MAX: usize = 16;

/// The most recent small batches of all watch streams.
#[derive(Debug, Default)]
pub(in crate::client) struct RecentBatches(Mutex<VecDeque<Arc<SharedBatch>>>);

/// The events that match a filter, from one revision through another.
#[derive(Debug)]
pub(super) struct SharedBatch {
    filter: EventFilter,
    from: i64,
    pub(super) through: i64,
    /// A response that has only events. Protobuf merges concatenated messages, so its encoding can
    /// follow that of any response without events.
    response: pb::WatchResponse,
    encoded: OnceLock<Vec<u8>>,
}

impl RecentBatches {
    pub(super) fn find(&self, filter: &EventFilter, from: i64) -> Option<Arc<SharedBatch>> {
        self.0.lock().iter().find(|batch| batch.from == from && batch.filter == *filter).cloned()
    }

    pub(super) fn insert(
        &self,
        filter: EventFilter,
        (from, through): (i64, i64),
        events: Vec<mvccpb::Event>,
    ) -> Arc<SharedBatch> {
        let response = pb::WatchResponse { events, ..pb::WatchResponse::default() };
        let batch =
            Arc::new(SharedBatch { filter, from, through, response, encoded: OnceLock::new() });
        let mut batches = self.0.lock();
        batches.truncate(BATCHES_MAX - 1);
        batches.push_front(Arc::clone(&batch));
        batch
    }
}

impl SharedBatch {
    pub(super) fn events(&self) -> &[mvccpb::Event] {
        &self.response.events
    }

    /// Returns the `events` field of a watch response in protobuf.
    pub(super) fn encoded(&self) -> &[u8] {
        self.encoded.get_or_init(|| self.response.encode_to_vec())
    }
}
