//! A topic of which Althing uses partition 0.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use althing_engine_api::queue::BATCH_BYTES_MAX;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use rdkafka::admin::{NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, FutureRecord, Producer as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};

use super::client::{Client, Listener, admin_options, blocking, headers};
use super::failure::failed;
use super::limits::KEEPING;
use crate::broker::{Envelope, TIMEOUT};

/// Maximum number of records that a reader skips instead of seeking.
const SKIP_MAX: u64 = 500;
/// Kafka frees the disk in whole segments. Confluent Cloud rejects less than 50 MiB.
const SEGMENT_BYTES: &str = "67108864";

/// One topic, with a reader that starts on first use.
pub(super) struct Topic {
    client: Arc<Client>,
    name: String,
    exists: AtomicBool,
    /// The consumer, and the offset of its next record.
    reader: Mutex<Option<(BaseConsumer<Listener>, u64)>>,
}

impl Topic {
    pub(super) fn new(client: &Arc<Client>, name: String) -> Arc<Self> {
        Arc::new(Self {
            client: client.clone(),
            name,
            exists: Default::default(),
            reader: Default::default(),
        })
    }

    /// Creates the topic unless it exists. Kafka deletes records only beyond `bytes_max`.
    pub(super) async fn create(self: &Arc<Self>, bytes_max: Option<u64>) -> Result<(), Error> {
        if self.range().await?.is_some() {
            return Ok(());
        }
        match self.client.auto_creates {
            true => self.create_by_use().await?,
            false => self.create_by_request(bytes_max).await?,
        }
        // The brokers learn of the topic one after another.
        let start = Instant::now();
        while !matches!(self.range().await, Ok(Some(_))) {
            if start.elapsed() > TIMEOUT {
                let message = format!("Kafka has not created the topic {} in time", self.name);
                return Err(Error::new(ErrorKind::Unknown, message));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    async fn create_by_request(&self, bytes_max: Option<u64>) -> Result<(), Error> {
        let bytes_max = bytes_max.map(|bytes| bytes.to_string());
        let mut settings = HashMap::from(KEEPING);
        settings.extend(bytes_max.as_deref().map(|bytes| ("retention.bytes", bytes)));
        settings.insert("segment.bytes", SEGMENT_BYTES);
        let mut topic = NewTopic::new(&self.name, 1, TopicReplication::Fixed(-1));
        topic.config.extend(settings);
        let admin = self.client.admin()?;
        let options = admin_options();
        let created = admin.create_topics([&topic], &options).await;
        match created.map_err(|it| self.client.admin_failed(it))?.pop() {
            None | Some(Ok(_) | Err((_, Code::TopicAlreadyExists))) => Ok(()),
            Some(Err((_, code))) => Err(failed(KafkaError::Global(code))),
        }
    }

    /// For a broker without the request that creates topics. Its default retention applies.
    async fn create_by_use(self: &Arc<Self>) -> Result<(), Error> {
        let topic = self.clone();
        blocking(move || {
            let mut config = topic.client.config.clone();
            let producer: BaseProducer =
                config.set("allow.auto.create.topics", "true").create().map_err(failed)?;
            producer.client().fetch_metadata(Some(&topic.name), TIMEOUT).map(drop).map_err(failed)
        })
        .await
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns no settings if the topic is missing, or if the user may not read them.
    pub(super) async fn settings(&self) -> Result<HashMap<String, String>, Error> {
        let admin = self.client.admin()?;
        let options = admin_options();
        let topic = [ResourceSpecifier::Topic(&self.name)];
        let described = admin.describe_configs(&topic, &options);
        let entries = described
            .await
            .map_err(|it| self.client.admin_failed(it))?
            .into_iter()
            .flatten()
            .map(|it| it.entries);
        Ok(entries.flatten().filter_map(|it| Some((it.name, it.value?))).collect())
    }

    pub(super) async fn exists(self: &Arc<Self>) -> Result<bool, Error> {
        let topic = self.clone();
        blocking(move || topic.is_in_metadata()).await
    }

    /// Returns the offsets of the records, or `None` if the topic does not exist.
    pub(super) async fn range(self: &Arc<Self>) -> Result<Option<Range<u64>>, Error> {
        let topic = self.clone();
        blocking(move || {
            let start = Instant::now();
            while topic.exists.load(Ordering::Relaxed) || topic.is_in_metadata()? {
                let offsets =
                    topic.client.producer()?.client().fetch_watermarks(&topic.name, 0, TIMEOUT);
                topic.exists.store(offsets.is_ok(), Ordering::Relaxed);
                match offsets {
                    Ok((first, end)) => return Ok(Some(first.max(0) as u64..end.max(0) as u64)),
                    Err(error) if is_moving(&error) && start.elapsed() < TIMEOUT / 2 => {
                        std::thread::sleep(Duration::from_millis(50));
                    }
                    Err(error) => return Err(failed(error)),
                }
            }
            Ok(None)
        })
        .await
    }

    fn is_in_metadata(&self) -> Result<bool, Error> {
        Ok(self.client.partitions(&self.name)?.is_some())
    }

    /// Returns a partition above 0 that holds records, which only another client can have written.
    pub(super) async fn stray_partition(self: &Arc<Self>) -> Result<Option<i32>, Error> {
        let topic = self.clone();
        blocking(move || {
            let producer = topic.client.producer()?;
            for partition in 1..topic.client.partitions(&topic.name)?.unwrap_or(0) {
                let offsets = producer.client().fetch_watermarks(&topic.name, partition, TIMEOUT);
                if offsets.map(|(first, end)| first < end).map_err(failed)? {
                    return Ok(Some(partition));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Waits until all in-sync replicas have the records. Returns the offset of the last.
    pub(super) async fn append(&self, copies: &[Envelope]) -> Result<u64, Error> {
        let records = copies.iter().map(|envelope| {
            let mut record = FutureRecord::to(&self.name).partition(0);
            for (key, value) in &envelope.headers() {
                let headers = record.headers.take().unwrap_or_else(OwnedHeaders::new);
                record = record.headers(headers.insert(Header { key, value: Some(value) }));
            }
            record.payload(&envelope.message.body[..])
        });
        let offset = self.client.produce(records.collect()).await?;
        // A broker can confirm a retry as a duplicate without telling its offset.
        offset.try_into().map_err(|_| Error::new(ErrorKind::Unknown, "Kafka returns no offset"))
    }

    /// Reads the records for a non-empty prefix of these ascending offsets.
    pub(super) async fn read(
        self: &Arc<Self>,
        offsets: Vec<u64>,
    ) -> Result<Vec<Option<Envelope>>, Error> {
        let topic = self.clone();
        blocking(move || {
            let mut reader = topic.reader.lock();
            // An error drops the consumer.
            let (consumer, mut position) = match reader.take() {
                Some(reader) => reader,
                None => (topic.consumer()?, u64::MAX),
            };
            let mut records = Vec::new();
            let mut bytes = 0;
            while let Some(&wanted) = offsets.get(records.len()).filter(|_| bytes < BATCH_BYTES_MAX)
            {
                if !(position..position.saturating_add(SKIP_MAX)).contains(&wanted) {
                    consumer.assign(&topic.at(wanted)?).map_err(failed)?;
                }
                let (offset, record) = next_from(&consumer, wanted)?;
                position = offset + 1;
                records.resize(offsets.partition_point(|it| *it < offset), None);
                if offsets.get(records.len()) == Some(&offset) {
                    bytes += record.message.size();
                    records.push(Some(record));
                }
            }
            *reader = Some((consumer, position));
            Ok(records)
        })
        .await
    }

    /// Deletes the records before `offset`, except the last of the topic's `range`. If all brokers
    /// crash, an empty partition can start again at an earlier offset, which readers have passed.
    pub(super) async fn delete_before(&self, offset: u64, range: Range<u64>) -> Result<(), Error> {
        let offset = offset.min(range.end.saturating_sub(1));
        if offset <= range.start {
            return Ok(());
        }
        let admin = self.client.admin()?;
        let options = admin_options();
        let deleted = admin.delete_records(&self.at(offset)?, &options);
        let partitions = deleted.await.map_err(|it| self.client.admin_failed(it))?;
        partitions.elements().iter().try_for_each(|it| it.error()).map_err(failed)
    }

    fn at(&self, offset: u64) -> Result<TopicPartitionList, Error> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&self.name, 0, Offset::Offset(offset as i64)).map_err(failed)?;
        Ok(list)
    }

    fn consumer(&self) -> Result<BaseConsumer<Listener>, Error> {
        // librdkafka needs a group, although the consumer neither joins it nor commits.
        let mut config = self.client.consumer_config("althing");
        config.set("queued.max.messages.kbytes", "8192");
        config.create_with_context(Listener::default()).map_err(failed)
    }
}

impl Drop for Topic {
    fn drop(&mut self) {
        // Closing a consumer blocks.
        if let Some(reader) = self.reader.get_mut().take() {
            let _ = std::thread::Builder::new().spawn(|| drop(reader));
        }
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Returns whether the brokers do not agree yet on a new topic or a new leader.
fn is_moving(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(
            Code::UnknownPartition
                | Code::UnknownTopicOrPartition
                | Code::LeaderNotAvailable
                | Code::NotLeaderForPartition
                | Code::OffsetNotAvailable
        )
    )
}

/// Returns the first record from the offset `wanted` on, with its offset.
fn next_from(consumer: &BaseConsumer<Listener>, wanted: u64) -> Result<(u64, Envelope), Error> {
    let start = Instant::now();
    let mut failure = KafkaError::Global(Code::OperationTimedOut);
    while start.elapsed() < TIMEOUT {
        match consumer.poll(Duration::from_millis(500)) {
            Some(Ok(record)) if (record.offset() as u64) < wanted => {}
            Some(Ok(record)) => {
                let headers = headers(&record);
                let headers =
                    headers.filter_map(|it| Some((it.key, str::from_utf8(it.value?).ok()?)));
                let body = record.payload().unwrap_or_default().to_vec();
                return Ok((record.offset() as u64, Envelope::parse(body, headers)));
            }
            // The consumer reconnects by itself.
            Some(Err(error)) => failure = error,
            None => {}
        }
    }
    Err(failed(failure))
}
