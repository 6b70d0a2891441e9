//! The thread that polls the SQLite file for changes and wakes this process's waiters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::{JoinHandle, park_timeout};
use std::time::Duration;

use althing_engine_api::engine::Token;
use althing_engine_api::sync::Mutex;

use super::call::Call;
use super::file::File;
use crate::sql::{Polling, Subscription, Subscriptions, Topic};

/// The initial and maximum polling interval. One poll costs a few microseconds.
pub(super) const POLL_INTERVAL: (Duration, Duration) =
    (Duration::from_micros(500), Duration::from_millis(4));

/// Runs the polling thread while there are waiters.
#[derive(Debug)]
pub(super) struct Watcher {
    file: Arc<File>,
    subscriptions: Arc<Subscriptions>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Watcher {
    pub(super) fn new(file: Arc<File>) -> Self {
        Self { file, subscriptions: Arc::default(), thread: Mutex::default() }
    }

    pub(super) fn subscribe(&self, topic: Topic) -> Subscription {
        let subscription =
            self.subscriptions.subscribe(topic, Polling::new(POLL_INTERVAL.1, POLL_INTERVAL.1));
        let mut thread = self.thread.lock();
        if thread.as_ref().is_none_or(JoinHandle::is_finished) {
            let file = self.file.clone();
            let subscriptions = self.subscriptions.clone();
            let watching = std::thread::Builder::new().name("althing-sqlite".to_owned());
            // If the thread cannot start, each waiter polls by itself.
            *thread = watching.spawn(move || watch(&file, &subscriptions)).ok();
        }
        subscription
    }

    /// Triggers a poll now, after a call of this process that may have written.
    pub(super) fn poll_now(&self) {
        if let Some(thread) = &*self.thread.lock() {
            thread.thread().unpark();
        }
    }
}

/// Polls the file until there has been no waiter for a while.
fn watch(file: &File, subscriptions: &Subscriptions) {
    const IDLE_POLLS_MAX: u32 = 250;
    let mut version = None;
    let mut idle = 0;
    let mut polling = Polling::new(POLL_INTERVAL.0, POLL_INTERVAL.1);
    subscriptions.set_push_enabled(true);
    while idle < IDLE_POLLS_MAX {
        idle = if subscriptions.is_empty() { idle + 1 } else { 0 };
        match file.data_version() {
            Ok(found) if version == Some(found) => park_timeout(polling.next_interval()),
            found => {
                version = found.ok();
                polling = Polling::new(POLL_INTERVAL.0, POLL_INTERVAL.1);
                wake_waiters(file, subscriptions);
            }
        }
    }
    subscriptions.set_push_enabled(false);
}

/// Wakes the waiters whose blocker was removed, and all watchers of resources and keys.
fn wake_waiters(file: &File, subscriptions: &Subscriptions) {
    let Ok(Some(rows)) = file.run_read_only(&Call::Tokens) else {
        // A row has expired or the read failed. Each waiter finds out with its next query.
        subscriptions.wake(|_| true);
        return park_timeout(POLL_INTERVAL.1);
    };
    let members: BTreeSet<Token> = rows.iter().filter_map(|row| row.token(0).ok()).collect();
    subscriptions.wake(|topic| match topic {
        Topic::Removal(_, awaited) => awaited.iter().any(|member| !members.contains(member)),
        _ => true,
    });
}
