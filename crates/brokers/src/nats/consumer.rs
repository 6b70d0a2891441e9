//! A consumer of one group.
//!
//! JetStream accepts an acknowledgement from any client at any time. So a stored copy is handed
//! out at most once: a redelivery, like a retry, moves the message into a new copy. A late
//! acknowledgement then hits only the obsolete copy. The new copy has the old one's origin as its
//! ID, so the server stores one successor even if two clients move the message.
//!
//! Each copy costs the server a write. So a consumer sets messages with a long delay aside, and
//! copies them when it has nothing else to do.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use althing_engine_api::queue::{
    BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ClaimOptions, Claimed, ConsumerSettings,
    LEASE_EXPIRED_REASON, Outcome, Receipt, Subscription,
};
use althing_engine_api::support::consuming::log_burial;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, clock};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::keyed::KeyedLog;
use super::link::Link;
use super::pull::{Pulled, pull};
use super::response::is_full;
use super::streams::{self, AGAIN, DEAD, Group, WAIT};
use super::{limits, reserve};
use crate::broker::ledger::Ledger;
use crate::broker::{Entry, Envelope, after, now_ms};

/// The interval at which an idle consumer looks for keyed, delayed and retried messages.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a consumer checks the acknowledgement timeout, which others may change.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number and size of the delayed messages that a consumer sets aside.
const ASIDE_MAX: (usize, usize) = (50_000, 4 * BATCH_BYTES_MAX);
/// How many set-aside messages an idle consumer copies before it looks for ready messages again.
const ASIDE_STEP: usize = 250;
/// The first handle of messages without a key. Those with a key have their sequence number.
const UNKEYED: u64 = 1 << 63;

#[derive(Debug)]
pub(super) struct Consumer {
    keyed: Ledger<KeyedLog>,
    settings: ConsumerSettings,
    handles: AtomicU64,
    /// Notified of an outcome that can make another message ready.
    settled: Notify,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Each message without a key, and the time until which it certainly is not redelivered.
    held: HashMap<u64, (Pulled, Duration)>,
    /// When the acknowledgement timeout was checked, and whether it exceeds the lease.
    checked: Option<(Duration, bool)>,
    /// When a claim of keyed or retried messages last found some, and when it last found none.
    found_at: Option<Duration>,
    missed_at: Option<Duration>,
    /// Alternates under load, so that keyed messages do not starve the others.
    skips_keyed: bool,
    /// How many messages of the last pull from the main consumer were not due.
    postponed: usize,
    /// The delayed messages that have no copy yet, each with the end of its lease.
    aside: VecDeque<(Pulled, Duration)>,
    aside_bytes: usize,
    /// Whether the storage had no room for the last copies.
    is_full: bool,
}

impl State {
    /// Removes the messages that cannot stay aside until `time`, and at least `least`.
    fn take_aside(&mut self, time: Duration, least: usize) -> Vec<Pulled> {
        let mut taken = Vec::new();
        while let Some((_, deadline)) = self.aside.front()
            && (taken.len() < least
                || *deadline < time
                || self.aside.len() > ASIDE_MAX.0
                || self.aside_bytes > ASIDE_MAX.1)
            && taken.len() < BATCH_MESSAGES_MAX
            && let Some((pulled, deadline)) = self.aside.pop_front()
        {
            self.aside_bytes -= pulled.envelope.message.size();
            // Skips a message whose lease has expired. The server redelivers it, and another
            // consumer may have copied it already.
            taken.extend((clock::now() < deadline).then_some(pulled));
        }
        taken
    }
}

impl Consumer {
    pub(super) fn new(keyed: Ledger<KeyedLog>, settings: ConsumerSettings) -> Self {
        Self {
            keyed,
            settings,
            handles: AtomicU64::new(UNKEYED),
            settled: Default::default(),
            state: Default::default(),
        }
    }

    fn group(&self) -> &Group {
        &self.keyed.log.group
    }

    /// Returns whether each lease needs its own timer, because the shared `ack_wait` is longer.
    async fn check_timeout(&self, link: &Link) -> Result<bool, Error> {
        let checked = self.state.lock().checked;
        if let Some((_, is_longer)) = checked.filter(|it| clock::since(it.0) < CHECK_INTERVAL) {
            return Ok(is_longer);
        }
        let lease = self.settings.lease;
        let mut is_longer = false;
        for consumer in [self.group().main_consumer(), self.group().own_consumer(AGAIN)] {
            is_longer |= streams::raise_timeout(link, &consumer, lease).await? > lease;
        }
        self.state.lock().checked = Some((clock::now(), is_longer));
        Ok(is_longer)
    }

    /// Makes the waiting copies ready that are due, and sets a timer for the others.
    async fn wake(&self, link: &Link) -> Result<(), Error> {
        let pulled = pull(link, &self.group().own_consumer(WAIT), 1000, Duration::ZERO).await?;
        let now = now_ms();
        let (due, early): (Vec<_>, Vec<_>) =
            pulled.into_iter().partition(|it| it.envelope.due <= now);
        let timer = |it: Pulled| (it.reply, timer(Duration::from_millis(it.envelope.due - now)));
        self.finish(link, due, early.into_iter().map(timer).collect()).await.map(drop)
    }

    /// Leases the copies that `consumer` delivers for the first time, and moves the others.
    async fn pull(
        &self,
        link: &Link,
        consumer: String,
        limit: usize,
        wait: Duration,
    ) -> Result<Vec<Claimed>, Error> {
        let needs_timers = self.check_timeout(link).await?;
        let lease = self.settings.lease;
        let deadline = clock::now() + lease;
        // Messages that are not due never reach the caller, so its limit does not grow with them. A
        // larger pull gets past them faster.
        let is_main = consumer == self.group().main_consumer();
        let extended = if is_main { 2 * self.state.lock().postponed } else { 0 };
        let pulled =
            pull(link, &consumer, limit.max(extended.min(BATCH_MESSAGES_MAX)), wait).await?;
        let mut claimed = Vec::new();
        let mut moves = Vec::new();
        let mut timers = Vec::new();
        let now = now_ms();
        if is_main {
            self.state.lock().postponed = pulled.iter().filter(|it| it.envelope.due > now).count();
        }
        let is_idle = pulled.is_empty();
        for mut pulled in pulled {
            if is_main && pulled.envelope.due > 0 {
                // A delayed message runs only as a copy. The original can be redelivered after it
                // was set aside, which must not count as an attempt.
                pulled.envelope.token += u64::from(pulled.is_redelivered);
                if needs_timers || pulled.envelope.due < after(2 * lease) {
                    moves.push(pulled);
                } else {
                    let mut state = self.state.lock();
                    state.aside_bytes += pulled.envelope.message.size();
                    state.aside.push_back((pulled, deadline));
                }
                continue;
            }
            if claimed.len() == limit && !pulled.is_redelivered {
                moves.push(pulled);
                continue;
            }
            let mut entry = Entry::new(0, &pulled.envelope);
            let is_due = pulled.envelope.due <= now;
            let token = entry.lease(0);
            if is_due {
                (pulled.envelope.attempts, pulled.envelope.token) = (entry.attempts, entry.token);
            }
            if is_due && !pulled.is_redelivered {
                let receipt =
                    Receipt { handle: self.handles.fetch_add(1, Ordering::Relaxed), token };
                let message = pulled.envelope.message.clone();
                claimed.push(Claimed { message, attempt: entry.attempts, receipt });
                timers.extend(needs_timers.then(|| (pulled.reply.clone(), timer(lease))));
                self.state.lock().held.insert(receipt.handle, (pulled, deadline));
                continue;
            }
            if is_due && entry.is_exhausted(self.settings.attempts_max) {
                log_burial(&self.keyed.name, pulled.envelope.message.id.as_deref(), entry.attempts);
                pulled.envelope = pulled.envelope.into_dead(LEASE_EXPIRED_REASON);
            }
            moves.push(pulled);
        }
        if is_main {
            let least = if is_idle { ASIDE_STEP } else { 0 };
            moves.extend(self.state.lock().take_aside(deadline - lease / 2, least));
        }
        self.finish(link, moves, timers).await.map(|_| claimed)
    }

    /// Replaces each of `moves` by a copy with its envelope, and sends the other `acks`. Returns
    /// for each move whether its copy is new. If the storage is too full for a copy, the message is
    /// redelivered after its lease, so that other messages can finish and free space.
    async fn finish(
        &self,
        link: &Link,
        moves: Vec<Pulled>,
        mut acks: Vec<(String, String)>,
    ) -> Result<Vec<bool>, Error> {
        if !moves.is_empty() {
            limits::check(link, self.group().own_stream(), None).await?;
        }
        let now = now_ms();
        let mut copies = Vec::new();
        let mut replies = Vec::new();
        for Pulled { reply, origin, envelope, .. } in moves {
            let part = match envelope.reason {
                Some(_) => DEAD,
                None if envelope.due > now => WAIT,
                None => AGAIN,
            };
            replies.push(reply);
            copies.push((self.group().own_subject(part), origin, envelope));
        }
        let mut are_first = Vec::new();
        let mut full = None;
        for (reply, answer) in replies.into_iter().zip(reserve::store_copies(link, &copies).await) {
            are_first.push(matches!(answer, Ok(true)));
            match answer {
                Ok(_) => acks.push((reply, String::new())),
                Err(error) if is_full(&error) => full = Some(error),
                Err(error) => return Err(error),
            }
        }
        if !are_first.is_empty() {
            let mut state = self.state.lock();
            if let Some(error) = full.as_ref().filter(|_| !state.is_full) {
                tracing::warn!(group = %self.keyed.name, %error, "cannot store a copy; retrying");
            }
            (state.missed_at, state.is_full) = (None, full.is_some());
            self.settled.notify_one();
        }
        link.acknowledge(acks).await.map(|()| are_first)
    }

    /// Claims retried or keyed messages.
    async fn claim_others(&self, link: &Link, limit: usize) -> Result<Vec<Claimed>, Error> {
        let again = self.group().own_consumer(AGAIN);
        link.limit(self.wake(link)).await?;
        let mut claimed = link.limit(self.pull(link, again, limit, Duration::ZERO)).await?;
        if claimed.is_empty() {
            claimed = match self.keyed.claim(limit, &self.settings).await {
                // Messages without a key need no state record, and finishing them frees space.
                Err(error) if is_full(&error) => {
                    let main = self.group().main_consumer();
                    let claimed = link.limit(self.pull(link, main, limit, Duration::ZERO)).await?;
                    if claimed.is_empty() { Err(error) } else { Ok(claimed) }
                }
                claimed => claimed,
            }?;
        }
        let mut state = self.state.lock();
        match claimed.is_empty() {
            true => state.missed_at = Some(clock::now()),
            false => (state.found_at, state.skips_keyed) = (Some(clock::now()), true),
        }
        Ok(claimed)
    }

    /// Returns the copy of a receipt if its lease is certainly valid.
    fn held(&self, receipt: Receipt) -> Option<Pulled> {
        let state = self.state.lock();
        let (pulled, deadline) = state.held.get(&receipt.handle)?;
        (clock::now() < *deadline).then(|| pulled.clone())
    }

    async fn settle_unkeyed(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let mut held = Vec::new();
        let mut moves = Vec::new();
        let mut acks = Vec::new();
        for (receipt, outcome) in outcomes {
            let pulled = self.held(*receipt);
            held.push(pulled.is_some());
            let Some(pulled) = pulled else { continue };
            let envelope = pulled.envelope;
            let envelope = match outcome {
                Outcome::Done { .. } => {
                    acks.push((pulled.reply, String::new()));
                    continue;
                }
                Outcome::Retry { delay } => Envelope {
                    due: after(*delay),
                    attempts: envelope.attempts - u32::from(!is_counted),
                    ..envelope
                },
                Outcome::Release => Envelope { attempts: envelope.attempts - 1, ..envelope },
                Outcome::Dead { reason, .. } => envelope.into_dead(reason),
            };
            moves.push(Pulled { envelope, ..pulled });
        }
        let mut are_first = Vec::new().into_iter();
        if held.contains(&true) {
            let link = self.keyed.log.connector.link().await?;
            are_first = link.limit(self.finish(&link, moves, acks)).await?.into_iter();
        }
        let mut state = self.state.lock();
        let now = clock::now();
        for ((receipt, outcome), is_held) in outcomes.iter().zip(&mut held) {
            let deadline = state.held.remove(&receipt.handle).map(|(_, deadline)| deadline);
            *is_held = *is_held
                && match outcome {
                    // After the deadline, the acknowledgement may have hit an obsolete copy.
                    Outcome::Done { .. } => deadline.is_some_and(|deadline| now < deadline),
                    _ => are_first.next() == Some(true),
                };
        }
        Ok(held)
    }
}

#[async_trait]
#[prove_send_once]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        self.claim_with(limit, wait, ClaimOptions::new(&self.settings)).await
    }

    async fn claim_with(
        &self,
        limit: usize,
        wait: Duration,
        options: ClaimOptions,
    ) -> Result<Vec<Claimed>, Error> {
        let link = self.keyed.log.connector.link().await?;
        let poll = options.poll.unwrap_or(POLL_INTERVAL);
        let is_recent = |time: Option<Duration>, age| time.is_some_and(|it| clock::since(it) < age);
        let (skips_keyed, has_missed, expects_others) = {
            let mut state = self.state.lock();
            let now = clock::now();
            state.held.retain(|_, (_, deadline)| now < *deadline);
            let expects_others = is_recent(state.found_at, 10 * POLL_INTERVAL);
            (
                std::mem::take(&mut state.skips_keyed),
                is_recent(state.missed_at, poll / 2),
                expects_others,
            )
        };
        let has_work = !self.state.lock().aside.is_empty();
        let wait = if has_work { Duration::ZERO } else { wait.min(poll) };
        let main = || self.group().main_consumer();
        if skips_keyed || has_missed && expects_others {
            let claimed = link.limit(self.pull(&link, main(), limit, Duration::ZERO)).await?;
            if !claimed.is_empty() {
                return Ok(claimed);
            }
        }
        if !has_missed || expects_others {
            let claimed = self.claim_others(&link, limit).await?;
            if !claimed.is_empty() {
                return Ok(claimed);
            }
        }
        // Waits locally if keyed or retried messages are likely. A wait on the server cannot end
        // early when an outcome frees the next message of a key.
        let start = clock::now();
        let on_server = if expects_others { Duration::ZERO } else { wait };
        let claimed = link.limit(self.pull(&link, main(), limit, on_server)).await?;
        if claimed.is_empty() {
            let _ =
                timeout(wait.saturating_sub(clock::since(start)), self.settled.notified()).await;
        }
        Ok(claimed)
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let (keyed, unkeyed): (Vec<Receipt>, Vec<_>) =
            receipts.iter().partition(|it| it.handle < UNKEYED);
        let lease = self.settings.lease;
        let start = clock::now();
        let replies = unkeyed.iter().filter_map(|receipt| self.held(*receipt));
        let timers = replies.map(|pulled| (pulled.reply, timer(lease))).collect();
        let link = self.keyed.log.connector.link().await?;
        link.limit(link.acknowledge(timers)).await?;
        // Checks for a majority, because a partitioned leader still confirms renewals while its
        // successor redelivers the messages.
        if !unkeyed.is_empty() {
            link.limit(link.reach_majority(self.group().renewal_subject())).await?;
        }
        // The server confirms a late renewal too, so only one within the lease counts.
        let renew = |receipt: &Receipt| {
            let mut state = self.state.lock();
            let held = state.held.get_mut(&receipt.handle).filter(|it| clock::now() < it.1);
            held.map(|(_, deadline)| *deadline = start + lease).is_some()
        };
        let unkeyed = unkeyed.iter().map(renew).collect();
        let keyed =
            if keyed.is_empty() { Vec::new() } else { self.keyed.renew(&keyed, lease).await? };
        Ok(merge(receipts.iter(), keyed, unkeyed))
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let (keyed, unkeyed): (Vec<_>, Vec<_>) =
            outcomes.iter().cloned().partition(|(receipt, _)| receipt.handle < UNKEYED);
        let mut held = Vec::new();
        if !keyed.is_empty() {
            held = self.keyed.settle(&keyed, is_counted).await?;
            self.settled.notify_one();
        }
        let unkeyed = self.settle_unkeyed(&unkeyed, is_counted).await?;
        Ok(merge(outcomes.iter().map(|(receipt, _)| receipt), held, unkeyed))
    }

    async fn close(&self) {
        let aside = {
            let mut state = self.state.lock();
            state.aside_bytes = 0;
            std::mem::take(&mut state.aside)
        };
        let returns: Vec<_> = aside.into_iter().map(|(it, _)| (it.reply, "-NAK".into())).collect();
        // After an error, they return at the end of their lease.
        if !returns.is_empty()
            && let Ok(link) = self.keyed.log.connector.link().await
        {
            let _ = link.limit(link.acknowledge(returns)).await;
        }
    }
}

/// Returns the acknowledgement that has the copy redelivered after `delay`.
fn timer(delay: Duration) -> String {
    format!("-NAK {{\"delay\":{}}}", delay.as_nanos())
}

/// Puts the answers for both kinds of messages into the order of the `receipts`.
fn merge<'a>(
    receipts: impl Iterator<Item = &'a Receipt>,
    keyed: Vec<bool>,
    unkeyed: Vec<bool>,
) -> Vec<bool> {
    let mut answers = [keyed.into_iter(), unkeyed.into_iter()];
    receipts.map(|it| answers[usize::from(it.handle >= UNKEYED)].next() == Some(true)).collect()
}
