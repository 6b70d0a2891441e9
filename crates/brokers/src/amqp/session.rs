//! One connection of a consumer, and the messages that it holds.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{
    BATCH_BYTES_MAX, Claimed, ConsumerSettings, Counts, Message, Outcome, Receipt,
};
use althing_engine_api::{Error, ErrorKind, clock};
use lapin::BasicProperties;
use lapin::options::QueueDeclareOptions;
use lapin::types::FieldTable;
use tokio::sync::Notify;

use super::keyed::Keyed;
use super::link::{Endpoints, Link, failed};
use super::publisher::Publisher;
use super::subscriber::Subscriber;
use super::survey::PURGE;
use super::takeover::{self, Takeovers};
use super::topology::{Group, KEYED, MEMBERS, READY};
use super::unkeyed::Unkeyed;

/// How long a consumer that claims nothing keeps messages from the others.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(1);
/// The interval at which a renewal looks for the leader of a queue.
const LEADER_POLL: Duration = Duration::from_millis(100);

/// A handle consists of the number of a session, one bit for the channel, and a delivery tag.
const KEYED_BIT: u64 = 1 << 43;

#[derive(Debug)]
pub(super) struct Session {
    /// It is dropped first, so that the broker takes all messages back in one step.
    pub(super) link: Arc<Link>,
    publisher: Arc<Publisher>,
    group: Group,
    /// The upper bits of its handles.
    prefix: u64,
    settings: ConsumerSettings,
    unkeyed: Unkeyed,
    keyed: Keyed,
    takeovers: Takeovers,
    /// Receives the requests of [`survey`](super::survey), and the announcements of [`takeover`].
    requests: Subscriber,
    signals: Signals,
    claimed_at: Duration,
    /// Alternates, so that neither kind of message starves the other.
    prefers_keyed: bool,
}

/// Wake the tasks of a consumer.
#[derive(Clone, Debug, Default)]
pub(super) struct Signals {
    pub(super) messages: Arc<Notify>,
    pub(super) requests: Arc<Notify>,
}

impl Session {
    pub(super) async fn open(
        (endpoints, link): (Arc<Endpoints>, Arc<Link>),
        number: u64,
        group: &Group,
        settings: &ConsumerSettings,
        signals: &Signals,
    ) -> Result<Self, Error> {
        let mut requests = Subscriber::open(&link, &signals.requests).await?;
        let inbox = group.part(&format!("consumer-{:016x}", rand::random::<u64>()));
        let channel = &requests.channel;
        let none = FieldTable::default;
        let exclusive = QueueDeclareOptions::exclusive();
        channel.queue_declare(inbox.clone(), exclusive, none()).await.map_err(failed)?;
        let options = Default::default();
        let bound =
            channel.queue_bind(inbox.clone(), group.consumers(), "".into(), options, none());
        bound.await.map_err(failed)?;
        requests.consume(inbox, 0).await?;

        // Joins `MEMBERS` only after the inbox exists, so every counted consumer gets requests.
        group.create_members(&requests.channel).await?;
        requests.consume(group.part(MEMBERS), 1).await?;

        let publisher = Publisher::new(endpoints, link.clone(), group.clone());
        let takeovers = Takeovers::new(publisher.clone(), settings.lease);
        let subscriber = Subscriber::open(&link, &signals.messages).await?;
        let unkeyed = Unkeyed::new(subscriber, publisher.clone(), group.clone(), settings);
        Ok(Self {
            keyed: Keyed::start((&link, &publisher), group, settings, signals).await?,
            publisher,
            link,
            group: group.clone(),
            prefix: number.wrapping_mul(2 * KEYED_BIT),
            settings: settings.clone(),
            unkeyed,
            takeovers,
            requests,
            signals: signals.clone(),
            claimed_at: clock::now(),
            prefers_keyed: false,
        })
    }

    /// Returns the number of messages on offer, and whether more can be on their way.
    pub(super) async fn collect(&mut self, limit: usize) -> Result<(usize, bool), Error> {
        self.claimed_at = clock::now();
        self.unkeyed.request(limit).await?;
        Ok((self.receive().await?, self.unkeyed.has_credit() || self.unkeyed.is_full()))
    }

    async fn receive(&mut self) -> Result<usize, Error> {
        let unkeyed = self.unkeyed.collect(&mut self.takeovers).await?;
        Ok(unkeyed + self.keyed.collect(&mut self.takeovers).await?)
    }

    pub(super) async fn claim(&mut self, limit: usize) -> Result<Vec<Claimed>, Error> {
        let mut budget = Budget { prefix: self.prefix, limit, bytes: 0, claimed: Vec::new() };
        self.prefers_keyed = !self.prefers_keyed;
        if !self.prefers_keyed {
            self.unkeyed.claim(&mut budget, &mut self.takeovers).await?;
        }
        self.keyed.claim(&mut budget).await?;
        self.unkeyed.claim(&mut budget, &mut self.takeovers).await?;
        Ok(budget.claimed)
    }

    pub(super) fn holds(&self, receipt: Receipt) -> bool {
        let tag = receipt.handle % KEYED_BIT;
        match (receipt.handle - tag) ^ self.prefix {
            0 => self.unkeyed.holds(tag),
            KEYED_BIT => self.keyed.holds(tag, receipt),
            _ => false,
        }
    }

    /// Succeeds if the node still has the channels and reaches the majority of the cluster, and no
    /// other consumer has taken a message over. It waits while a queue has no leader.
    pub(super) async fn ping(&mut self) -> Result<(), Error> {
        tokio::try_join!(self.unkeyed.subscriber.ping(), self.keyed.subscriber.ping())?;
        // A request to a queue without a leader closes the connection. So this first waits for a
        // nonzero consumer count, which the node reports only if the queue has a leader.
        for (part, subscriber) in
            [(READY, &self.unkeyed.subscriber), (KEYED, &self.keyed.subscriber)]
        {
            while subscriber.loads().next().is_some()
                && self.group.depth(&self.requests.channel, part).await?.1 == 0
            {
                subscriber.check()?;
                tokio::time::sleep(LEADER_POLL).await;
            }
        }
        // A leader that is cut off from the majority still reports consumers. Adding a consumer
        // needs a majority, so it serves as a probe. The probe stays inactive and gets no message.
        let probe = self.requests.consume(self.group.part(KEYED), 1).await?;
        self.requests.cancel(probe).await?;
        self.answer().await
    }

    pub(super) async fn settle(
        &mut self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let held: Vec<bool> = outcomes.iter().map(|(receipt, _)| self.holds(*receipt)).collect();
        let mut unkeyed = Vec::new();
        let mut keyed = Vec::new();
        for ((receipt, outcome), _) in outcomes.iter().zip(&held).filter(|(_, held)| **held) {
            let list = if receipt.handle & KEYED_BIT == 0 { &mut unkeyed } else { &mut keyed };
            list.push((receipt.handle % KEYED_BIT, outcome));
        }
        tokio::try_join!(
            self.unkeyed.settle(&unkeyed, is_counted),
            self.keyed.settle(&keyed, is_counted)
        )?;
        if !keyed.is_empty() {
            self.signals.messages.notify_one();
        }
        Ok(held)
    }

    /// Answers requests, and gives up the messages that this consumer does not claim.
    pub(super) async fn tend(&mut self) -> Result<(), Error> {
        self.receive().await?;
        self.takeovers.announce().await?;
        self.answer().await?;
        let is_idle = clock::since(self.claimed_at) >= IDLE_MAX;
        if is_idle && self.unkeyed.is_stale() || self.unkeyed.endangers_message() {
            self.unkeyed.give_back(&mut self.takeovers).await?;
        }
        if !is_idle {
            return Ok(());
        }
        // During an alarm, the next consumer could not learn which messages are free.
        if self.keyed.is_idle()
            && !self.publisher.is_blocked().await
            && self.group.depth(&self.requests.channel, MEMBERS).await?.1 > 1
        {
            // Subscribing again puts this consumer last, so another consumer becomes active.
            self.keyed.close().await?;
            let Self { link, publisher, group, settings, signals, .. } = self;
            self.keyed = Keyed::start((link, publisher), group, settings, signals).await?;
            self.claimed_at = clock::now();
        }
        Ok(())
    }

    /// Answers the requests that have arrived. Fails if another consumer announces that it has
    /// taken over a message that this consumer holds.
    async fn answer(&mut self) -> Result<(), Error> {
        while let Some(request) = self.requests.next_notice()? {
            let held =
                self.unkeyed.subscriber.identities().chain(self.keyed.subscriber.identities());
            if takeover::is_taken(&request.data, held) {
                return Err(Error::new(ErrorKind::Unknown, "RabbitMQ has taken the messages back"));
            }
            let Some(sender) = request.properties.reply_to().clone() else { continue };
            let mut counts = Counts::default();
            if request.data == PURGE.as_bytes() {
                counts.purged = self.unkeyed.purge().await? + self.keyed.purge().await?;
            }
            self.unkeyed.count(&mut counts);
            self.keyed.count(&mut counts);
            let Counts { ready, leased, delayed, purged, .. } = counts;
            let reply = format!("{ready} {leased} {delayed} {purged}");
            let options = Default::default();
            let properties = BasicProperties::default();
            let channel = &self.requests.channel;
            let sent =
                channel.basic_publish("".into(), sender, options, reply.as_bytes(), properties);
            sent.await.map_err(failed)?.await.map_err(failed)?;
        }
        Ok(())
    }

    pub(super) async fn close(&mut self) -> Result<(), Error> {
        self.unkeyed.give_back(&mut self.takeovers).await?;
        self.link.connection.close(200, "".into()).await.map_err(failed)
    }
}

/// Collects the messages of one claim.
pub(super) struct Budget {
    prefix: u64,
    limit: usize,
    bytes: usize,
    claimed: Vec<Claimed>,
}

impl Budget {
    pub(super) fn admits(&self, message: &Message) -> bool {
        let fits = self.claimed.is_empty() || self.bytes + message.size() <= BATCH_BYTES_MAX;
        fits && self.claimed.len() < self.limit
    }

    pub(super) const fn handle(&self, tag: u64, is_keyed: bool) -> u64 {
        self.prefix | tag | if is_keyed { KEYED_BIT } else { 0 }
    }

    pub(super) fn push(&mut self, claimed: Claimed) {
        self.bytes += claimed.message.size();
        self.claimed.push(claimed);
    }
}
