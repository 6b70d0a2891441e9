//! A consumer's second connection, on which it publishes.
//!
//! During a memory or disk alarm, RabbitMQ stops reading from each connection that publishes. On
//! the consuming connection, that would stop the acknowledgements that end the alarm.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_spawn::JoinSetExt as _;
use lapin::{BasicProperties, Channel};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::link::{Endpoints, Link, failed};
use super::topology::Group;
use crate::broker::Envelope;

/// The interval at which a write looks whether the broker has blocked it.
const BLOCK_POLL: Duration = Duration::from_millis(20);

/// Connects on first use, so a consumer that only acknowledges needs no second connection.
#[derive(Debug)]
pub(super) struct Publisher {
    endpoints: Arc<Endpoints>,
    /// The consumer's own connection.
    beside: Arc<Link>,
    group: Group,
    open: Mutex<Option<Arc<Open>>>,
}

#[derive(Debug)]
struct Open {
    link: Link,
    confirmed: Channel,
    /// The channel for announcements to the consumers. It has no publisher confirms, because the
    /// inbox of a consumer on a lost node would fail every confirm.
    unconfirmed: Channel,
}

/// A publish in flight. It stays pending while the broker blocks the connection.
#[derive(Debug)]
pub(super) struct Write {
    open: Arc<Open>,
    task: JoinSet<Result<(), Error>>,
    has_warned: bool,
}

/// Messages whose copies must be stored before they are acknowledged, by delivery tag.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The copies that are not published yet.
    pub(super) waiting: Vec<(u64, Envelope)>,
    writing: Option<(Vec<u64>, Write)>,
}

impl Publisher {
    pub(super) fn new(endpoints: Arc<Endpoints>, beside: Arc<Link>, group: Group) -> Arc<Self> {
        Arc::new(Self { endpoints, beside, group, open: Mutex::default() })
    }

    /// Returns whether an alarm holds up an earlier write.
    pub(super) async fn is_blocked(&self) -> bool {
        self.open.lock().await.as_ref().is_some_and(|it| it.link.is_blocked())
    }

    /// Starts to store `body` in one of the group's queues.
    pub(super) async fn store(&self, part: &'static str, body: Vec<u8>) -> Result<Write, Error> {
        self.start(async move |group, open| {
            let properties = BasicProperties::default().with_delivery_mode(2);
            group.publish(&open.confirmed, [(part, &body[..], properties)]).await
        })
        .await
    }

    /// Starts to send `body` to all consumers of the group.
    pub(super) async fn announce(&self, body: String) -> Result<Write, Error> {
        self.start(async move |group, open| {
            let exchange = group.consumers();
            let options = Default::default();
            let properties = Default::default();
            let channel = &open.unconfirmed;
            let sent =
                channel.basic_publish(exchange, "".into(), options, body.as_ref(), properties);
            sent.await.map(drop).map_err(failed)
        })
        .await
    }

    async fn start<F>(&self, write: impl FnOnce(Group, Arc<Open>) -> F) -> Result<Write, Error>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let mut slot = self.open.lock().await;
        let open = match slot.take().filter(|open| open.link.is_open()) {
            Some(open) => open,
            None => {
                let link = self.endpoints.connect_beside(&self.beside).await?;
                let unconfirmed = link.connection.create_channel().await.map_err(failed)?;
                Arc::new(Open { confirmed: link.channel().await?, unconfirmed, link })
            }
        };
        let open = slot.insert(open).clone();
        let mut task = JoinSet::new();
        task.spawn_boxed(write(self.group.clone(), open.clone()));
        Ok(Write { open, task, has_warned: false })
    }
}

impl Write {
    /// Waits until it is done, and returns `true`. Returns `false` while the broker blocks it.
    pub(super) async fn finish(&mut self) -> Result<bool, Error> {
        loop {
            let is_blocked = self.open.link.is_blocked();
            let ended = match is_blocked {
                true => self.task.try_join_next(),
                false => timeout(BLOCK_POLL, self.task.join_next()).await.ok().flatten(),
            };
            if let Some(ended) = ended {
                let stopped = || Error::new(ErrorKind::Unknown, "a write to RabbitMQ has stopped");
                return ended.map_err(|cause| stopped().with_source(cause))?.map(|()| true);
            }
            if is_blocked {
                if !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!(
                        "RabbitMQ has a memory or disk alarm; attempts, retries and dead messages \
                         stay in this consumer until it ends"
                    );
                }
                return Ok(false);
            }
        }
    }
}

impl Moves {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.writing.as_ref().map_or(0, |(tags, _)| tags.len())
    }

    /// Stores the copies, unless an alarm blocks publishing. Returns the delivery tags of the
    /// originals whose copies are now stored.
    pub(super) async fn flush(&mut self, publisher: &Publisher) -> Result<Vec<u64>, Error> {
        let mut replaced = Vec::new();
        loop {
            if let Some((tags, write)) = &mut self.writing {
                if !write.finish().await? {
                    return Ok(replaced);
                }
                replaced.append(tags);
                self.writing = None;
            }
            if self.waiting.is_empty() || publisher.is_blocked().await {
                return Ok(replaced);
            }
            let (tags, copies): (Vec<_>, Vec<_>) = self.waiting.drain(..).unzip();
            let write = publisher
                .start(async move |group, open| group.store(&open.confirmed, &copies).await);
            self.writing = Some((tags, write.await?));
        }
    }
}
