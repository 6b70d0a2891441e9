//! The relay, which moves messages from an outbox to their queues.
//!
//! A relay reads the oldest rows, sends them in order, and deletes them once the destination has
//! stored them. When it sends a row, every earlier row of that key is either deleted, and so
//! stored, or ahead in the same batch. The first copies of a key's messages therefore arrive in
//! order even if several relays send the same rows. Sharing the keys only avoids duplicates, so it
//! needs no fencing.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use althing_engine_api::backoff::Backoff;
use althing_engines::outbox::{Pending, Share, Table};

use crate::queue::telemetry::Series;
use crate::queue::{Message, QueueGuarantees, check_message};
use crate::{Acquire, Althing, Error, ErrorKind, Group, Guard, clock};

/// The first and the longest pause while the outbox is empty.
const POLL_INTERVAL: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));
/// The first and the longest pause after an error.
const RETRY_PAUSE: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The interval at which a relay looks for other relays.
const SHARE_INTERVAL: Duration = Duration::from_millis(250);

/// Moves messages from an outbox to their queues. [`Outbox::relay`](super::Outbox::relay) creates
/// it. Any number of relays can serve one outbox, and they share its keys.
#[derive(Debug)]
pub struct Relay {
    table: Table,
    /// The outbox's database as an engine.
    source: Althing,
    relays: Group,
    destination: Althing,
    guarantees: QueueGuarantees,
    lease: Duration,
}

/// What a relay remembers from one batch to the next.
struct Progress {
    /// The pause after the last error. It is zero after a success.
    retry_pause: Backoff,
    /// The queues of the last batch, whose gauges are not zero.
    queues: Vec<String>,
}

impl Relay {
    pub(super) const fn new(
        table: Table,
        source: Althing,
        relays: Group,
        destination: Althing,
        guarantees: QueueGuarantees,
    ) -> Self {
        Self { table, source, relays, destination, guarantees, lease: Acquire::LEASE }
    }

    /// Sets how long the keys of a crashed relay wait for another. The default is 10 seconds.
    #[must_use]
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Relays until this call is cancelled, which is safe at any time. It logs errors, and retries
    /// without limit. A row that the destination cannot accept is set aside with the reason.
    pub async fn run(&self) -> Infallible {
        let mut progress = Progress { retry_pause: RETRY_PAUSE, queues: Default::default() };
        loop {
            // A relay that fails leaves the group, so that the others take over its keys.
            let Err(error) = self.serve(&mut progress).await;
            tracing::warn!(%error, hint = error.next_step(), "cannot relay messages; retrying");
            progress.retry_pause.pause().await;
        }
    }

    /// Leaves the group of relays, so that the others need not wait for the lease. Call it after
    /// cancelling [`Self::run`].
    pub async fn close(self) {
        self.source.close().await;
    }

    async fn serve(&self, progress: &mut Progress) -> Result<Infallible, Error> {
        let membership = self.relays.join("").lease(self.lease).await?;
        let mut backoff = POLL_INTERVAL;
        loop {
            let (share, start) = (self.share(&membership).await?, clock::now());
            while clock::since(start) < SHARE_INTERVAL {
                let rows = self.table.oldest(share).await?;
                record_ages(&rows, &mut progress.queues);
                if rows.is_empty() {
                    backoff.pause().await;
                } else {
                    self.forward(rows).await?;
                    backoff.reset();
                }
                progress.retry_pause.reset();
            }
        }
    }

    async fn share(&self, membership: &Guard) -> Result<Share, Error> {
        let members = self.relays.members().await?;
        let own = (0..).zip(&members).find(|(_, member)| member.token == membership.token());
        let (index, _) =
            own.ok_or_else(|| Error::new(ErrorKind::Lost, "the relay's lease has expired"))?;
        Ok(Share { index, count: members.len().try_into().unwrap_or(u32::MAX) })
    }

    /// Sends and deletes `rows`. A queue that fails does not hold up the others of the batch.
    async fn forward(&self, rows: Vec<Pending>) -> Result<(), Error> {
        let mut batches: BTreeMap<String, (Vec<i64>, Vec<Message>)> = BTreeMap::new();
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
        let mut result = Ok(());
        for (queue, (sequences, messages)) in &batches {
            let sent = match self.send(queue, sequences, messages).await {
                Err(error) if is_refusal(&error) => {
                    self.send_each(queue, sequences, messages).await
                }
                Err(error) if error.is_transient() => return Err(error),
                sent => sent,
            };
            result = result.and(sent);
        }
        result
    }

    async fn send(
        &self,
        queue: &str,
        sequences: &[i64],
        messages: &[Message],
    ) -> Result<(), Error> {
        self.destination.queue(queue).send_all(messages.iter().cloned()).await?;
        series(queue).count("messaging.althing.outbox.relayed", sequences.len() as u64);
        self.table.delete(sequences).await
    }

    /// Finds the messages for which the destination refused a batch.
    async fn send_each(
        &self,
        queue: &str,
        sequences: &[i64],
        messages: &[Message],
    ) -> Result<(), Error> {
        for (sequence, message) in sequences.chunks(1).zip(messages.chunks(1)) {
            match self.send(queue, sequence, message).await {
                Err(error) if is_refusal(&error) => {
                    self.set_aside(queue, sequence[0], &error).await?
                }
                sent => sent?,
            }
        }
        Ok(())
    }

    async fn set_aside(&self, queue: &str, sequence: i64, error: &Error) -> Result<(), Error> {
        self.table.set_aside(sequence, error.message()).await?;
        tracing::warn!(queue, seq = sequence, %error, "a row of the outbox is set aside");
        series(queue).count("messaging.althing.outbox.refused", 1);
        Ok(())
    }
}

/// Returns whether sending the same message again cannot succeed.
const fn is_refusal(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Input | ErrorKind::Unsupported)
}

const fn series(queue: &str) -> Series<'_> {
    Series { queue, group: None, operation: None, error: None }
}

/// Sets the gauges of the queues in `rows`, and resets those of the previous `queues`.
fn record_ages(rows: &[Pending], queues: &mut Vec<String>) {
    let mut ages: BTreeMap<_, _> = queues.iter().map(|it| (it.as_str(), Duration::ZERO)).collect();
    for row in rows.iter().rev() {
        ages.extend(row.content.iter().map(|(queue, _)| (queue.as_str(), row.age)));
    }
    for (queue, age) in &ages {
        series(queue).set("messaging.althing.outbox.oldest.age", age.as_secs_f64());
    }
    *queues = ages.into_iter().filter(|it| !it.1.is_zero()).map(|it| it.0.to_owned()).collect();
}
