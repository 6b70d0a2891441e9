//! Wakes the consumers of a queue with `NOTIFY`, outside of the transaction that has changed it.
//!
//! A commit with `NOTIFY` holds a lock of the whole server. In a transaction that writes, it holds
//! that lock while the disk syncs, so all such commits take turns. A transaction that only notifies
//! does not wait for the disk. A client runs one such transaction at a time, for all its queues.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_engine_api::engine::Wakes;
use althing_engine_api::support::idle::{SAFETY_POLL, SECOND_LOOK};
use althing_engine_api::support::logging;
use althing_engine_api::sync::Mutex;
use althing_macros::prove_send_once;
use async_trait::async_trait;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::driver::{FREQUENT, Postgres};
use super::listener::Listener;
use crate::sql::messages::Wakeups;
use crate::sql::{Effect, Lane, Pool, Subscription, Topic, Value};

/// The pause after a notification. It doubles while each one stands for several changes.
const PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(16));
/// Maximum time that a caller waits for its notification.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// The notifications of one client's queues.
#[derive(Debug)]
pub(super) struct Notifier {
    listener: Arc<Listener>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    pool: Arc<Pool<Postgres>>,
    channel: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    next: Batch,
    /// When the recent notifications were started, by payload.
    started: BTreeMap<String, Instant>,
    task: Option<AbortHandle>,
}

#[derive(Debug, Default)]
struct Batch {
    payloads: BTreeSet<String>,
    changes: usize,
    /// Dropped when the batch is sent.
    sent: watch::Sender<()>,
}

impl Notifier {
    pub(super) fn new(pool: &Arc<Pool<Postgres>>, channel: &str, listener: &Arc<Listener>) -> Self {
        let pool = pool.clone();
        let channel = channel.to_owned();
        let shared = Arc::new(Shared { pool, channel, state: Mutex::default() });
        Self { listener: listener.clone(), shared }
    }
}

#[async_trait]
#[prove_send_once]
impl Wakeups for Notifier {
    fn wakes(&self) -> Wakes {
        if self.listener.has_channel() { Wakes::Told } else { Wakes::Asks(SAFETY_POLL) }
    }

    fn subscribe(&self, queue: &str) -> Subscription {
        self.listener.subscribe(Topic::Queue(queue.to_owned()))
    }

    /// Waits until the notification is sent, because the process may exit after this call. Skips
    /// the wait if a recent notification makes the consumers poll again anyway.
    async fn announce(&self, queue: &str) {
        let payload = format!("0 queue/{queue}");
        self.listener.wake(&payload);
        let sent = {
            let mut state = self.shared.state.lock();
            let is_covered = state.started.get(&payload).is_some_and(is_recent);
            state.next.payloads.insert(payload);
            state.next.changes += 1;
            if state.task.as_ref().is_none_or(AbortHandle::is_finished) {
                state.task = Some(tokio::spawn(self.shared.clone().send_all()).abort_handle());
            }
            (!is_covered).then(|| state.next.sent.subscribe())
        };
        if let Some(mut sent) = sent {
            // A timeout is harmless, because consumers also poll.
            let _ = timeout(WAIT_MAX, sent.changed()).await;
        }
    }
}

fn is_recent(start: &Instant) -> bool {
    start.elapsed() < SECOND_LOOK
}

impl Shared {
    async fn send_all(self: Arc<Self>) {
        let mut pause = PAUSE.0;
        while let Some(Batch { payloads, changes, sent }) = self.next_batch() {
            let query = format!("{FREQUENT}SELECT count(pg_notify($1, it)) FROM unnest($2) it");
            let payloads = Value::Texts(payloads.into_iter().map(Some).collect());
            let arguments = vec![self.channel.as_str().into(), payloads];
            if let Err(error) =
                self.pool.query(query, arguments, Lane::Messages(Effect::Change)).await
            {
                logging::debug!(%error, "cannot notify the consumers");
            }
            drop(sent);
            pause = if changes > 1 { (pause * 2).min(PAUSE.1) } else { PAUSE.0 };
            sleep(pause).await;
        }
    }

    /// Returns `None` if the task must end.
    fn next_batch(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        if state.next.payloads.is_empty() {
            state.task = None;
            return None;
        }
        let batch = take(&mut state.next);
        state.started.retain(|_, start| is_recent(start));
        state.started.extend(batch.payloads.iter().map(|it| (it.clone(), Instant::now())));
        Some(batch)
    }
}
