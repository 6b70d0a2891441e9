//! Wakes the waiters of this process with the notifications that one pooled connection receives.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::Error;
use althing_engine_api::support::logging;
use althing_engine_api::sync::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use super::driver::Postgres;
use super::line::Places;
use crate::sql::{Polling, Pool, Subscription, Subscriptions, Topic, outbox};

/// Initial and maximum polling interval if notifications are unavailable.
pub(super) const POLL_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(5), Duration::from_millis(250));
/// A proxy can swallow the connection, and still answer TCP's keepalives.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// How long it listens without a subscriber.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Keeps a connection of the pool listening while there are subscribers.
#[derive(Debug)]
pub(super) struct Listener {
    pool: Arc<Pool<Postgres>>,
    /// The notification channel. `None` behind a connection pooler.
    channel: Option<Arc<str>>,
    subscriptions: Arc<Subscriptions>,
    pub(super) places: Arc<Places>,
    task: Mutex<Option<AbortHandle>>,
}

impl Listener {
    pub(super) fn new(pool: Arc<Pool<Postgres>>, channel: Option<&str>) -> Self {
        let channel = channel.map(Arc::from);
        let subscriptions = Arc::<Subscriptions>::default();
        let places = Arc::<Places>::default();

        let waiters = (subscriptions.clone(), places.clone());
        pool.driver().receiver.set_dispatch(move |told| {
            waiters.0.wake(|topic| match topic {
                Topic::Outbox => told.channel() == outbox::CHANNEL,
                _ => matches_topic(told.payload(), topic),
            });
            waiters.1.hear(told.payload());
        });
        Self { pool, channel, subscriptions, places, task: Mutex::default() }
    }

    pub(super) fn subscribe(&self, topic: Topic) -> Subscription {
        let subscription = self
            .subscriptions
            .subscribe(topic, Polling::new(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1));
        if let Some(channel) = &self.channel {
            let mut task = self.task.lock();
            if task.as_ref().is_none_or(AbortHandle::is_finished) {
                let pool = self.pool.clone();
                let channel = channel.clone();
                let listening =
                    listen(pool, channel, self.subscriptions.clone(), self.places.clone());
                *task = Some(althing_spawn::task(listening).abort_handle());
            }
        }
        subscription
    }

    /// Returns whether it can listen at all.
    pub(super) const fn has_channel(&self) -> bool {
        self.channel.is_some()
    }

    /// Wakes the waiters of this process as a notification with this payload would.
    pub(super) fn wake(&self, payload: &str) {
        self.subscriptions.wake(|topic| matches_topic(payload, topic));
        self.places.anticipate(payload);
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(task) = self.task.get_mut() {
            task.abort();
        }
    }
}

/// Listens until there have been no subscribers for a while. Listens again after errors.
async fn listen(
    pool: Arc<Pool<Postgres>>,
    channel: Arc<str>,
    subscriptions: Arc<Subscriptions>,
    places: Arc<Places>,
) {
    loop {
        pool.driver().receiver.set_session(None);
        let received = receive_notifications(&pool, &channel, &subscriptions).await;
        pool.driver().receiver.set_session(None);
        places.forget();
        subscriptions.set_push_enabled(false);

        let Err(error) = received else { return };
        logging::debug!(%error, "cannot receive notifications from PostgreSQL; listening again");
        sleep(Duration::from_millis(rand::random_range(200..1000))).await;
    }
}

/// Returns when the listening connection fails, or is no longer needed.
async fn receive_notifications(
    pool: &Arc<Pool<Postgres>>,
    channel: &str,
    subscriptions: &Subscriptions,
) -> Result<(), Error> {
    let receiver = &pool.driver().receiver;
    pool.keep_listening(channel, CHECK_INTERVAL).await?;
    let session = receiver.session();
    subscriptions.set_push_enabled(true);

    let mut needed_at = Instant::now();
    while needed_at.elapsed() < IDLE_MAX {
        if timeout(CHECK_INTERVAL, receiver.lost()).await.is_err() {
            pool.keep_listening(channel, CHECK_INTERVAL).await?;
        }
        if session.is_none() || receiver.session() != session {
            return Err(pool.unreachable_error());
        }
        if !subscriptions.is_empty() {
            needed_at = Instant::now();
        }
    }
    Ok(())
}

/// Returns whether a notification matches a topic. The payload is the token of a removed member (or
/// 0), a space, and the resource, key or queue that changed. [`line`](super::line) has more.
fn matches_topic(payload: &str, topic: &Topic) -> bool {
    let (token, subject) = payload.split_once(' ').unwrap_or_default();
    match topic {
        Topic::Outbox => false,
        Topic::Queue(name) => token == "0" && subject.strip_prefix("queue/") == Some(name),
        Topic::Removal(_, places) => places.iter().any(|place| token == place.to_string()),
        Topic::Resource(line) => subject
            .split_once('/')
            .is_some_and(|(kind, name)| kind == line.kind().word() && name == line.name()),
        Topic::Keys(prefix) => {
            subject.strip_prefix("key/").is_some_and(|key| key.starts_with(&**prefix))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use althing_engine_api::engine::{Kind, Resource, Token};

    #[test]
    fn a_notification_matches_only_its_topics() {
        let lock = Resource::new(Kind::Lock, "x").expect("a valid name");
        let tokens = [9, 7].map(|token| Token::new(token).expect("a nonzero token"));
        let places = Topic::Removal(lock, tokens.into());
        let line = Topic::Resource(Resource::new(Kind::Group, "a/b c").expect("a valid name"));
        let keys = Topic::Keys("dir/".to_owned());
        let matches = |payload| [&places, &line, &keys].map(|topic| matches_topic(payload, topic));
        assert_eq!(matches("7 lock/x"), [true, false, false]);
        assert_eq!(matches("9 group/a/b c"), [true, true, false]);
        assert_eq!(matches("70 group/a/b"), [false, false, false]);
        assert_eq!(matches("0 key/dir/a"), [false, false, true]);
        assert_eq!(matches("0 lock/dir/a"), [false, false, false]);
    }
}
