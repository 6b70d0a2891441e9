//! Message queues on Redis Streams. `messages.lua` has the rules and the key layout.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{Token, Wakes};
use althing_engine_api::queue::{
    BATCH_MESSAGES_MAX, Claimed, ConsumerSettings, Counts, GroupName, LEASE_EXPIRED_REASON,
    Listing, Message, MessageQueues, Outcome, Purge, QueueGuarantees, Receipt, Record, State,
    Subscription,
};
use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;
use redis::{FromRedisValue, RedisWrite, Script, ToRedisArgs};
use tokio::time::timeout;

use super::pubsub::Listener;
use super::server::Server;
use super::wait_queues::microseconds;

static GUARANTEES: QueueGuarantees = QueueGuarantees::complete(Wakes::Told);

/// The queues on one server.
#[derive(Clone, Debug)]
pub(super) struct Queues {
    server: Arc<Server>,
    script: Arc<Script>,
}

impl Queues {
    pub(super) fn new(server: Arc<Server>) -> Self {
        let script = concat!(include_str!("prelude.lua"), include_str!("messages.lua"));
        Self { server, script: Arc::new(Script::new(script)) }
    }

    async fn run<T: FromRedisValue>(
        &self,
        operation: &str,
        group: &GroupName,
        arguments: impl ToRedisArgs,
    ) -> Result<T, Error> {
        self.server.run(&self.script, operation, (group.to_string(), arguments)).await
    }
}

#[async_trait]
impl MessageQueues for Queues {
    fn guarantees(&self) -> &QueueGuarantees {
        &GUARANTEES
    }

    async fn create_group(&self, group: &GroupName) -> Result<(), Error> {
        self.run("create", group, None::<&str>).await
    }

    async fn delete_group(&self, group: &GroupName) -> Result<(), Error> {
        self.run("delete", group, None::<&str>).await
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        let names: Vec<String> = self.server.run(&self.script, "groups", None::<&str>).await?;
        let names = names.iter().filter_map(|name| name.split_once('/'));
        let mut groups = names
            .map(|(queue, group)| GroupName::new(queue, group))
            .collect::<Result<Vec<_>, _>>()?;
        groups.sort();
        Ok(groups)
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        self.server.run(&self.script, "send", (queue, Messages(messages))).await
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(group).await?;
        let listener = self.server.register_listener([format!("q:{group}")], "");
        let (queues, group, settings) = (self.clone(), group.clone(), settings.clone());
        Ok(Arc::new(Consumer { queues, group, settings, listener }))
    }

    async fn counts(&self, group: &GroupName) -> Result<Option<Counts>, Error> {
        let found: Vec<i64> = self.run("counts", group, None::<&str>).await?;
        let Ok([counts @ .., age]) = <[i64; 8]>::try_from(found) else { return Ok(None) };
        let [sent, done, purged, duplicates, leased, delayed, dead] = counts.map(i64::unsigned_abs);
        let ready = sent.saturating_sub(done + purged + leased + delayed + dead);
        let oldest = u64::try_from(age).ok().map(Duration::from_micros);
        Ok(Some(Counts { sent, done, ready, leased, delayed, dead, purged, duplicates, oldest }))
    }

    async fn list(
        &self,
        group: &GroupName,
        listing: Listing,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error> {
        let index = match listing {
            Listing::Dead => ":dead",
            Listing::ResultsByPosition => ":finished",
            Listing::ResultsByCompletion => ":completed",
        };
        let rows: Vec<StoredRecord> = self.run("list", group, (index, after, limit)).await?;
        rows.into_iter().map(|row| decode_record(row).ok_or_else(modified_error)).collect()
    }

    async fn replay(&self, group: &GroupName, id: Option<&str>) -> Result<u64, Error> {
        let (mut total, mut after) = (0, 0);
        loop {
            let (count, last): (u64, u64) = self.run("replay", group, (after, id)).await?;
            (total, after) = (total + count, last);
            if count < BATCH_MESSAGES_MAX as u64 {
                return Ok(total);
            }
        }
    }

    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error> {
        let indexes: &[&str] = match what {
            Purge::Unfinished => &[":blocked", ":waiting", ":leased"],
            Purge::Dead => &[":dead"],
        };
        let mut total = 0;
        loop {
            let count: u64 = self.run("purge", group, indexes).await?;
            total += count;
            if count < BATCH_MESSAGES_MAX as u64 {
                return Ok(total);
            }
        }
    }
}

struct Consumer {
    queues: Queues,
    group: GroupName,
    settings: ConsumerSettings,
    listener: Listener,
}

althing_engine_api::debug_fields!(Consumer, group);

/// The position, attempt, metadata and body of a claimed message.
type StoredClaim = (u64, u32, String, Vec<u8>);
/// The cursor, metadata, body, outcome and result of a finished message.
type StoredRecord = (u64, String, Vec<u8>, String, Option<Vec<u8>>);

#[async_trait]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        let ConsumerSettings { lease, attempts_max, .. } = self.settings;
        let arguments = (limit, microseconds(lease), attempts_max, LEASE_EXPIRED_REASON);
        let (number, messages): (u64, Vec<StoredClaim>) =
            self.queues.run("claim", &self.group, arguments).await?;
        if messages.is_empty() {
            // A message that arrives before the first subscription waits for the next claim.
            self.queues.server.subscribe(&self.listener).await?;
            let _ =
                timeout(wait.min(Duration::from_micros(number)), self.listener.notified()).await;
            return Ok(Vec::new());
        }
        let token = Token::new(number).ok_or_else(modified_error)?;
        let claimed = |(handle, attempt, metadata, body): StoredClaim| Claimed {
            message: decode_message(&metadata, body),
            attempt,
            receipt: Receipt { handle, token },
        };
        Ok(messages.into_iter().map(claimed).collect())
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let receipts: Vec<_> = receipts.iter().map(encode_receipt).collect();
        let arguments = (microseconds(self.settings.lease), receipts);
        self.queues.run("renew", &self.group, arguments).await.map(decode_flags)
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        let arguments = (microseconds(self.settings.retention), Outcomes(outcomes));
        self.queues.run("settle", &self.group, arguments).await.map(decode_flags)
    }
}

/// The arguments of `send`.
struct Messages<'a>(&'a [Message]);

impl ToRedisArgs for Messages<'_> {
    fn write_redis_args<W: ?Sized + RedisWrite>(&self, out: &mut W) {
        for message in self.0 {
            if message.size() == message.body.len() && message.delay.is_zero() {
                out.write_arg(b"");
            } else {
                let [id, key] = [&message.id, &message.key].map(|it| it.as_deref().unwrap_or(""));
                let (delay, headers) = (microseconds(message.delay), message.encode_headers());
                out.write_arg(format!("{delay}\n{id}\n{key}\n{headers}").as_bytes());
            }
            out.write_arg(&message.body);
        }
    }
}

/// The arguments of `settle`.
struct Outcomes<'a>(&'a [(Receipt, Outcome)]);

impl ToRedisArgs for Outcomes<'_> {
    fn write_redis_args<W: ?Sized + RedisWrite>(&self, out: &mut W) {
        for (receipt, outcome) in self.0 {
            encode_receipt(receipt).write_redis_args(out);
            match outcome {
                Outcome::Done { .. } => out.write_arg(b"+"),
                Outcome::Dead { reason, .. } => out.write_arg(format!("-{reason}").as_bytes()),
                Outcome::Release => out.write_arg(b"<"),
                Outcome::Retry { delay } => microseconds(*delay).write_redis_args(out),
            }
            match outcome {
                Outcome::Done { result: Some(result) }
                | Outcome::Dead { result: Some(result), .. } => {
                    out.write_arg(&[b"=", &result[..]].concat());
                }
                _ => out.write_arg(b""),
            }
        }
    }
}

fn encode_receipt(receipt: &Receipt) -> (String, u64) {
    (format!("{:015}", receipt.handle), receipt.token.number())
}

fn decode_flags(flags: String) -> Vec<bool> {
    flags.bytes().map(|flag| flag == b'1').collect()
}

fn decode_message(metadata: &str, body: Vec<u8>) -> Message {
    let mut lines = metadata.splitn(4, '\n').skip(1);
    let mut name = || lines.next().filter(|name| !name.is_empty()).map(str::to_owned);
    let mut message = Message::new(body);
    (message.id, message.key) = (name(), name());
    message.with_encoded_headers(lines.next().unwrap_or(""))
}

fn decode_record((cursor, metadata, body, outcome, result): StoredRecord) -> Option<Record> {
    let (attempts, state) = outcome.split_once('\n')?;
    let dead = |reason: &str| State::Dead { reason: reason.to_owned() };
    let state = state.strip_prefix('-').map_or(State::Done, dead);
    let message = decode_message(&metadata, body);
    Some(Record { cursor, message, attempts: attempts.parse().ok()?, state, result })
}

fn modified_error() -> Error {
    Error::new(ErrorKind::Server, "Redis returned an invalid message")
        .with_hint("check whether Althing's keys were modified or evicted")
}
