//! A consumer's messages with a key.
//!
//! The broker sends the oldest messages to one active consumer. They stay unacknowledged, and thus
//! in their place, until they are done or dead. The broker's own count would charge a crash to all
//! of them, so the consumer stores the attempts in the state queue for its successor.
//!
//! The broker does not wait until a consumer on a lost node has stopped. So the successor delays
//! the leased messages by that consumer's lease duration. It delays all redelivered messages if the
//! state record is missing, or may be stale because of a memory or disk alarm.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::Error;
use althing_engine_api::queue::{
    Claimed, ConsumerSettings, Counts, LEASE_EXPIRED_REASON, Outcome, Receipt,
};
use althing_engine_api::support::consuming::log_burial;

use super::link::Link;
use super::publisher::{Moves, Publisher};
use super::record::StateRecord;
use super::session::{Budget, Signals};
use super::subscriber::Subscriber;
use super::takeover::Takeovers;
use super::topology::{Group, KEYED};
use crate::broker::{Entry, Envelope, Window, after, now_ms};

/// The number of messages that the active consumer has. It must be the same in all consumers:
/// messages that return from a smaller window would line up behind later ones.
pub(super) const WINDOW: u16 = 500;

#[derive(Debug)]
pub(super) struct Keyed {
    pub(super) subscriber: Subscriber,
    group: Group,
    attempts_max: u32,
    lease: Duration,
    /// An entry's number is the message's delivery tag.
    window: Window,
    envelopes: HashMap<u64, Envelope>,
    /// The previous consumer's entries whose messages have not arrived yet, by serial. `None` until
    /// the state record is read.
    inherited: Option<HashMap<u64, Entry>>,
    /// Until when a former consumer may work on any returned message, by [`now_ms`].
    unsure_until: u64,
    record: StateRecord,
    publisher: Arc<Publisher>,
    /// The dead messages whose copies are not stored yet. They still hold their keys.
    burials: Moves,
}

impl Keyed {
    pub(super) async fn start(
        (link, publisher): (&Link, &Arc<Publisher>),
        group: &Group,
        settings: &ConsumerSettings,
        signals: &Signals,
    ) -> Result<Self, Error> {
        let mut subscriber = Subscriber::open(link, &signals.messages).await?;
        subscriber.consume(group.part(KEYED), WINDOW).await?;
        Ok(Self {
            subscriber,
            group: group.clone(),
            attempts_max: settings.attempts_max,
            lease: settings.lease,
            window: Window::default(),
            envelopes: HashMap::new(),
            inherited: None,
            unsure_until: 0,
            record: StateRecord::open(link, group.clone(), publisher.clone()).await?,
            publisher: publisher.clone(),
            burials: Moves::default(),
        })
    }

    /// Requeues the messages, and lets the next consumer become active.
    pub(super) async fn close(&self) -> Result<(), Error> {
        self.record.close().await?;
        self.subscriber.close().await
    }

    /// Adds the arrived messages to the window. Returns the number of messages on offer.
    pub(super) async fn collect(&mut self, takeovers: &mut Takeovers) -> Result<usize, Error> {
        while let Some((tag, envelope, identity)) = self.subscriber.next()? {
            let redeliveries = identity.redeliveries;
            takeovers.note(identity);
            if self.inherited.is_none() {
                self.inherit(redeliveries > 0).await?;
            }
            if redeliveries == 0 {
                // Returned messages come first, so the remaining entries are obsolete.
                (self.inherited, self.unsure_until) = (Some(HashMap::new()), 0);
            }
            let mut entry = Entry::new(tag, &envelope);
            // Each active consumer has a range of tokens above that of its predecessors.
            entry.token += u64::from(redeliveries) << 24;
            if let Some(stored) = self.inherited.as_mut().and_then(|it| it.remove(&envelope.serial))
            {
                (entry.attempts, entry.is_leased) = (stored.attempts, stored.is_leased);
                entry.until = stored.until;
            }
            entry.until = entry.until.max(self.unsure_until);
            self.window.0.push(entry);
            self.envelopes.insert(tag, envelope);
        }
        self.record.flush().await?;
        let offered = self.window.offered(now_ms());
        let entries = offered.iter().map(|index| self.window.0[*index]);
        let dead = Outcome::Dead { reason: LEASE_EXPIRED_REASON.to_owned(), result: None };
        let exhausted = entries.filter(|entry| entry.is_exhausted(self.attempts_max));
        let bury = |entry: Entry| {
            let id = self.envelopes.get(&entry.number).and_then(|it| it.message.id.as_deref());
            log_burial(&self.group.0, id, entry.attempts);
            (entry.number, &dead)
        };
        let exhausted: Vec<_> = exhausted.map(bury).collect();
        self.settle(&exhausted, true).await?;
        Ok(offered.len() - exhausted.len())
    }

    pub(super) async fn claim(&mut self, budget: &mut Budget) -> Result<(), Error> {
        let mut is_changed = false;
        for index in self.window.offered(now_ms()) {
            let entry = &mut self.window.0[index];
            let message = &self.envelopes[&entry.number].message;
            if entry.is_exhausted(self.attempts_max) || !budget.admits(message) {
                continue;
            }
            // The lease ends with the connection.
            let token = entry.lease(u64::MAX);
            let receipt = Receipt { handle: budget.handle(entry.number, true), token };
            budget.push(Claimed { message: message.clone(), attempt: entry.attempts, receipt });
            is_changed = true;
        }
        if is_changed { self.save().await.map(drop) } else { Ok(()) }
    }

    pub(super) async fn settle(
        &mut self,
        outcomes: &[(u64, &Outcome)],
        is_counted: bool,
    ) -> Result<(), Error> {
        let mut finished = Vec::new();
        let mut is_changed = false;
        for (tag, outcome) in outcomes {
            let Some(entry) = self.window.0.iter_mut().find(|it| it.number == *tag) else {
                continue;
            };
            match outcome {
                Outcome::Retry { delay } => entry.put_back(after(*delay), is_counted),
                Outcome::Release => entry.put_back(0, false),
                Outcome::Done { .. } => finished.push(*tag),
                Outcome::Dead { reason, .. } => {
                    let Entry { attempts, token, .. } = *entry;
                    let envelope = self.envelopes[tag].clone().into_dead(reason);
                    self.burials.waiting.push((*tag, Envelope { attempts, token, ..envelope }));
                    entry.until = u64::MAX;
                }
            }
            is_changed |= !entry.is_leased;
        }
        finished.extend(self.burials.flush(&self.publisher).await?);
        self.remove(finished).await?;
        if is_changed { self.save().await.map(drop) } else { Ok(()) }
    }

    pub(super) fn holds(&self, tag: u64, receipt: Receipt) -> bool {
        self.window.0.iter().any(|entry| entry.number == tag && entry.is_held_by(receipt))
    }

    /// Returns whether messages are on offer while this consumer works on none.
    pub(super) fn is_idle(&self) -> bool {
        let is_working = self.window.0.iter().any(|entry| entry.until == u64::MAX);
        !is_working && !self.window.offered(now_ms()).is_empty()
    }

    /// Deletes the messages that are not leased, and returns their number.
    pub(super) async fn purge(&mut self) -> Result<u64, Error> {
        let free = self.window.0.iter().filter(|entry| entry.until != u64::MAX);
        let tags: Vec<u64> = free.map(|entry| entry.number).collect();
        let count = tags.len() as u64;
        self.remove(tags).await.map(|()| count)
    }

    pub(super) fn count(&self, counts: &mut Counts) {
        self.window.count(now_ms(), counts);
    }

    async fn remove(&mut self, tags: Vec<u64>) -> Result<(), Error> {
        if !tags.is_empty() {
            tags.iter().for_each(|tag| drop(self.envelopes.remove(tag)));
            self.window.0.retain(|entry| self.envelopes.contains_key(&entry.number));
        }
        self.subscriber.acknowledge(tags).await
    }

    /// Reads the state that the former active consumer stored, and stores it again.
    async fn inherit(&mut self, is_returned: bool) -> Result<(), Error> {
        let stored = self.record.take().await?;
        let (Window(entries), fields) =
            stored.as_deref().map(Window::decode).transpose()?.unwrap_or_default();
        let lease = fields.first().map_or(self.lease, |ms| Duration::from_millis(*ms));
        let end = |until| if until == u64::MAX { after(lease) } else { until };
        let entries =
            entries.into_iter().map(|it| (it.number, Entry { until: end(it.until), ..it }));
        self.inherited = Some(entries.collect());
        self.unsure_until = fields.get(1).copied().unwrap_or(0);
        if stored.is_none() && is_returned {
            self.unsure_until = after(lease);
        }
        if !self.save().await? {
            self.unsure_until = after(lease);
        }
        Ok(())
    }

    /// Stores the state record. Returns `false` if a memory or disk alarm blocks the write.
    async fn save(&mut self) -> Result<bool, Error> {
        let tried = self.window.0.iter().filter(|entry| entry.attempts > 0);
        let tried = tried.map(|it| Entry { number: self.envelopes[&it.number].serial, ..*it });
        let inherited = self.inherited.iter().flat_map(HashMap::values).copied();
        let fields = [self.lease.as_millis() as u64, self.unsure_until];
        let state = Window(tried.chain(inherited).collect()).encode(&fields);
        self.record.save(state).await
    }
}
