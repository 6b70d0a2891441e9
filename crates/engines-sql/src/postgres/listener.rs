//! One shared `LISTEN` connection that wakes the waiters of this process.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::support::logging;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::AsyncMessage;

use super::driver::{Opened, Postgres};
use super::errors;
use crate::sql::{Driver as _, Polling, Pool, REQUEST_TIMEOUT, Subscription, Subscriptions, Topic};

/// Initial and maximum polling interval if notifications are unavailable.
pub(super) const POLL_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(5), Duration::from_millis(250));
/// A proxy can swallow the connection, and still answer TCP's keepalives.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// How long the connection stays without a subscriber.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Keeps a `LISTEN` connection open while there are subscribers.
#[derive(Debug)]
pub(super) struct Listener {
    pool: Arc<Pool<Postgres>>,
    /// The notification channel. `None` behind a connection pooler.
    channel: Option<Arc<str>>,
    subscriptions: Arc<Subscriptions>,
    task: Mutex<Option<AbortHandle>>,
}

impl Listener {
    pub(super) fn new(pool: Arc<Pool<Postgres>>, channel: Option<&str>) -> Self {
        let channel = channel.map(Arc::from);
        let subscriptions = Arc::default();
        Self { pool, channel, subscriptions, task: Mutex::default() }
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
                let listening = listen(pool, channel, self.subscriptions.clone());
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
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(task) = self.task.get_mut() {
            task.abort();
        }
    }
}

/// Listens until there have been no subscribers for a while. Reconnects after errors.
async fn listen(pool: Arc<Pool<Postgres>>, channel: Arc<str>, subscriptions: Arc<Subscriptions>) {
    loop {
        let received = receive_notifications(&pool, &channel, &subscriptions).await;
        subscriptions.set_push_enabled(false);
        let Err(error) = received else { return };
        logging::debug!(%error, "cannot receive notifications from PostgreSQL; reconnecting");
        sleep(Duration::from_millis(rand::random_range(200..1000))).await;
    }
}

/// Dispatches the notifications of one connection until it fails or is no longer needed.
async fn receive_notifications(
    pool: &Pool<Postgres>,
    channel: &str,
    subscriptions: &Subscriptions,
) -> Result<(), Error> {
    let opened = timeout(REQUEST_TIMEOUT, pool.driver().connect_unpooled()).await;
    let Opened { client, mut connection, server } =
        opened.map_err(|_| pool.unreachable_error())??;
    let dispatch = async {
        while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notification(told) = message.map_err(errors::query_error)? {
                subscriptions.wake(|topic| matches_topic(told.payload(), topic));
            }
        }
        Err(pool.unreachable_error())
    };
    let supervise = async {
        answer(client.batch_execute(&format!("LISTEN {channel}"))).await?;
        subscriptions.set_push_enabled(true);
        let mut needed_at = Instant::now();
        while needed_at.elapsed() < IDLE_MAX {
            sleep(CHECK_INTERVAL).await;
            answer(client.check_connection()).await?;
            if !pool.driver().primary().is_current(&server) {
                return Err(Error::new(ErrorKind::Unreachable, "another server is the primary"));
            }
            if !subscriptions.is_empty() {
                needed_at = Instant::now();
            }
        }
        Ok(())
    };
    tokio::select! {
        broken = dispatch => broken,
        ended = supervise => ended,
    }
}

async fn answer(
    request: impl Future<Output = Result<(), tokio_postgres::Error>>,
) -> Result<(), Error> {
    let Ok(answer) = timeout(REQUEST_TIMEOUT, request).await else {
        logging::warn!("the connection for PostgreSQL's notifications is silent; replacing it");
        return Err(Error::new(ErrorKind::Unreachable, "the connection is silent"));
    };
    answer.map_err(errors::query_error)
}

/// Returns whether a notification matches a topic. The payload is the token of a removed member (or
/// 0), a space, and the resource, key or queue that changed.
fn matches_topic(payload: &str, topic: &Topic) -> bool {
    let (token, subject) = payload.split_once(' ').unwrap_or_default();
    match topic {
        Topic::Any => true,
        Topic::Queue(name) => subject.strip_prefix("queue/") == Some(name),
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
