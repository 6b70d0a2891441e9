//! The client of a cluster, and topics of which Althing uses partition 0.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use althing_engine_api::queue::BATCH_BYTES_MAX;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, Headers as _, OwnedHeaders};
use rdkafka::producer::{BaseProducer, FutureProducer, FutureRecord, Producer as _};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};

use super::limits::KEEPING;
use crate::broker::{Envelope, TIMEOUT};

/// The settings of librdkafka that a URL can have.
const OPTIONS: [&str; 6] = [
    "security.protocol",
    "sasl.mechanism",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
    "fetch.wait.max.ms",
];
/// Maximum number of records that a reader skips instead of seeking.
const SKIP_MAX: u64 = 500;
/// Kafka frees the disk in whole segments. Confluent Cloud rejects less than 50 MiB.
const SEGMENT_BYTES: &str = "67108864";

/// The connections for everything except reading.
pub(super) struct Client {
    config: ClientConfig,
    /// Only readers accept this setting.
    fetch_wait_ms: String,
    /// Whether the broker creates topics on their first use, instead of by a request.
    auto_creates: bool,
    producer: FutureProducer,
    admin: Mutex<Option<Arc<AdminClient<DefaultClientContext>>>>,
}

impl Client {
    pub(super) fn new(url: &mut EngineUrl) -> Result<Self, Error> {
        if url.hosts().is_empty() || !url.path().is_empty() {
            return Err(Error::new(ErrorKind::Input, "the URL needs a server, and no path")
                .with_hint("write `kafka://host:9092,host:9092`"));
        }
        let servers: Vec<_> = url.hosts().iter().map(|host| host.with_port(9092)).collect();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", servers.join(",")).set("client.id", "althing");
        config.set("socket.nagle.disable", "true").set("allow.auto.create.topics", "false");
        if let (Some(user), Some(password)) = (url.user(), url.password()) {
            config.set("sasl.username", user).set("sasl.password", password);
            config.set("security.protocol", "sasl_plaintext").set("sasl.mechanism", "PLAIN");
        }
        for option in OPTIONS {
            url.take(option).map(|value| config.set(option, value));
        }
        let auto_creates = url.take_parsed("allow.auto.create.topics")?.unwrap_or(false);
        url.finish()?;
        let fetch_wait_ms = config.get("fetch.wait.max.ms").unwrap_or("100").to_owned();
        config.remove("fetch.wait.max.ms");
        let mut producer = config.clone();
        producer.set("enable.idempotence", "true").set("acks", "all").set("linger.ms", "0");
        producer.set("message.timeout.ms", TIMEOUT.as_millis().to_string());
        let producer = producer.create().map_err(failed)?;
        Ok(Self { config, fetch_wait_ms, auto_creates, producer, admin: Mutex::default() })
    }

    /// Returns the names of all topics.
    pub(super) async fn topics(self: &Arc<Self>) -> Result<Vec<String>, Error> {
        let client = self.clone();
        blocking(move || {
            let metadata =
                client.producer.client().fetch_metadata(None, TIMEOUT).map_err(failed)?;
            Ok(metadata.topics().iter().map(|topic| topic.name().to_owned()).collect())
        })
        .await
    }

    fn admin(&self) -> Result<Arc<AdminClient<DefaultClientContext>>, Error> {
        let mut admin = self.admin.lock();
        let client = match admin.take() {
            Some(client) => client,
            None => Arc::new(self.config.create().map_err(failed)?),
        };
        Ok(admin.insert(client).clone())
    }
}

althing_engine_api::debug_fields!(Client);

/// One topic, with a reader that starts on first use.
pub(super) struct Topic {
    client: Arc<Client>,
    name: String,
    exists: AtomicBool,
    /// The consumer, and the offset of its next record.
    reader: Mutex<Option<(BaseConsumer, u64)>>,
}

impl Topic {
    pub(super) fn new(client: &Arc<Client>, name: String) -> Arc<Self> {
        let (exists, reader) = Default::default();
        Arc::new(Self { client: client.clone(), name, exists, reader })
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
        let (admin, options) = (self.client.admin()?, admin_options());
        let created = admin.create_topics([&topic], &options).await;
        match created.map_err(failed)?.pop() {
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
        let (admin, options) = (self.client.admin()?, admin_options());
        let topic = [ResourceSpecifier::Topic(&self.name)];
        let described = admin.describe_configs(&topic, &options);
        let entries = described.await.map_err(failed)?.into_iter().flatten().map(|it| it.entries);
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
            if !topic.exists.load(Ordering::Relaxed) && !topic.is_in_metadata()? {
                return Ok(None);
            }
            let offsets = topic.client.producer.client().fetch_watermarks(&topic.name, 0, TIMEOUT);
            topic.exists.store(offsets.is_ok(), Ordering::Relaxed);
            offsets.map(|(first, end)| Some(first.max(0) as u64..end.max(0) as u64)).map_err(failed)
        })
        .await
    }

    fn is_in_metadata(&self) -> Result<bool, Error> {
        let metadata = self.client.producer.client().fetch_metadata(Some(&self.name), TIMEOUT);
        match metadata.map_err(failed)?.topics().first().and_then(|it| it.error()).map(Code::from) {
            Some(Code::UnknownTopicOrPartition | Code::UnknownTopic) => Ok(false),
            Some(code) => Err(failed(KafkaError::Global(code))),
            None => Ok(true),
        }
    }

    /// Waits until all in-sync replicas have the records. Returns the offset of the last.
    pub(super) async fn append(&self, copies: &[Envelope]) -> Result<u64, Error> {
        let mut deliveries = Vec::with_capacity(copies.len());
        for envelope in copies {
            let mut record = FutureRecord::<[u8], [u8]>::to(&self.name).partition(0);
            record = record.payload(&envelope.message.body);
            for (key, value) in &envelope.headers() {
                let headers = record.headers.take().unwrap_or_else(OwnedHeaders::new);
                record = record.headers(headers.insert(Header { key, value: Some(value) }));
            }
            deliveries.push(self.client.producer.send_result(record).map_err(|it| failed(it.0))?);
        }
        let mut offset = 0;
        for delivery in deliveries {
            let delivery = delivery.await.map_err(|_| failed(KafkaError::Canceled))?;
            offset = delivery.map_err(|(error, _)| failed(error))?.offset;
        }
        // A broker can confirm a retry as a duplicate without telling its offset.
        offset.try_into().map_err(|_| Error::new(ErrorKind::Unknown, "Kafka returns no offset"))
    }

    /// Returns the records at the first of these ascending offsets, at least one.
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
            let (mut records, mut bytes) = (Vec::new(), 0);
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

    /// Deletes the records before `offset`.
    pub(super) async fn delete_before(&self, offset: u64) -> Result<(), Error> {
        let (admin, options) = (self.client.admin()?, admin_options());
        let deleted = admin.delete_records(&self.at(offset)?, &options);
        let partitions = deleted.await.map_err(failed)?;
        partitions.elements().iter().try_for_each(|it| it.error()).map_err(failed)
    }

    fn at(&self, offset: u64) -> Result<TopicPartitionList, Error> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&self.name, 0, Offset::Offset(offset as i64)).map_err(failed)?;
        Ok(list)
    }

    fn consumer(&self) -> Result<BaseConsumer, Error> {
        let mut config = self.client.config.clone();
        // librdkafka needs a group, although the consumer neither joins it nor commits.
        config.set("group.id", "althing").set("enable.auto.commit", "false");
        config.set("auto.offset.reset", "earliest").set("queued.max.messages.kbytes", "8192");
        config.set("fetch.queue.backoff.ms", "10");
        config.set("fetch.wait.max.ms", &self.client.fetch_wait_ms).create().map_err(failed)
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

/// Returns the first record from the offset `wanted` on, with its offset.
fn next_from(consumer: &BaseConsumer, wanted: u64) -> Result<(u64, Envelope), Error> {
    let (start, mut failure) = (Instant::now(), KafkaError::Global(Code::OperationTimedOut));
    while start.elapsed() < TIMEOUT {
        match consumer.poll(Duration::from_millis(500)) {
            Some(Ok(record)) if (record.offset() as u64) < wanted => {}
            Some(Ok(record)) => {
                let headers = record.headers().into_iter().flat_map(|headers| headers.iter());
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

fn admin_options() -> AdminOptions {
    AdminOptions::new().request_timeout(Some(TIMEOUT)).operation_timeout(Some(TIMEOUT / 2))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| {
        Error::new(ErrorKind::Unknown, "the Kafka client has stopped").with_source(error)
    })?
}

fn failed(error: KafkaError) -> Error {
    let code = match &error {
        KafkaError::ClientConfig(_, cause, ..) | KafkaError::ClientCreation(cause) => {
            return Error::new(ErrorKind::Input, format!("invalid Kafka setting: {cause}"))
                .with_hint("TLS and SCRAM need the feature `ssl` of the crate `rdkafka`");
        }
        KafkaError::AdminOp(code) => Some(*code),
        other => other.rdkafka_error_code(),
    };
    let kind = match code {
        Some(
            Code::Authentication
            | Code::SaslAuthenticationFailed
            | Code::TopicAuthorizationFailed
            | Code::GroupAuthorizationFailed
            | Code::ClusterAuthorizationFailed,
        ) => ErrorKind::Denied,
        Some(
            Code::MessageSizeTooLarge
            | Code::PolicyViolation
            | Code::InvalidReplicationFactor
            | Code::InvalidConfig
            | Code::Fatal,
        ) => ErrorKind::Server,
        _ => ErrorKind::Unknown,
    };
    Error::new(kind, format!("a request to Kafka failed: {error}"))
}
