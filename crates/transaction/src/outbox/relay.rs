//! The relay, which moves messages from an outbox to their queues.
//!
//! A relay reads the oldest rows, sends them in order, and deletes them once the destination has
//! stored them. When it sends a row, every earlier row of that key is either deleted, and so
//! stored, or ahead in the same batch. The first copies of a key's messages therefore arrive in
//! order even if several relays send the same rows. Sharing the keys only avoids duplicates, so it
//! needs no fencing.
//!
//! During a backlog, a relay reads the next batch while it sends one, and uses it only if all of
//! that one was stored.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use althing_client::observe::FailingRequestGuard;
use althing_client::{Acquire, Client, Group, Guard, logging};
use althing_engine_api::backoff::Backoff;
use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::BATCH_MESSAGES_MAX;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_engines_sql::outbox::{Notifications, Pending, Selection, Share, Table};
use althing_macros::compile_once;
use althing_work::queue::telemetry::Series;
use althing_work::queue::{Message, Queue, QueueGuarantees, check_message};
use tokio::time::{sleep, timeout};

use super::mark::IdleReadThrottle;
use super::obstacles::BlockedQueues;

/// The first pause while the outbox is empty.
const FIRST_POLL_PAUSE: Duration = Duration::from_millis(2);
/// The default of the longest such pause, without and with a trigger that notifies.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// The first and the longest pause after an error.
const RETRY_PAUSE: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The interval at which a relay looks for other relays, while it works and while it is idle.
const REBALANCE_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(250), Duration::from_secs(2));
/// The most workers of one queue that relay its rows, and the longest interval at which each of the
/// others looks for a vacancy.
const WORKER_RELAYS_MAX: usize = 3;
const VACANCY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The rows of one turn of a queue that has failed, and the time after which the turn ends.
const SINGLE_SEND_LIMITS: (usize, Duration) = (100, Duration::from_millis(250));

/// Moves messages from an outbox to their queues. [`Outbox::relay`](super::Outbox::relay) creates
/// it. Any number of relays can serve one outbox, and they share its keys.
#[derive(Debug)]
pub struct Relay {
    table: Table,
    /// The outbox's database as an engine.
    source: Client,
    relays: Group,
    destination: Client,
    guarantees: QueueGuarantees,
    lease: Duration,
    poll: Option<Duration>,
    /// The one queue that it serves. The rows of others can be meant for another engine.
    only: Option<String>,
}

/// What a relay remembers from one batch to the next.
struct RelayState {
    /// The pause after the last error. It is zero after a success.
    retry_pause: Backoff,
    /// The queues of the last batch, whose gauges are not zero.
    queues: Vec<String>,
    obstacles: BlockedQueues,
    mark: IdleReadThrottle,
    failing: Option<FailingRequestGuard>,
}

type Batch = (Vec<i64>, Vec<Message>);

impl Relay {
    pub(super) const fn new(
        table: Table,
        source: Client,
        relays: Group,
        destination: Client,
        guarantees: QueueGuarantees,
    ) -> Self {
        Self {
            table,
            source,
            relays,
            destination,
            guarantees,
            lease: Acquire::LEASE,
            poll: None,
            only: None,
        }
    }

    pub(super) fn only_for_queue(self, queue: &str) -> Self {
        Self { only: Some(queue.to_owned()), ..self }
    }

    /// Sets how long the keys of a crashed relay wait for another. The default is 10 seconds.
    #[must_use]
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Sets the longest interval at which it reads an empty outbox. The default is 100 ms, or 2
    /// seconds while a [trigger](super::Outbox::create_trigger) wakes it.
    #[must_use]
    pub const fn poll(mut self, interval: Duration) -> Self {
        self.poll = Some(interval);
        self
    }

    /// Relays until this call is cancelled, which is safe at any time. It logs errors, and retries
    /// without limit. A row that the destination cannot accept is set aside with the reason.
    #[compile_once]
    pub async fn run(&self) -> Infallible {
        let mut progress = RelayState {
            retry_pause: RETRY_PAUSE,
            queues: Vec::new(),
            obstacles: BlockedQueues::default(),
            mark: IdleReadThrottle::default(),
            failing: None,
        };

        let can_listen = self.source.guarantees().wakes == Wakes::Told;
        let notifications = can_listen.then(|| self.table.listen()).flatten();

        loop {
            // A relay that fails leaves the group, so that the others take over its keys.
            let Err(error) = self.join_and_relay(&mut progress, notifications.as_ref()).await
            else {
                continue;
            };
            logging::warn!(%error, hint = error.next_step(), "cannot relay messages; retrying");
            progress.failing = Some(FailingRequestGuard::new("cannot relay messages"));
            progress.retry_pause.pause().await;
        }
    }

    /// Leaves the group of relays, so that the others need not wait for the lease. Call it after
    /// cancelling [`Self::run`].
    #[compile_once]
    pub async fn close(self) {
        self.source.close().await;
    }

    /// Returns if the group has enough relays without this one.
    async fn join_and_relay(
        &self,
        progress: &mut RelayState,
        notifications: Option<&Notifications>,
    ) -> Result<(), Error> {
        self.wait_for_vacancy(progress).await?;
        let has_trigger = self.table.has_trigger().await?;
        let membership = self.relays.join("").lease(self.lease).await?;

        let mut share = self.own_share_of_rows(&membership).await?;
        if !self.has_room_for(share.index as usize) {
            return membership.release().await;
        }

        let mut shared_at = clock::now();
        let mut pause = FIRST_POLL_PAUSE;
        let mut report = String::new();
        let mut ahead = None;

        loop {
            let start = clock::now();
            let is_busy = self.relay_once(share, &mut ahead, progress).await?;
            // Another relay may reach the destination. The last one stays to say why none does.
            if let Some(error) = progress.obstacles.outage.take().filter(|_| share.count > 1) {
                return Err(error);
            }

            progress.retry_pause.reset();
            progress.failing = None;

            if clock::since(shared_at)
                > if is_busy { REBALANCE_INTERVALS.0 } else { REBALANCE_INTERVALS.1 }
            {
                let previous =
                    std::mem::replace(&mut share, self.own_share_of_rows(&membership).await?);
                ahead.take_if(|_| share != previous);
                shared_at = clock::now();
            }

            if progress.obstacles.encode() != report {
                report = progress.obstacles.encode();
                membership.set_payload(&report).await?;
            }

            if is_busy {
                progress.mark.force_next_read();
                pause = FIRST_POLL_PAUSE;
                continue;
            }

            let is_told = has_trigger && notifications.is_some_and(Notifications::are_arriving);
            let longest =
                self.poll.unwrap_or(if is_told { POLL_INTERVAL.1 } else { POLL_INTERVAL.0 });
            pause = if is_told { longest } else { pause.saturating_mul(2).min(longest) };
            // Each read passes over the rows of the queues that have failed, which can be many.
            let wait = pause.min(progress.obstacles.due_in()).max(clock::since(start));
            match notifications {
                Some(notifications) => {
                    if timeout(wait, notifications.next()).await.is_ok() {
                        progress.mark.force_next_read();
                    }
                }
                None => sleep(wait).await,
            }
        }
    }

    /// Waits outside of the group, because all its members get a share of the keys.
    async fn wait_for_vacancy(&self, progress: &mut RelayState) -> Result<(), Error> {
        while self.only.is_some() && !self.has_room_for(self.relays.members().await?.len()) {
            progress.failing = None;
            sleep(VACANCY_CHECK_INTERVAL.mul_f64(rand::random_range(0.75..1.0))).await;
        }
        Ok(())
    }

    const fn has_room_for(&self, index: usize) -> bool {
        self.only.is_none() || index < WORKER_RELAYS_MAX
    }

    /// Relays one batch, and gives each queue that has failed its turn. Returns whether a row went.
    async fn relay_once(
        &self,
        share: Share,
        ahead: &mut Option<Vec<Pending>>,
        progress: &mut RelayState,
    ) -> Result<bool, Error> {
        let RelayState { obstacles, queues, mark, .. } = progress;
        let skipped = obstacles.queues();
        let selection = match &self.only {
            None => Selection::Except(&skipped),
            Some(queue) => {
                Selection::Only(queue, if skipped.is_empty() { BATCH_MESSAGES_MAX } else { 0 })
            }
        };

        let rows = match ahead.take() {
            Some(rows) => rows,
            None if mark.may_skip_read(&self.table).await? => Vec::new(),
            None => {
                let start = clock::now();
                self.table
                    .oldest(share, selection)
                    .await
                    .inspect(|rows| mark.note_read(rows, start))?
            }
        };

        mark.note_rows(&rows);
        record_ages(&rows, queues, &skipped);

        let mut is_busy = !rows.is_empty();
        let is_backlog =
            rows.len() == BATCH_MESSAGES_MAX && skipped.is_empty() && self.only.is_none();
        let sending = is_backlog.then(|| rows.iter().map(|row| row.sequence).collect());
        // A read that fails here is repeated, and reported, with the next batch.
        let read_ahead =
            async { self.table.following(share, Selection::Except(&[]), sending?).await.ok()? };

        let (following, sent) = tokio::join!(read_ahead, self.send_batch(rows, obstacles));
        sent?;
        *ahead = following.filter(|rows| !rows.is_empty() && obstacles.queues().is_empty());

        for queue in obstacles.due_queues() {
            let rows =
                self.table.oldest(share, Selection::Only(&queue, SINGLE_SEND_LIMITS.0)).await?;
            record_age(&queue, rows.first().map_or(Duration::ZERO, |row| row.age));
            is_busy |= self.send_one_by_one(&queue, rows, obstacles).await?;
        }
        Ok(is_busy)
    }

    async fn send_batch(
        &self,
        rows: Vec<Pending>,
        obstacles: &mut BlockedQueues,
    ) -> Result<(), Error> {
        let mut relayed = Vec::new();
        for (queue, (mut sequences, messages)) in self.validate_and_group(rows).await? {
            if let Err(error) = Queue::new(&self.destination, &queue).send_all(messages).await {
                obstacles.record_failure(&queue, &error);
                sequences = error.stored().iter().map(|index| sequences[*index]).collect();
            }
            record_relayed(&queue, &sequences);
            relayed.append(&mut sequences);
        }

        self.table.delete(&relayed).await
    }

    async fn own_share_of_rows(&self, membership: &Guard) -> Result<Share, Error> {
        let members = self.relays.members().await?;
        let own = (0..).zip(&members).find(|(_, member)| member.token == membership.token());
        let (index, _) =
            own.ok_or_else(|| Error::new(ErrorKind::Lost, "the relay's lease has expired"))?;
        Ok(Share { index, count: members.len().try_into().unwrap_or(u32::MAX) })
    }

    /// Sets invalid rows aside, and returns the numbers and messages of the others by queue.
    async fn validate_and_group(
        &self,
        rows: Vec<Pending>,
    ) -> Result<BTreeMap<String, Batch>, Error> {
        let mut batches: BTreeMap<String, Batch> = BTreeMap::new();
        for Pending { sequence, content, .. } in rows {
            match content {
                Ok((queue, message)) => match check_message(&self.guarantees, &message) {
                    Ok(()) => {
                        let (sequences, messages) = batches.entry(queue).or_default();
                        sequences.push(sequence);
                        messages.push(message);
                    }
                    Err(error) => self.set_aside(&queue, sequence, &error).await?,
                },
                Err(error) => self.set_aside("", sequence, &error).await?,
            }
        }
        Ok(batches)
    }

    /// Sends rows one at a time for a short while, and sets aside those that are refused for good.
    /// Any other failure ends it. Returns whether a row went.
    async fn send_one_by_one(
        &self,
        queue: &str,
        rows: Vec<Pending>,
        obstacles: &mut BlockedQueues,
    ) -> Result<bool, Error> {
        let mut handled = rows.len();
        let start = clock::now();
        let (sequences, messages) =
            self.validate_and_group(rows).await?.remove(queue).unwrap_or_default();
        handled -= sequences.len();

        let mut stored = Vec::new();
        let mut failure = None;
        for (sequence, message) in sequences.into_iter().zip(messages) {
            match Queue::new(&self.destination, queue).send(message).await {
                Ok(_) => stored.push(sequence),
                Err(error) if is_permanent_failure(&error) => {
                    self.set_aside(queue, sequence, &error).await?
                }
                Err(error) => failure = Some(error),
            }
            handled += usize::from(failure.is_none());
            if failure.is_some() || clock::since(start) > SINGLE_SEND_LIMITS.1 {
                break;
            }
        }

        record_relayed(queue, &stored);
        self.table.delete(&stored).await?;

        if handled > 0 || failure.is_none() {
            obstacles.record_success(queue, handled);
        }
        failure.inspect(|error| obstacles.record_failure(queue, error));
        Ok(handled > 0)
    }

    async fn set_aside(&self, queue: &str, sequence: i64, error: &Error) -> Result<(), Error> {
        self.table.set_aside(sequence, error.message()).await?;
        logging::warn!(queue, seq = sequence, %error, "a row of the outbox is set aside");
        metric_series(queue).increment_counter("messaging.althing.outbox.refused", 1);
        Ok(())
    }
}

/// Returns whether sending the same message again cannot succeed.
const fn is_permanent_failure(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Input | ErrorKind::Unsupported)
}

const fn metric_series(queue: &str) -> Series<'_> {
    Series { queue, group: None, operation: None, error: None }
}

fn record_relayed(queue: &str, sequences: &[i64]) {
    if !sequences.is_empty() {
        metric_series(queue)
            .increment_counter("messaging.althing.outbox.relayed", sequences.len() as u64);
    }
}

/// Sets the gauges of the queues in `rows`, and resets those of the previous `queues`, unless they
/// were `skipped`.
fn record_ages(rows: &[Pending], queues: &mut Vec<String>, skipped: &[&str]) {
    let previous = queues.iter().map(String::as_str).filter(|queue| !skipped.contains(queue));
    let mut ages: BTreeMap<_, _> = previous.map(|queue| (queue, Duration::ZERO)).collect();

    for row in rows.iter().rev() {
        ages.extend(row.content.iter().map(|(queue, _)| (queue.as_str(), row.age)));
    }
    ages.iter().for_each(|(queue, age)| record_age(queue, *age));
    *queues = ages
        .into_iter()
        .filter(|(_, age)| !age.is_zero())
        .map(|(queue, _)| queue.to_owned())
        .collect();
}

fn record_age(queue: &str, age: Duration) {
    metric_series(queue).set("messaging.althing.outbox.oldest.age", age.as_secs_f64());
}
