//! A consumer's messages with a key.
//!
//! The broker sends the oldest messages to one active consumer. They stay unacknowledged, and thus
//! in their place, until they are done or dead. The broker's own count would charge a crash to all
//! of them, so the consumer stores the attempts in the state queue for its successor.
//!
//! The broker does not wait until a consumer on a lost node has stopped. So the successor lets the
//! messages that were leased wait for one lease of that consumer.

use std::collections::HashMap;
use std::time::Duration;

use althing_engine_api::Error;
use althing_engine_api::queue::{
    Claimed, ConsumerSettings, Counts, LEASE_EXPIRED_REASON, Outcome, Receipt,
};
use lapin::BasicProperties;

use super::intake::Intake;
use super::link::failed;
use super::session::Budget;
use super::takeover::Takeovers;
use super::topology::{Group, KEYED, STATE};
use crate::broker::{Entry, Envelope, Window, after, now_ms};
use crate::consuming::log_burial;

/// The number of messages that the active consumer has. It must be the same in all consumers:
/// messages that return from a smaller window would line up behind later ones.
const WINDOW: u16 = 500;

#[derive(Debug)]
pub(super) struct Keyed {
    pub(super) intake: Intake,
    group: Group,
    attempts_max: u32,
    lease: Duration,
    /// An entry's number is the message's delivery tag.
    window: Window,
    envelopes: HashMap<u64, Envelope>,
    /// The stored entries whose messages have not arrived yet, by serial. `None` until it is read.
    inherited: Option<HashMap<u64, Entry>>,
}

impl Keyed {
    pub(super) async fn start(
        mut intake: Intake,
        group: Group,
        settings: &ConsumerSettings,
    ) -> Result<Self, Error> {
        intake.consume(group.part(KEYED), WINDOW).await?;
        let (window, envelopes) = Default::default();
        let ConsumerSettings { attempts_max, lease, .. } = *settings;
        Ok(Self { intake, group, attempts_max, lease, window, envelopes, inherited: None })
    }

    /// Adds the arrived messages to the window. Returns the number of messages on offer.
    pub(super) async fn collect(&mut self, takeovers: &mut Takeovers) -> Result<usize, Error> {
        while let Some((tag, envelope, identity)) = self.intake.next()? {
            let redeliveries = identity.redeliveries;
            takeovers.note(identity);
            if redeliveries == 0 {
                // Returned messages come first, so the remaining entries are obsolete.
                self.inherited = Some(HashMap::new());
            } else if self.inherited.is_none() {
                self.inherit().await?;
            }
            let mut entry = Entry::new(tag, &envelope);
            // Each active consumer has a range of tokens above that of its predecessors.
            entry.token += u64::from(redeliveries) << 24;
            if let Some(stored) = self.inherited.as_mut().and_then(|it| it.remove(&envelope.serial))
            {
                (entry.attempts, entry.is_leased) = (stored.attempts, stored.is_leased);
                entry.until = stored.until;
            }
            self.window.0.push(entry);
            self.envelopes.insert(tag, envelope);
        }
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
        self.settle(&exhausted).await?;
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
        if is_changed { self.save().await } else { Ok(()) }
    }

    pub(super) async fn settle(&mut self, outcomes: &[(u64, &Outcome)]) -> Result<(), Error> {
        let (mut finished, mut dead, mut is_changed) = (Vec::new(), Vec::new(), false);
        for (tag, outcome) in outcomes {
            let Some(entry) = self.window.0.iter_mut().find(|it| it.number == *tag) else {
                continue;
            };
            match outcome {
                Outcome::Retry { delay } => entry.put_back(after(*delay), true),
                Outcome::Release => entry.put_back(0, false),
                Outcome::Done { .. } => finished.push(*tag),
                Outcome::Dead { reason, .. } => {
                    let Entry { attempts, token, .. } = *entry;
                    let envelope = self.envelopes[tag].clone().into_dead(reason);
                    dead.push(Envelope { attempts, token, ..envelope });
                    finished.push(*tag);
                }
            }
            is_changed |= !entry.is_leased;
        }
        self.group.store(&self.intake.channel, &dead).await?;
        self.remove(finished).await?;
        if is_changed { self.save().await } else { Ok(()) }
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
        self.intake.acknowledge(tags).await
    }

    /// Reads the state that the former active consumer stored, and stores it again.
    async fn inherit(&mut self) -> Result<(), Error> {
        let channel = self.intake.channel.clone();
        let stored = channel.basic_get(self.group.part(STATE), Default::default()).await;
        self.inherited = Some(HashMap::new());
        let Some(stored) = stored.map_err(failed)? else { return Ok(()) };
        let (Window(entries), fields) = Window::decode(&stored.data)?;
        let lease = fields.first().map_or(self.lease, |ms| Duration::from_millis(*ms));
        let end = |until| if until == u64::MAX { after(lease) } else { until };
        let entries =
            entries.into_iter().map(|it| (it.number, Entry { until: end(it.until), ..it }));
        self.inherited = Some(entries.collect());
        self.save().await?;
        channel.basic_ack(stored.delivery_tag, Default::default()).await.map_err(failed)
    }

    async fn save(&self) -> Result<(), Error> {
        let tried = self.window.0.iter().filter(|entry| entry.attempts > 0);
        let tried = tried.map(|it| Entry { number: self.envelopes[&it.number].serial, ..*it });
        let inherited = self.inherited.iter().flat_map(HashMap::values).copied();
        let state =
            Window(tried.chain(inherited).collect()).encode(&[self.lease.as_millis() as u64]);
        let message = (STATE, &state[..], BasicProperties::default().with_delivery_mode(2));
        self.group.publish(&self.intake.channel, [message]).await
    }
}
