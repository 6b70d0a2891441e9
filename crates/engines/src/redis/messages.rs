//! Message queues on Redis Streams. `messages.lua` has the rules and the key layout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use althing_engine_api::engine::{Token, Wakes};
use althing_engine_api::queue::{
    AttemptRecord, BATCH_MESSAGES_MAX, ClaimOptions, Claimed, ConsumerSettings, Control, Counts,
    Found, GroupName, LEASE_EXPIRED_REASON, Listing, Message, MessageQueues, Outcome, Peeked,
    Policy, Purge, QueueGuarantees, REPLACED_RETENTION, Receipt, Record, Stage, State, Status,
    Subscription,
};
use althing_engine_api::support::consuming::{claim_or_wait, log_burial};
use althing_engine_api::support::cursor::Cursor;
use althing_engine_api::support::idle::Idle;
use althing_engine_api::support::line::poll_interval;
use althing_engine_api::support::turns;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use redis::{FromRedisValue, RedisWrite, Script, ToRedisArgs};
use tokio::time::timeout;

use super::directory::Directory;
use super::pubsub::Listener;
use super::server::Server;
use super::wait_queues::microseconds;

static GUARANTEES: QueueGuarantees = QueueGuarantees::complete(Wakes::Told);
const STEP_ASIDE_TIMEOUT: Duration = Duration::from_millis(250);

/// The queues of one client.
#[derive(Clone, Debug)]
pub(super) struct Queues {
    server: Arc<Server>,
    script: Arc<Script>,
}

impl Queues {
    pub(super) fn new(server: Arc<Server>) -> Self {
        let script = Arc::new(server.script(include_str!("messages.lua")));
        Self { server, script }
    }

    async fn run<T: FromRedisValue>(
        &self,
        operation: &str,
        group: &GroupName,
        arguments: impl ToRedisArgs,
    ) -> Result<T, Error> {
        let root = self.server.queue_root(group.queue());
        self.server.run(&self.script, &root, operation, (group.to_string(), arguments)).await
    }

    /// Returns the list of queues, if they are spread over a cluster.
    fn directory(&self) -> Option<Directory<'_>> {
        self.server.is_cluster().then(|| Directory::new(&self.server, &self.script))
    }
}

fn parse_groups(names: &[String]) -> Result<Vec<GroupName>, Error> {
    let names = names.iter().filter_map(|name| name.split_once('/'));
    let mut groups =
        names.map(|(queue, group)| GroupName::new(queue, group)).collect::<Result<Vec<_>, _>>()?;
    groups.sort();
    Ok(groups)
}

#[async_trait]
#[prove_send_once]
impl MessageQueues for Queues {
    fn guarantees(&self) -> &QueueGuarantees {
        &GUARANTEES
    }

    async fn create_group(&self, group: &GroupName) -> Result<(), Error> {
        let create = self.run("create", group, None::<&str>);
        match self.directory() {
            Some(directory) => directory.add(group.queue(), create).await,
            None => create.await,
        }
    }

    async fn delete_group(&self, group: &GroupName) -> Result<(), Error> {
        self.run::<()>("delete", group, None::<&str>).await?;
        match self.directory() {
            Some(directory) => directory.remove_if_unused(group.queue()).await,
            None => Ok(()),
        }
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        let names: Vec<String> = match self.directory() {
            Some(directory) => directory.groups().await?,
            None => {
                self.server.run(&self.script, self.server.root(), "groups", None::<&str>).await?
            }
        };
        parse_groups(&names)
    }

    async fn groups_of(&self, queue: &str) -> Result<Vec<GroupName>, Error> {
        let root = self.server.queue_root(queue);
        let names: Vec<String> = self.server.run(&self.script, &root, "groups", queue).await?;
        Ok(parse_groups(&names)?.into_iter().filter(|group| group.queue() == queue).collect())
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let root = self.server.queue_root(queue);
        let arguments = || (queue, Messages(messages));
        let send = self.server.run(&self.script, &root, "send", arguments());
        let Some(directory) = self.directory() else { return send.await };
        match self.server.run(&self.script, &root, "send_to_existing", arguments()).await? {
            Some(duplicates) => Ok(duplicates),
            None => directory.add(queue, send).await,
        }
    }

    async fn purge_replaced(&self, queue: &str, sent: &[&Message]) -> Result<u64, Error> {
        let slack = |message: &Message| message.delay_slack().map_or(-1, turns::micros);
        let ids =
            Vec::from_iter(sent.iter().filter_map(|new| Some((new.id.as_deref()?, slack(new)))));
        let arguments = (queue, microseconds(REPLACED_RETENTION), ids);
        self.server.run(&self.script, &self.server.queue_root(queue), "replace", arguments).await
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(group).await?;
        let has_line = !self.server.is_cluster();
        let id = if has_line { format!("{:x}", rand::random::<u64>()) } else { String::new() };
        let listener = self.server.register_queue_listener(group, &id);
        let queues = self.clone();
        let group = group.clone();
        let settings = settings.clone();
        Ok(Arc::new(Consumer {
            queues,
            group,
            settings,
            listener,
            id,
            rank: Mutex::default(),
            idle: Default::default(),
            is_limited: Default::default(),
            next_turn: Default::default(),
        }))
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
        let mut total = 0;
        let mut after = 0;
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

    async fn peek(
        &self,
        group: &GroupName,
        stage: Stage,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let Cursor { time, position } = Cursor::decode(after)?;
        let arguments = (stage.name(), time, position, limit.min(BATCH_MESSAGES_MAX));
        let rows: Vec<StoredPeek> = self.run("peek", group, arguments).await?;
        rows.into_iter().map(|row| decode_peeked(row).ok_or_else(modified_error)).collect()
    }

    async fn is_unfinished(&self, group: &GroupName, id: &str) -> Result<bool, Error> {
        self.run("is_unfinished", group, id).await
    }

    async fn retries(&self, group: &GroupName, limit: usize) -> Result<Vec<Peeked>, Error> {
        let rows: Vec<StoredPeek> = self.run("retries", group, limit).await?;
        rows.into_iter().map(|row| decode_peeked(row).ok_or_else(modified_error)).collect()
    }

    async fn find(&self, group: &GroupName, id: &str) -> Result<Option<Found>, Error> {
        let (state, row): (String, Option<StoredPeek>) = self.run("find", group, id).await?;
        let Some(stage) = Stage::ALL.into_iter().find(|it| it.name() == state) else {
            return Ok((state == "done").then_some(Found::Done));
        };
        let peeked = row.and_then(decode_peeked).ok_or_else(modified_error)?;
        Ok(Some(Found::Stored(stage, peeked.into())))
    }

    async fn hasten(&self, group: &GroupName, delayed: &[Peeked]) -> Result<u64, Error> {
        let cursors = Cursor::of_each(delayed)?.into_iter().map(|it| (it.time, it.position));
        self.run("hasten", group, Vec::from_iter(cursors)).await
    }

    async fn hasten_retries(&self, group: &GroupName) -> Result<u64, Error> {
        let mut total = 0;
        let mut cursor = 0;
        loop {
            let (count, next): (u64, u64) = self.run("hasten_retries", group, cursor).await?;
            (total, cursor) = (total + count, next);
            if cursor == 0 {
                return Ok(total);
            }
        }
    }

    async fn cancel(&self, group: &GroupName, id: &str) -> Result<bool, Error> {
        self.run("cancel", group, id).await
    }

    async fn discard(&self, group: &GroupName, dead: &[Peeked]) -> Result<u64, Error> {
        self.run("discard", group, Cursor::positions(dead)?).await
    }

    async fn control(&self, group: &GroupName) -> Result<Option<Control>, Error> {
        Ok(self.status(group).await?.map(|status| status.control))
    }

    async fn status(&self, group: &GroupName) -> Result<Option<Status>, Error> {
        let (totals, paused, policy, paused_for): StoredStatus =
            self.run("status", group, None::<&str>).await?;
        let Ok(totals @ [Some(_), ..]) = <[_; 5]>::try_from(totals) else { return Ok(None) };

        let mut status = Status::new(Control::new(paused.is_some(), &policy.unwrap_or_default()));
        status.paused_for = (paused_for > 0).then(|| Duration::from_micros(paused_for));
        status.totals = Some(totals.map(Option::unwrap_or_default).into());
        Ok(Some(status))
    }

    async fn pause_for(&self, group: &GroupName, time: Duration) -> Result<bool, Error> {
        self.run("pause_for", group, microseconds(time)).await
    }

    async fn set_paused(&self, group: &GroupName, is_paused: bool) -> Result<bool, Error> {
        self.run("configure", group, ("paused", is_paused.then_some(1))).await
    }

    async fn set_policy(&self, group: &GroupName, policy: &Policy) -> Result<bool, Error> {
        self.run("configure", group, ("policy", policy.encode())).await
    }
}

struct Consumer {
    queues: Queues,
    group: GroupName,
    settings: ConsumerSettings,
    listener: Listener,
    /// Its name in the line of idle consumers. It is empty in a cluster, which has no line.
    id: String,
    /// The number of consumers before it, if its last claim has left it in the line.
    rank: Mutex<Option<usize>>,
    idle: Idle,
    /// Whether the last claim had a limit of running messages.
    is_limited: AtomicBool,
    next_turn: Mutex<Option<Duration>>,
}

althing_engine_api::debug_fields!(Consumer, group);

/// The totals, the pause, the policy, and the microseconds of a timed pause.
type StoredStatus = (Vec<Option<u64>>, Option<u64>, Option<String>, u64);
/// The position, attempt, metadata and body of a claimed message.
type StoredClaim = (u64, u32, String, Vec<u8>);
/// The cursor, metadata, body, outcome and result of a finished message.
type StoredRecord = (u64, String, Vec<u8>, String, Option<Vec<u8>>);
/// The score, position, time, attempts, metadata and body of a message, whether it is blocked, its
/// outcome, and the record of its attempt.
type StoredPeek = (u64, u64, Option<u64>, u32, String, Vec<u8>, bool, Option<String>, String);

#[async_trait]
#[prove_send_once]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        claim_or_wait(self, &self.settings, limit, wait).await
    }

    async fn claim_with(
        &self,
        limit: usize,
        _: Duration,
        ClaimOptions { attempts_max, running_max, pace, .. }: ClaimOptions,
    ) -> Result<Vec<Claimed>, Error> {
        self.is_limited.store(running_max.is_some(), Ordering::Relaxed);
        let lease = microseconds(self.settings.lease);
        let pace = pace.map_or((0, 0), |pace| (microseconds(pace.interval), pace.burst));
        let arguments =
            (limit, lease, attempts_max, LEASE_EXPIRED_REASON, pace, &self.id, running_max);
        let (number, messages, buried, rank): (u64, Vec<StoredClaim>, Vec<(String, u32)>, i64) =
            self.queues.run("claim", &self.group, arguments).await?;
        *self.next_turn.lock() = (rank < 0).then(|| Duration::from_micros(number));
        *self.rank.lock() = usize::try_from(rank).ok().filter(|_| messages.is_empty());
        for (id, attempts) in &buried {
            log_burial(&self.group, Some(&**id).filter(|it| !it.is_empty()), *attempts);
        }
        if messages.len() + buried.len() > 0 {
            self.idle.reset();
        }
        if messages.is_empty() {
            self.idle.set_due_in(Some(Duration::from_micros(number)));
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

    fn idle(&self, options: ClaimOptions) -> Option<BoxFuture<'_, ()>> {
        Some(Box::pin(async move {
            // Ignores a failed subscription, because the next claim reports a failing server.
            let is_notified = self.queues.server.subscribe(&self.listener).await.is_ok();
            let rank = self.rank.lock().filter(|_| is_notified).unwrap_or(0);
            let poll = options.poll.unwrap_or_else(|| poll_interval(rank, self.settings.lease));
            self.idle.wait(is_notified, poll, self.listener.notified()).await;
        }))
    }

    async fn step_aside(&self) {
        if self.rank.lock().take().is_some() && !self.id.is_empty() {
            let request = self.queues.run::<()>("step_aside", &self.group, &self.id);
            // The other consumers also poll.
            let _ = timeout(STEP_ASIDE_TIMEOUT, request).await;
        }
    }

    async fn close(&self) {
        self.step_aside().await;
    }

    fn next_turn(&self) -> Option<Duration> {
        *self.next_turn.lock()
    }

    async fn expire(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let receipts: Vec<_> = receipts.iter().map(encode_receipt).collect();
        self.queues.run("expire", &self.group, receipts).await.map(decode_flags)
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let receipts: Vec<_> = receipts.iter().map(encode_receipt).collect();
        let arguments = (microseconds(self.settings.lease), receipts);
        self.queues.run("renew", &self.group, arguments).await.map(decode_flags)
    }

    async fn record_attempts(&self, records: &[(Receipt, AttemptRecord)]) -> Result<(), Error> {
        let encode =
            |(receipt, record): &(_, AttemptRecord)| (encode_receipt(receipt), record.encode());
        let records: Vec<_> = records.iter().map(encode).collect();
        self.queues.run("record_attempts", &self.group, records).await
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let arguments = (microseconds(self.settings.retention), Outcomes(outcomes));
        let is_limited = self.is_limited.load(Ordering::Relaxed);
        let operation = match (is_counted, is_limited) {
            (false, _) => "postpone",
            (true, true) => "settle_and_announce",
            (true, false) => "settle",
        };
        self.queues.run(operation, &self.group, arguments).await.map(decode_flags)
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
                let delay = microseconds(message.delay);
                let headers = message.encode_headers();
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

/// Returns the attempts and, if the message is dead, the reason.
fn decode_outcome(outcome: &str) -> Option<(u32, Option<String>)> {
    let (attempts, state) = outcome.split_once('\n')?;
    Some((attempts.parse().ok()?, state.strip_prefix('-').map(str::to_owned)))
}

fn decode_record((cursor, metadata, body, outcome, result): StoredRecord) -> Option<Record> {
    let (attempts, reason) = decode_outcome(&outcome)?;
    let state = reason.map_or(State::Done, |reason| State::Dead { reason });
    Some(Record { cursor, message: decode_message(&metadata, body), attempts, state, result })
}

fn decode_peeked(stored: StoredPeek) -> Option<Peeked> {
    let (score, position, time, attempts, metadata, body, is_blocked, outcome, record) = stored;
    let (attempts, reason) = outcome.map_or(Some((attempts, None)), |it| decode_outcome(&it))?;
    let time = time.map(|it| SystemTime::UNIX_EPOCH + Duration::from_micros(it));
    let cursor = Cursor { time: score, position }.encode();
    let mut peeked = Peeked::new(cursor, decode_message(&metadata, body), attempts, time);
    (peeked.is_blocked, peeked.reason) = (is_blocked, reason);
    peeked.attempt = AttemptRecord::decode(&record);
    Some(peeked)
}

fn modified_error() -> Error {
    Error::new(ErrorKind::Server, "Redis returned an invalid message")
        .with_hint("check whether Althing's keys were modified or evicted")
}
