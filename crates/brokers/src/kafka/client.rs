//! The connections to a cluster.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error, ErrorKind, clock};
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, Header, Headers as _};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer as _};
use rdkafka::{ClientConfig, ClientContext, Message as _};

use super::failure::{ended, failed};
use crate::broker::TIMEOUT;

/// The settings of librdkafka that a URL can have: for all clients, for readers and for senders.
const OPTIONS: [&[&str]; 3] = [
    &[
        "security.protocol",
        "sasl.mechanism",
        "ssl.ca.location",
        "ssl.certificate.location",
        "ssl.key.location",
        "ssl.key.password",
    ],
    &["fetch.wait.max.ms"],
    &["compression.type"],
];

/// The connections for everything except reading.
pub(super) struct Client {
    pub(super) config: ClientConfig,
    consumer_config: ClientConfig,
    producer_config: ClientConfig,
    /// Whether the broker creates topics on their first use, instead of by a request.
    pub(super) auto_creates: bool,
    listener: Listener,
    producer: Mutex<Option<Arc<FutureProducer<Listener>>>>,
    admin: Mutex<Option<Arc<AdminClient<Listener>>>>,
}

impl Client {
    /// With `is_plain`, records go where Java's client would put them, and one that fails stops all
    /// later ones.
    pub(super) fn new(url: &mut EngineUrl, is_plain: bool) -> Result<Self, Error> {
        // OpenSSL would otherwise free itself at the exit, under librdkafka's running threads.
        #[cfg(feature = "kafka-tls")]
        openssl_sys::init();
        let config = shared_config(url)?;
        let mut consumer = config.clone();
        let mut producer = config.clone();
        consumer.set("enable.auto.commit", "false").set("auto.offset.reset", "earliest");
        consumer.set("fetch.wait.max.ms", "100").set("fetch.queue.backoff.ms", "10");
        producer.set("enable.idempotence", "true").set("acks", "all").set("linger.ms", "0");
        producer.set("message.timeout.ms", TIMEOUT.as_millis().to_string());
        if is_plain {
            producer.set("partitioner", "murmur2_random").set("enable.gapless.guarantee", "true");
            // Records never expire, because that would leave a gap in the order. After a timeout,
            // `produce` drops the whole producer instead.
            producer.set("message.timeout.ms", "0").set("linger.ms", "1");
        }
        for (config, options) in [(&mut consumer, OPTIONS[1]), (&mut producer, OPTIONS[2])] {
            take_into(url, options, config);
        }
        let auto_creates = !is_plain && url.take_parsed("allow.auto.create.topics")? == Some(true);
        url.finish()?;
        let consumer_config = consumer;
        let producer_config = producer;
        Ok(Self {
            config,
            consumer_config,
            producer_config,
            auto_creates,
            listener: Default::default(),
            producer: Default::default(),
            admin: Default::default(),
        })
    }

    /// Fails unless a broker answers, with the cause that librdkafka has reported meanwhile.
    pub(super) async fn connect(self: &Arc<Self>, description: &str) -> Result<(), Error> {
        let client = self.clone();
        let start = clock::now();
        let connected = blocking(move || {
            let producer = client.producer()?;
            let mut wait = Duration::from_millis(500);
            while let Err(error) = producer.client().fetch_metadata(None, wait) {
                let reported = client.listener.0.lock().clone();
                // Gives up sooner if the cause is known, so the caller's timeout does not hide it.
                let limit = if reported.is_some() { TIMEOUT / 3 } else { TIMEOUT };
                let cause = reported.unwrap_or_else(|| failed(error));
                if !cause.is_transient() || clock::since(start) >= limit {
                    return Err(cause);
                }
                wait = (wait * 2).min(TIMEOUT / 2);
            }
            Ok(())
        });
        connected.await.map_err(|cause| {
            let kind = if cause.is_transient() { ErrorKind::Unreachable } else { cause.kind() };
            let error = Error::new(kind, format!("cannot connect to {description}"));
            let hint = cause.next_step().unwrap_or(
                "check the addresses, `security.protocol`, and the user or the client certificate",
            );
            error.with_hint(hint).with_source(cause)
        })
    }

    /// Returns the names of all topics.
    pub(super) async fn topics(self: &Arc<Self>) -> Result<Vec<String>, Error> {
        let producer = self.producer()?;
        blocking(move || {
            let metadata = producer.client().fetch_metadata(None, TIMEOUT).map_err(failed)?;
            Ok(metadata.topics().iter().map(|topic| topic.name().to_owned()).collect())
        })
        .await
    }

    /// Returns the number of partitions, or `None` if the topic does not exist. It blocks.
    pub(super) fn partitions(&self, topic: &str) -> Result<Option<i32>, Error> {
        let metadata = self.producer()?.client().fetch_metadata(Some(topic), TIMEOUT);
        let metadata = self.with_cause(metadata.map_err(failed))?;
        let Some(found) = metadata.topics().first() else { return Ok(None) };
        match found.error().map(Code::from) {
            Some(Code::UnknownTopicOrPartition | Code::UnknownTopic) => Ok(None),
            Some(code) => Err(failed(KafkaError::Global(code))),
            None => Ok(Some(found.partitions().len() as i32)),
        }
    }

    /// Waits until all in-sync replicas have the records. Returns the offset of the last. Its
    /// error names the records before the first that failed as stored.
    pub(super) async fn produce(
        &self,
        records: Vec<FutureRecord<'_, [u8], [u8]>>,
    ) -> Result<i64, Error> {
        let producer = self.producer()?;
        let mut deliveries = Vec::new();
        let mut stored = 0;
        let topic = records.first().map_or("", |record| record.topic);
        let queued = records.into_iter().try_for_each(|record| {
            producer.send_result(record).map(|it| deliveries.push(it)).map_err(|it| it.0)
        });
        let confirmed = async {
            let mut offset = 0;
            for delivery in deliveries {
                offset =
                    delivery.await.map_err(|_| KafkaError::Canceled)?.map_err(|it| it.0)?.offset;
                stored += 1;
            }
            queued.map(|()| offset)
        };
        // The margin is needed because librdkafka looks for expired records only once a second.
        let result = tokio::time::timeout(TIMEOUT + Duration::from_secs(2), confirmed).await;
        let fatal = producer.client().fatal_error();
        if result.is_err() || fatal.is_some() {
            self.producer.lock().take_if(|it| Arc::ptr_eq(it, &producer));
            // Closing a producer blocks.
            althing_spawn::blocking_task(|| drop(producer));
        }
        let result = result.unwrap_or(Err(KafkaError::Global(Code::MessageTimedOut)));
        let result = result.map_err(|error| match (failed(error), fatal) {
            (error, Some((code, reason))) if error.is_transient() => ended(code, &reason, topic),
            (error, _) => error,
        });
        self.with_cause(result).map_err(|error| error.with_stored((0..stored).collect()))
    }

    /// Tells why a request has timed out, if the brokers have since rejected the login.
    fn with_cause<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        let mut last = self.listener.0.lock();
        last.take_if(|cause| result.is_ok() || cause.is_transient());
        result.map_err(|error| match last.as_ref().filter(|_| error.is_transient()) {
            Some(cause) => {
                let error = Error::new(error.kind(), format!("Kafka does not respond: {cause}"));
                cause.next_step().into_iter().fold(error, Error::with_hint)
            }
            None => error,
        })
    }

    pub(super) fn producer(&self) -> Result<Arc<FutureProducer<Listener>>, Error> {
        let create = || self.producer_config.create_with_context(self.listener.clone());
        get_or_create(&self.producer, create)
    }

    pub(super) fn admin(&self) -> Result<Arc<AdminClient<Listener>>, Error> {
        get_or_create(&self.admin, || self.config.create_with_context(Listener::default()))
    }

    /// Translates the error of an admin request, and drops the admin client. librdkafka would keep
    /// sending admin requests to the same broker, even if that broker is down.
    pub(super) fn admin_failed(&self, error: KafkaError) -> Error {
        let admin = self.admin.lock().take();
        // Closing a client blocks.
        althing_spawn::blocking_task(|| drop(admin));
        failed(error)
    }

    pub(super) fn consumer_config(&self, group: &str) -> ClientConfig {
        let mut config = self.consumer_config.clone();
        config.set("group.id", group);
        config
    }
}

althing_engine_api::debug_fields!(Client);

fn shared_config(url: &mut EngineUrl) -> Result<ClientConfig, Error> {
    if url.hosts().is_empty() || !url.path().is_empty() {
        return Err(Error::new(ErrorKind::Input, "the URL needs a server, and no path")
            .with_hint("write `kafka://host:9092,host:9092`, and a topic as `?topic=NAME`"));
    }
    let servers: Vec<_> = url.hosts().iter().map(|host| host.with_port(9092)).collect();
    let mut config = ClientConfig::new();
    // `Listener` finds failures in librdkafka's log, so the level must not follow the program's.
    config.set_log_level(RDKafkaLogLevel::Info);
    config.set("bootstrap.servers", servers.join(",")).set("client.id", "althing");
    config.set("socket.nagle.disable", "true").set("allow.auto.create.topics", "false");
    if let (Some(user), Some(password)) = (url.user(), url.password()) {
        config.set("sasl.username", user).set("sasl.password", password);
        config.set("security.protocol", "sasl_plaintext").set("sasl.mechanism", "PLAIN");
    }
    take_into(url, OPTIONS[0], &mut config);
    let protocol = config.get("security.protocol").unwrap_or_default();
    let has_tls = protocol.to_ascii_lowercase().ends_with("ssl");
    if !has_tls && let Some(file) = OPTIONS[0][2..].iter().find(|it| config.get(it).is_some()) {
        return Err(Error::new(ErrorKind::Input, format!("the option `{file}` needs TLS"))
            .with_hint("add `security.protocol=ssl`, or `sasl_ssl` with a password"));
    }
    // A vendored OpenSSL does not know where the system keeps its CA certificates.
    if has_tls && cfg!(feature = "kafka-tls-vendored") && config.get("ssl.ca.location").is_none() {
        let file = std::env::var("SSL_CERT_FILE");
        config.set("ssl.ca.location", file.as_deref().unwrap_or("probe"));
    }
    Ok(config)
}

fn take_into(url: &mut EngineUrl, options: &[&str], config: &mut ClientConfig) {
    for option in options {
        url.take(option).map(|value| config.set(*option, value));
    }
}

fn get_or_create<T>(
    slot: &Mutex<Option<Arc<T>>>,
    create: impl FnOnce() -> Result<T, KafkaError>,
) -> Result<Arc<T>, Error> {
    let mut slot = slot.lock();
    let client = slot.take().map_or_else(|| create().map(Arc::new), Ok).map_err(failed)?;
    Ok(slot.insert(client).clone())
}

/// Keeps the last cause of a failed connection. The requests themselves only time out.
#[derive(Clone, Debug, Default)]
pub(super) struct Listener(Arc<Mutex<Option<Error>>>);

impl ClientContext for Listener {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, text: &str) {
        tracing::debug!(facility, "librdkafka: {text}");
        // librdkafka only logs a connection that a broker closes because of the wrong protocol.
        if facility == "FAIL" {
            let reason = text.split_once("]: ").map_or(text, |(_thread, reason)| reason);
            self.0.lock().get_or_insert_with(|| Error::new(ErrorKind::Unknown, reason));
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(%error, "librdkafka: {reason}");
        if error.rdkafka_error_code() != Some(Code::AllBrokersDown) {
            let cause = failed(error);
            let error = Error::new(cause.kind(), reason);
            *self.0.lock() = Some(cause.next_step().into_iter().fold(error, Error::with_hint));
        }
    }
}

impl ConsumerContext for Listener {}

/// Returns a record's headers, without those whose name is not UTF-8: the library panics on one.
pub(super) fn headers<'a>(
    record: &'a BorrowedMessage<'_>,
) -> impl Iterator<Item = Header<'a, &'a [u8]>> {
    record.headers().into_iter().flat_map(|headers| {
        let get = move |index| catch_unwind(AssertUnwindSafe(|| headers.try_get(index))).ok()?;
        (0..headers.count()).filter_map(get)
    })
}

pub(super) fn admin_options() -> AdminOptions {
    AdminOptions::new().request_timeout(Some(TIMEOUT)).operation_timeout(Some(TIMEOUT / 2))
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    althing_spawn::blocking_task(work).await.map_err(|error| {
        Error::new(ErrorKind::Unknown, "the Kafka client has stopped").with_source(error)
    })?
}
