//! Queues on the topics, exchanges and subjects that a URL names.
//!
//! Althing stores no state of its own there. A sender writes plain messages. A consumer leaves its
//! messages unacknowledged, and keeps their attempts, back-offs and order in its memory.

mod backlog;
mod consumer;
#[cfg(any(feature = "amqp", feature = "nats"))]
mod delivery_limit;
mod holdings;
mod plain;
mod template;

pub(crate) use consumer::{BrokerReader, Finish};
#[cfg(any(feature = "amqp", feature = "nats"))]
pub(crate) use delivery_limit::must_move;
pub(crate) use holdings::{Holdings, Received};
pub(crate) use plain::{Fields, text};
pub(crate) use template::Template;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::{
    ConsumerSettings, Counts, Feature, GroupName, Listing, Message, MessageQueues, Peeked, Purge,
    QueueGuarantees, Record, Stage, Subscription,
};
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;

use self::consumer::Consumer;

/// With a shorter lease, a consumer would have to reach its broker several times a second.
const LEASE_MIN: Duration = Duration::from_secs(4);
const REASON_HEADER: &str = "althing-reason";
const ATTEMPTS_HEADER: &str = "althing-attempts";

/// What one kind of broker does with the objects that the URL names.
#[async_trait]
pub(crate) trait Broker: fmt::Debug + Send + Sync + 'static {
    type BrokerReader: BrokerReader;

    /// Like [`MessageQueues::send`].
    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error>;

    /// Fails unless the group's topic, queue or stream exists.
    async fn find(&self, group: &GroupName) -> Result<(), Error>;

    /// Makes the broker keep messages for the group, if it needs to be told.
    async fn prepare(&self, group: &GroupName) -> Result<(), Error> {
        self.find(group).await
    }

    async fn counts(&self, group: &GroupName) -> Result<Counts, Error>;

    /// Starts to fill `holdings`, until they are closed.
    async fn read(
        &self,
        group: &GroupName,
        holdings: Arc<Holdings<<Self::BrokerReader as BrokerReader>::Handle>>,
    ) -> Result<Self::BrokerReader, Error>;
}

/// The options of a consumer that all brokers have.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Whether the messages of one key run one at a time, in order.
    pub(crate) is_ordered: bool,
    pub(crate) dead: Dead,
}

/// What becomes of a dead message.
#[derive(Clone, Debug)]
pub(crate) enum Dead {
    /// It stays unacknowledged.
    Keep,
    /// The broker's own rule applies.
    Reject,
    /// A copy goes to this topic, queue or subject.
    Copy(Template),
}

impl Options {
    pub(crate) fn take(url: &mut EngineUrl) -> Result<Self, Error> {
        let invalid = |message: &str, hint| Error::new(ErrorKind::Input, message).with_hint(hint);
        let is_ordered = match url.take("order").as_deref() {
            None | Some("key") => true,
            Some("none") => false,
            Some(_) => return Err(invalid("invalid option `order`", "write `key` or `none`")),
        };
        let dead = match (url.take("dead").as_deref(), Template::take(url, "dead-to")?) {
            (None | Some("keep"), None) => Dead::Keep,
            (Some("reject"), None) => Dead::Reject,
            (None, Some(name)) => Dead::Copy(name.without_key()?),
            _ => {
                let hint = "write one of `dead=keep`, `dead=reject` and `dead-to=NAME`";
                return Err(invalid("invalid option `dead`", hint));
            }
        };
        Ok(Self { is_ordered, dead })
    }
}

/// Returns whether a new group starts after the messages that the broker has.
#[cfg(any(feature = "kafka", feature = "nats"))]
pub(crate) fn take_start(url: &mut EngineUrl) -> Result<bool, Error> {
    match url.take("start").as_deref() {
        None | Some("earliest") => Ok(false),
        Some("latest") => Ok(true),
        Some(_) => Err(Error::new(ErrorKind::Input, "invalid option `start`")
            .with_hint("write `earliest` or `latest`")),
    }
}

/// Returns the name under which a broker keeps the position of a group.
#[cfg(any(feature = "kafka", feature = "nats"))]
pub(crate) fn name_on_broker(name: &GroupName) -> String {
    match name.group() {
        GroupName::DEFAULT => format!("althing-{}", name.queue()),
        group => group.to_owned(),
    }
}

/// Returns the longest lease on a broker that takes messages back after `silence`.
#[cfg(any(feature = "amqp", feature = "nats"))]
pub(crate) fn lease_within(silence: Duration) -> Duration {
    let share = holdings::RECENT_SHARE;
    Duration::from_secs((silence * share / (share + 1)).as_secs())
}

/// Returns what all brokers promise in this mode.
pub(crate) fn guarantees(lease_max: Duration) -> QueueGuarantees {
    const STATELESS: &str = "Althing keeps no state beside an existing topic, queue or stream";
    let lacking = [Feature::Delay, Feature::Totals, Feature::ListGroups, Feature::PurgeLeased];
    let refused = lacking.map(|feature| (feature, STATELESS)).into_iter();
    QueueGuarantees {
        lease: (LEASE_MIN.min(lease_max), lease_max),
        refused: refused
            .chain([(Feature::Results, super::NO_RESULTS)])
            .chain(super::REFUSED)
            .collect(),
        ..QueueGuarantees::complete(Wakes::Told)
    }
}

#[derive(Debug)]
pub(crate) struct Existing<B> {
    pub(crate) broker: B,
    pub(crate) options: Options,
    pub(crate) guarantees: QueueGuarantees,
}

fn refuse<T>(what: &str) -> Result<T, Error> {
    let message = format!("Althing does not {what} an existing topic, queue or stream");
    Err(Error::new(ErrorKind::Unsupported, message).with_hint("use the broker's own tools"))
}

fn refuse_dead<T>() -> Result<T, Error> {
    let message = "Althing keeps no dead messages beside an existing topic, queue or stream";
    Err(Error::new(ErrorKind::Unsupported, message)
        .with_hint("give the consumers `dead-to=NAME`, and read that like any other"))
}

#[async_trait]
#[prove_send_once]
impl<B: Broker> MessageQueues for Existing<B> {
    fn guarantees(&self) -> &QueueGuarantees {
        &self.guarantees
    }

    async fn create_group(&self, group: &GroupName) -> Result<(), Error> {
        self.broker.prepare(group).await
    }

    async fn delete_group(&self, _: &GroupName) -> Result<(), Error> {
        refuse("delete")
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        self.guarantees.require(Feature::ListGroups).map(|()| Vec::new())
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        self.broker.send(queue, messages).await
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        let holdings = Holdings::new(settings, self.options.is_ordered);
        let source = self.broker.read(group, holdings.clone()).await?;
        let consumer = Consumer::new(group.clone(), self.options.dead.clone(), holdings, source);
        consumer.holdings.started().await.map(|()| Arc::new(consumer) as _)
    }

    async fn counts(&self, group: &GroupName) -> Result<Option<Counts>, Error> {
        let counts = self.broker.counts(group).await?;
        Ok(Some(Counts { sent: counts.unfinished(), ..counts }))
    }

    /// A missing topic, queue or stream is an error instead of `false`, because Althing cannot
    /// create it.
    async fn has_group(&self, group: &GroupName) -> Result<bool, Error> {
        self.broker.find(group).await.map(|()| true)
    }

    async fn list(
        &self,
        _: &GroupName,
        listing: Listing,
        _: u64,
        _: usize,
    ) -> Result<Vec<Record>, Error> {
        if listing != Listing::Dead {
            self.guarantees.require(Feature::Results)?;
        }
        refuse_dead()
    }

    async fn peek(
        &self,
        _: &GroupName,
        stage: Stage,
        after: Option<&str>,
        _: usize,
    ) -> Result<Vec<Peeked>, Error> {
        super::dead_after(&self.guarantees, stage, after).and_then(|_| refuse_dead())
    }

    async fn replay(&self, _: &GroupName, _: Option<&str>) -> Result<u64, Error> {
        refuse_dead()
    }

    async fn purge(&self, _: &GroupName, _: Purge) -> Result<u64, Error> {
        refuse("purge")
    }
}
