//! The calls that have no answer yet.

use std::collections::btree_map::Entry::Occupied;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::protocol::{AttemptResult, Outcome, Payload};

/// The number of answers that wait for their reader.
const UNREAD_ANSWERS_MAX: usize = 256;

/// The number of a call, its result or exception as the JSON of a [`Payload`], and why it failed.
pub type Answer = (u64, Option<String>, Option<String>);

/// A run of a call. It outlasts the lease of its task, so an outage of the engine wastes no work.
pub(super) type Execution = Shared<BoxFuture<'static, AttemptResult>>;

pub struct Table {
    entries: Mutex<BTreeMap<u64, Entry>>,
    answers: mpsc::Sender<Answer>,
}

struct Entry {
    call: Payload,
    /// Exists once the call has started, and ends its execution when it is dropped.
    start: Option<DropGuard>,
    execution: Option<Execution>,
    outcome: Option<Outcome>,
    /// Why the engine has given up on its task during the execution, as after several outages.
    failure: Option<String>,
    /// The machines that lack something that it needs.
    lacking: BTreeSet<String>,
}

impl Table {
    pub(super) fn new() -> (Self, mpsc::Receiver<Answer>) {
        let (answers, receiver) = mpsc::channel(UNREAD_ANSWERS_MAX);
        (Self { entries: Mutex::default(), answers }, receiver)
    }

    /// Adds a call, before its task is submitted.
    pub fn add(&self, number: u64, call: Payload) {
        let lacking = BTreeSet::new();
        let entry =
            Entry { call, start: None, execution: None, outcome: None, failure: None, lacking };
        self.entries.lock().insert(number, entry);
    }

    /// Removes those of these calls that have not started, or all. Returns the removed ones.
    pub fn withdraw(&self, mut numbers: Vec<u64>, ends_running: bool) -> Vec<u64> {
        let mut entries = self.entries.lock();
        numbers.retain(|number| {
            entries.get(number).is_some_and(|entry| ends_running || entry.start.is_none())
                && entries.remove(number).is_some()
        });
        numbers
    }

    pub fn is_waiting(&self, number: u64) -> bool {
        self.entries.lock().get(&number).is_some_and(|entry| entry.start.is_none())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    /// Returns the execution of a call, or `None` if the call is withdrawn or answered.
    pub(super) fn get_or_start_execution(
        &self,
        number: u64,
        start: impl FnOnce(Payload, CancellationToken) -> Execution,
    ) -> Option<Execution> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(&number)?;

        let begin = || {
            let unwanted = CancellationToken::new();
            entry.start = Some(unwanted.clone().drop_guard());
            start(entry.call.clone(), unwanted)
        };
        Some(entry.execution.get_or_insert_with(begin).clone())
    }

    /// Ends an execution. Without an outcome, another can start. Returns the failure of its task.
    pub(super) fn end_execution(&self, number: u64, outcome: Option<Outcome>) -> Option<String> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(&number)?;
        entry.execution.take_if(|_| outcome.is_none());
        entry.outcome = outcome;
        entry.failure.take()
    }

    /// Returns all machines that cannot start a call, with this one.
    pub(super) fn add_unfit_machine(&self, number: u64, machine: &str) -> BTreeSet<String> {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(&number) else { return BTreeSet::new() };
        entry.lacking.insert(machine.to_owned());
        entry.lacking.clone()
    }

    /// Passes on the outcome of a call, unless it still runs. `failure` is why it has none.
    pub(super) async fn deliver_outcome(&self, number: u64, failure: Option<String>) {
        // If the reader has gone, nobody needs the answer.
        let Ok(room) = self.answers.reserve().await else { return };

        let mut entries = self.entries.lock();
        let Occupied(mut entry) = entries.entry(number) else { return };
        let failure = failure.or_else(|| Some("another worker took it".to_owned()));

        if entry.get().execution.is_some() && entry.get().outcome.is_none() {
            entry.get_mut().failure = failure;
            return;
        }

        room.send(match entry.remove().outcome {
            Some(outcome) => (number, serde_json::to_string(&outcome.parcel).ok(), outcome.failure),
            None => (number, None, failure),
        });
    }
}
