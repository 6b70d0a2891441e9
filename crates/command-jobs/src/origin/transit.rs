//! Bulk output of blocks, which goes to the printer and not to the engine.
//!
//! The result of such a task has only the size of its output.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::scratch::waiting_bytes_max;
use crate::spool::Spool;

/// A stream up to this size is always stored, so that a job that prints only counts or messages
/// never starts over.
const ALWAYS_STORED_BYTES_MAX: u64 = 4 << 10;
/// The number of streams that may wait for the printer before further tasks do.
const UNPRINTED_STREAMS_MAX: usize = 128;

pub struct OutputBypass(watch::Sender<State>);

struct State {
    /// How much more the engine may get.
    allowance: u64,
    is_used: bool,
    waiting: BTreeMap<StreamId, Spool>,
}

/// One stream of one attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId {
    pub(crate) index: u64,
    pub(crate) token: u64,
    pub(crate) stream: usize,
}

impl Default for OutputBypass {
    fn default() -> Self {
        let state = State { allowance: u64::MAX, is_used: false, waiting: BTreeMap::new() };
        Self(watch::Sender::new(state))
    }
}

impl OutputBypass {
    /// Sets how much output this run stores. It has no limit otherwise.
    pub fn store_at_most(&self, bytes: u64) {
        self.0.send_modify(|state| state.allowance = bytes);
    }

    /// Stores no further output, because the engine lacks that of earlier tasks.
    pub fn stop_storing(&self) {
        self.0.send_modify(|state| state.is_used = true);
    }

    /// Returns whether the engine lacks some output.
    pub fn is_bypassing(&self) -> bool {
        self.0.borrow().is_used
    }

    /// Returns standard output and standard error of an attempt, as far as they wait here. Tasks
    /// are printed in order, so it drops what other attempts have left up to this `index`.
    pub fn take(&self, index: u64, token: u64) -> [Option<Spool>; 2] {
        let mut streams = [None, None];
        self.0.send_if_modified(|state| {
            let before = state.waiting.len();
            streams = [0, 1].map(|stream| state.waiting.remove(&StreamId { index, token, stream }));
            state.waiting.retain(|key, _| key.index > index);
            state.waiting.len() < before
        });
        streams
    }

    /// Keeps `spool` for the printer if the engine must not get it. Returns whether it does.
    pub(crate) fn keep_for_printer(&self, key: StreamId, spool: &Spool) -> bool {
        let size = spool.size();
        if size <= ALWAYS_STORED_BYTES_MAX {
            return false;
        }

        self.0.send_if_modified(|state| {
            state.is_used |= size > state.allowance;
            if state.is_used {
                state.waiting.insert(key, spool.clone());
            } else {
                state.allowance -= size;
            }
            state.is_used
        })
    }

    /// Resolves when the task with this `index` may start.
    pub(crate) async fn wait_for_room(&self, index: u64) {
        // The sender outlives this call.
        let _ = self.0.subscribe().wait_for(|state| state.has_room_for(index)).await;
    }
}

impl State {
    fn has_room_for(&self, index: u64) -> bool {
        let bytes: u64 = self.waiting.values().map(Spool::size).sum();
        let is_near = bytes < waiting_bytes_max() && self.waiting.len() < UNPRINTED_STREAMS_MAX;
        let is_awaited = self.waiting.last_key_value().is_some_and(|(last, _)| index <= last.index);
        is_near || is_awaited
    }
}
