//! One member of a consumer group, on a thread of its own.
//!
//! The group uses the eager protocol: a member gives up all partitions before it joins again. With
//! the cooperative one, a commit during a rebalance waits behind the join and then costs the member
//! its partitions. A commit also shows that the session is alive, because the coordinator accepts
//! it only from the current generation, and counts it as a heartbeat.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, Thread};
use std::time::Duration;

use althing_engine_api::queue::{GroupName, Message};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{ClientContext, Message as _, Offset, TopicPartitionList};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::progress::Progress;
use super::record::{self, Position};
use super::{Shared, missing, offsets};
use crate::broker::TIMEOUT;
use crate::broker::existing::{BrokerReader, Finish, Holdings, name_on_broker};
use crate::kafka::client::Listener;
use crate::kafka::failure::failed;

/// The default of the broker's `group.min.session.timeout.ms`.
const SESSION_MIN: Duration = Duration::from_secs(6);
/// The unfinished records and bytes of a member, which its partitions share equally.
const LOAD_MAX: (usize, usize) = (12_000, 64 << 20);
/// The longest pause of the thread.
const TICK: Duration = Duration::from_millis(50);
/// The interval at which a member that has lost its brokers looks for them.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

type Request = (Vec<Position>, oneshot::Sender<Result<(), Error>>);

#[derive(Debug)]
pub(crate) struct GroupMember {
    shared: Arc<Shared>,
    requests: mpsc::Sender<Request>,
    thread: Thread,
    /// Closed when the thread has left the group.
    running: watch::Receiver<()>,
}

impl GroupMember {
    pub(super) fn join(
        shared: Arc<Shared>,
        group: &GroupName,
        holdings: Arc<Holdings<Position>>,
    ) -> Result<Self, Error> {
        let session = holdings.session_timeout().max(SESSION_MIN);
        let mut config = shared.client.consumer_config(&name_on_broker(group));
        let millis = |time: Duration| time.as_millis().to_string();
        config.set("session.timeout.ms", millis(session)).set("heartbeat.interval.ms", "1000");
        // The group waits this long for a member that hands its partitions over.
        config.set("max.poll.interval.ms", millis(3 * session + 3 * TIMEOUT));
        config.set("partition.assignment.strategy", "range,roundrobin");
        // Each partition has a queue of this size.
        config.set("queued.max.messages.kbytes", "1024").set("fetch.max.bytes", "8388608");
        config.set("enable.partition.eof", "true").set("enable.auto.offset.store", "false");
        config.set("topic.metadata.refresh.interval.ms", "30000");
        let consumer: BaseConsumer<Context> =
            config.create_with_context(Context::default()).map_err(failed)?;
        let topic = shared.settings.topic.name(group.queue());
        consumer.subscribe(&[&topic]).map_err(failed)?;
        let (requests, receiver) = mpsc::channel();
        let (alive, running) = watch::channel(());
        let reader = Reader {
            consumer: Arc::new(consumer),
            shared: shared.clone(),
            topic,
            holdings,
            partitions: BTreeMap::new(),
            assignment: 0,
            phase: Phase::Joining,
            committed_at: Duration::ZERO,
            failed_at: None,
        };
        let thread = thread::Builder::new().name("althing-kafka".to_owned()).spawn(move || {
            reader.run(&receiver);
            drop(alive);
        });
        let thread = thread.map_err(|error| stopped().with_source(error))?.thread().clone();
        Ok(Self { shared, requests, thread, running })
    }
}

fn stopped() -> Error {
    Error::new(ErrorKind::Unknown, "the Kafka consumer does not respond")
}

#[async_trait]
#[prove_send_once]
impl BrokerReader for GroupMember {
    type Handle = Position;

    /// Kafka cannot reject a record, so a rejected record is committed like an acknowledged one.
    async fn finish(&self, messages: Vec<(Position, Finish)>) -> Result<(), Error> {
        let (response, result) = oneshot::channel();
        let positions = messages.into_iter().map(|(position, _)| position).collect();
        self.requests.send((positions, response)).map_err(|_| stopped())?;
        self.thread.unpark();
        timeout(TIMEOUT, result).await.ok().and_then(Result::ok).ok_or_else(stopped)?
    }

    async fn copy(
        &self,
        position: &Position,
        message: &Message,
        topic: &str,
        headers: &[(&str, &str)],
    ) -> Result<(), Error> {
        let copy = record::copy(topic, &self.shared.settings.fields, (position, message), headers)?;
        self.shared.produce(topic, vec![copy]).await
    }

    async fn stopped(&self) {
        self.thread.unpark();
        let _ = self.running.clone().changed().await;
    }
}

/// Leaves each rebalance to the reader, which must first wait for the running messages.
#[derive(Default)]
struct Context {
    listener: Listener,
    rebalance: Mutex<Option<Rebalance>>,
    is_closing: AtomicBool,
}

enum Rebalance {
    Assign(TopicPartitionList),
    Revoke,
}

impl ClientContext for Context {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, text: &str) {
        match facility {
            // Retention has deleted unread records.
            "OFFSET" => tracing::warn!("Kafka: {text}"),
            _ => self.listener.log(level, facility, text),
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() != Some(Code::PartitionEOF) {
            self.listener.error(error, reason);
        }
    }
}

impl ConsumerContext for Context {
    fn rebalance(
        &self,
        own: &BaseConsumer<Self>,
        kind: RDKafkaRespErr,
        list: &mut TopicPartitionList,
    ) {
        if self.is_closing.load(Ordering::Relaxed) {
            return drop(own.unassign());
        }
        let is_assignment = kind == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS;
        let change =
            if is_assignment { Rebalance::Assign(list.clone()) } else { Rebalance::Revoke };
        *self.rebalance.lock() = Some(change);
    }
}

struct Reader {
    consumer: Arc<BaseConsumer<Context>>,
    shared: Arc<Shared>,
    topic: String,
    holdings: Arc<Holdings<Position>>,
    partitions: BTreeMap<i32, Partition>,
    assignment: u64,
    phase: Phase,
    committed_at: Duration,
    /// When the brokers last failed, if they have not answered since.
    failed_at: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Joining,
    /// A partition has shown neither a record nor its end yet.
    Starting,
    Reading,
    HandingOver,
}

struct Partition {
    /// A queue of its own, so that a partition that is not read holds up no other.
    queue: PartitionQueue<Context>,
    progress: Progress,
    has_answered: bool,
    is_changed: bool,
}

impl Reader {
    fn run(mut self, requests: &mpsc::Receiver<Request>) {
        while !self.holdings.is_closed() {
            let is_busy = self.step().unwrap_or_else(|error| {
                self.fail(error);
                false
            });
            // The commit that follows finished records confirms the session too.
            let requests: Vec<Request> = requests.try_iter().collect();
            let is_due = clock::since(self.committed_at) >= self.holdings.confirm_interval();
            let is_changed = || self.partitions.values().any(|it| it.is_changed);
            if !requests.is_empty() {
                self.finish(requests);
            } else if is_due && (self.holdings.count() > 0 || is_changed()) {
                // A failure shows as a lease that is not renewed, or as the next rebalance.
                let _ = self.commit();
            } else if !is_busy {
                thread::park_timeout(TICK);
            }
        }
    }

    /// Returns whether it has read a record.
    fn step(&mut self) -> KafkaResult<bool> {
        let consumer = self.consumer.clone();
        let event = consumer.poll(Duration::ZERO).transpose().map(drop);
        let rebalance = consumer.context().rebalance.lock().take();
        match rebalance {
            Some(Rebalance::Assign(list)) => self.assign(&list)?,
            Some(Rebalance::Revoke) => self.phase = Phase::HandingOver,
            None => {}
        }
        if self.phase == Phase::HandingOver
            && (consumer.assignment_lost() || self.holdings.hand_over())
        {
            self.holdings.clear();
            (self.partitions, self.phase) = (BTreeMap::new(), Phase::Joining);
            consumer.unassign()?;
        }
        event?;
        if self.failed_at.is_some_and(|time| clock::since(time) >= PROBE_INTERVAL) {
            self.probe();
        }
        if matches!(self.phase, Phase::Starting | Phase::Reading) { self.read() } else { Ok(false) }
    }

    fn assign(&mut self, list: &TopicPartitionList) -> KafkaResult<()> {
        if self.shared.settings.starts_at_end
            && let Err(error) = offsets::start_new_group_at_end(&self.consumer, &self.topic)
        {
            // Without the start offsets, the member would read from the beginning. So it takes no
            // partition and joins again.
            self.consumer.assign(&TopicPartitionList::new())?;
            self.consumer.unsubscribe();
            return self.consumer.subscribe(&[&self.topic]).and(Err(error));
        }
        // An error is safe to ignore: at worst, finished records are delivered again.
        let commits =
            self.consumer.committed_offsets(list.clone(), TIMEOUT / 2).unwrap_or_default();
        for partition in list.elements().iter().map(|it| it.partition()) {
            let queue = self.consumer.split_partition_queue(&self.topic, partition);
            let mut queue = queue.expect("the topic's name has no NUL");
            let thread = thread::current();
            queue.set_nonempty_callback(move || thread.unpark());
            let commit = commits.find_partition(&self.topic, partition);
            let progress = commit.map_or_else(Progress::default, |it| {
                Progress::restore(it.offset().to_raw().unwrap_or(-1), it.metadata())
            });
            let state = Partition { queue, progress, has_answered: false, is_changed: false };
            self.partitions.insert(partition, state);
        }
        (self.assignment, self.phase) = (self.assignment + 1, Phase::Starting);
        self.committed_at = Duration::ZERO;
        self.consumer.assign(list)
    }

    fn read(&mut self) -> KafkaResult<bool> {
        let count = self.partitions.len().max(1);
        let mut failure = None;
        let records_max = LOAD_MAX.0.div_ceil(count);
        let bytes_max = LOAD_MAX.1 / count;
        let mut received = Vec::new();
        let mut is_busy = false;
        for (number, Partition { queue, progress, has_answered, is_changed }) in
            &mut self.partitions
        {
            for _ in progress.load().0..records_max {
                let has_room = progress.load().1 < bytes_max;
                match has_room.then(|| queue.poll(Duration::ZERO)).flatten() {
                    None => break,
                    Some(Ok(it))
                        if progress.accept(it.offset(), it.payload_len() + it.key_len()) =>
                    {
                        received.push(record::read(
                            &it,
                            &self.shared.settings.fields,
                            self.assignment,
                        ));
                    }
                    Some(Ok(_)) => *is_changed = true,
                    Some(Err(KafkaError::PartitionEOF(_))) => {
                        // Skips transaction markers, whose offsets would otherwise count as lag.
                        let positions = self.consumer.position().unwrap_or_default();
                        let position = positions.find_partition(&self.topic, *number);
                        if let Some(Offset::Offset(next)) = position.map(|it| it.offset()) {
                            *is_changed |= progress.pass(next);
                        }
                    }
                    Some(Err(error)) => {
                        failure = Some(error);
                        break;
                    }
                }
                (*has_answered, is_busy) = (true, true);
            }
        }
        if !received.is_empty() {
            self.holdings.add(received);
        }
        if self.phase == Phase::Starting && self.partitions.values().all(|it| it.has_answered) {
            (self.phase, self.failed_at) = (Phase::Reading, None);
            // Claims need a confirmed session, and a commit confirms it.
            let _ = self.commit();
            self.holdings.report(Ok(()));
        }
        failure.map_or(Ok(is_busy), Err)
    }

    fn finish(&mut self, requests: Vec<Request>) {
        let (positions, responses): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
        let mut is_held = true;
        for position in positions.iter().flatten() {
            let partition = self.partitions.get_mut(&position.partition);
            match partition.filter(|_| position.assignment == self.assignment) {
                Some(partition) => {
                    partition.progress.finish(position.offset);
                    partition.is_changed = true;
                }
                None => is_held = false,
            }
        }
        let result =
            if is_held { self.commit() } else { Err(KafkaError::Global(Code::AssignmentLost)) };
        let result = result.map_err(failed);
        responses.into_iter().for_each(|it| drop(it.send(result.clone())));
    }

    /// Commits the partitions that have changed, or else one to confirm the session.
    fn commit(&mut self) -> KafkaResult<()> {
        let start = clock::now();
        let mut list = TopicPartitionList::new();
        let has_changes = self.partitions.values().any(|it| it.is_changed);
        let chosen = self.partitions.iter().filter(|(_, it)| it.is_changed || !has_changes);
        let commits = chosen.filter_map(|(number, it)| Some((*number, it.progress.commit()?)));
        for (number, (offset, metadata)) in commits.take(if has_changes { usize::MAX } else { 1 }) {
            let mut element = list.add_partition(&self.topic, number);
            element.set_offset(Offset::Offset(offset))?;
            if !metadata.is_empty() {
                element.set_metadata(metadata);
            }
        }
        if list.count() > 0 {
            self.committed_at = start;
            self.consumer.commit(&list, CommitMode::Sync)?;
            self.partitions.values_mut().for_each(|it| it.is_changed = false);
            self.holdings.confirm(start);
        }
        Ok(())
    }

    fn fail(&mut self, error: KafkaError) {
        let error = match error.rdkafka_error_code() {
            // The client reports the loss of any one broker, and goes on with the others.
            Some(Code::BrokerTransportFailure | Code::Resolve) => return,
            Some(Code::UnknownTopicOrPartition) => missing(&self.topic),
            _ => failed(error),
        };
        self.failed_at = Some(clock::now());
        self.holdings.report(Err(error));
    }

    /// Clears the reported failure if the group coordinator responds.
    fn probe(&mut self) {
        if self.phase == Phase::Reading {
            self.failed_at = Some(clock::now());
            if self.consumer.committed(PROBE_INTERVAL / 2).is_ok() {
                self.failed_at = None;
                self.holdings.report(Ok(()));
            }
        }
    }
}

impl Drop for Reader {
    /// Dropping the consumer afterwards leaves the group.
    fn drop(&mut self) {
        self.holdings.clear();
        self.holdings.report(Err(stopped().with_kind(ErrorKind::Server)));
        let context = self.consumer.context();
        context.is_closing.store(true, Ordering::Relaxed);
        if self.phase == Phase::HandingOver || context.rebalance.lock().is_some() {
            let _ = self.consumer.unassign();
        }
    }
}
