//! Wakes the consumers of a queue with `NOTIFY`, outside of the transaction that has changed it.
//!
//! A commit with `NOTIFY` holds a lock of the whole server. In a transaction that writes, it holds
//! that lock while the disk syncs, so all such commits take turns. A transaction that only notifies
//! does not wait for the disk. A client runs one such transaction at a time, for all its queues.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::GroupName;
use althing_engine_api::support::idle::{SAFETY_POLL, SECOND_LOOK};
use althing_engine_api::support::logging;
use althing_engine_api::sync::Mutex;
use althing_macros::prove_send_once;
use async_trait::async_trait;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::driver::{FREQUENT, Postgres};
use super::line::{self, Place};
use super::listener::Listener;
use crate::sql::wakeups::{Called, Line, Wakeups};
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
    /// When the recent notifications were started, by queue.
    started: BTreeMap<String, Instant>,
    task: Option<AbortHandle>,
}

#[derive(Debug, Default)]
struct Batch {
    /// The consumers to wake, by queue.
    calls: BTreeMap<String, Called>,
    /// The payloads of this client's consumers, in their order.
    moves: Vec<String>,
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
    async fn announce(&self, queue: &str, called: Called) {
        self.listener.wake(&payload(queue, called));
        let mut is_covered = false;
        let sent = self.shared.enqueue(|state| {
            is_covered = state.started.get(queue).is_some_and(is_recent);
            let calls = state.next.calls.entry(queue.to_owned());
            calls.and_modify(|earlier| *earlier = earlier.and(called)).or_insert(called);
            state.next.changes += 1;
        });
        if !is_covered {
            wait_until_sent(sent).await;
        }
    }

    fn line(&self, group: &GroupName) -> Option<Box<dyn Line>> {
        Some(Box::new(PlaceInLine {
            place: self.listener.places.add(group),
            shared: self.shared.clone(),
        }))
    }
}

#[derive(Debug)]
struct PlaceInLine {
    place: Arc<Place>,
    shared: Arc<Shared>,
}

impl PlaceInLine {
    fn send(&self, payloads: Vec<String>) -> Option<watch::Receiver<()>> {
        (!payloads.is_empty())
            .then(|| self.shared.enqueue(|state| state.next.moves.extend(payloads)))
    }
}

#[async_trait]
#[prove_send_once]
impl Line for PlaceInLine {
    fn join(&self, is_notified: bool) -> usize {
        self.send(Vec::from_iter(self.place.start_waiting(is_notified)));
        self.place.rank()
    }

    async fn wait(&self) -> bool {
        self.place.wait().await
    }

    fn note_call_for_all(&self) {
        self.place.note_call_for_all();
    }

    fn start_claim(&self) {
        self.place.start_claim();
    }

    fn leave_with_messages(&self) {
        self.send(self.place.leave(true));
    }

    async fn step_aside(&self) {
        if let Some(sent) = self.send(self.place.leave(false)) {
            wait_until_sent(sent).await;
        }
    }
}

fn payload(queue: &str, called: Called) -> String {
    match called {
        Called::All => format!("0 queue/{queue}"),
        Called::Next(count) => line::call(queue, count),
    }
}

/// A timeout is harmless, because consumers also poll.
async fn wait_until_sent(mut sent: watch::Receiver<()>) {
    let _ = timeout(WAIT_MAX, sent.changed()).await;
}

fn is_recent(start: &Instant) -> bool {
    start.elapsed() < SECOND_LOOK
}

impl Shared {
    /// Adds to the next batch. The result closes when that is sent.
    fn enqueue(self: &Arc<Self>, add: impl FnOnce(&mut State)) -> watch::Receiver<()> {
        let mut state = self.state.lock();
        add(&mut state);
        if state.task.as_ref().is_none_or(AbortHandle::is_finished) {
            state.task = Some(tokio::spawn(self.clone().send_all()).abort_handle());
        }
        state.next.sent.subscribe()
    }

    async fn send_all(self: Arc<Self>) {
        let mut pause = PAUSE.0;
        while let Some(Batch { calls, moves, changes, sent }) = self.next_batch() {
            let query = format!("{FREQUENT}SELECT count(pg_notify($1, it)) FROM unnest($2) it");
            let calls = calls.iter().map(|(queue, called)| payload(queue, *called));
            let payloads = Value::Texts(moves.into_iter().chain(calls).map(Some).collect());
            let arguments = vec![self.channel.as_str().into(), payloads];
            if let Err(error) =
                self.pool.query(query, arguments, Lane::Messages(Effect::Change)).await
            {
                logging::debug!(%error, "cannot notify the consumers");
            }
            drop(sent);

            if changes > 0 {
                pause = if changes > 1 { (pause * 2).min(PAUSE.1) } else { PAUSE.0 };
                sleep(pause).await;
            }
        }
    }

    /// Returns `None` if the task must end.
    fn next_batch(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        if state.next.calls.is_empty() && state.next.moves.is_empty() {
            state.task = None;
            return None;
        }
        let batch = take(&mut state.next);
        state.started.retain(|_, start| is_recent(start));
        state.started.extend(batch.calls.keys().map(|queue| (queue.clone(), Instant::now())));
        Some(batch)
    }
}
