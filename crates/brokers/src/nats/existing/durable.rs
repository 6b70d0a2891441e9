//! The durable consumer that keeps the position of a group in an existing stream.
//!
//! JetStream knows no keys, and delivers later messages while an earlier one waits for its
//! redelivery. Order therefore needs `max_ack_pending: 1`.

use std::time::Duration;

use althing_engine_api::queue::GroupName;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::naming::{Names, reads_other_queue, shared_until};
use super::{OPTIONAL_WAIT, Settings, check_subject};
use crate::broker::existing::{Dead, lease_within, must_move};
use crate::nats::link::Link;
use crate::nats::response::{no_response, number};

/// Marks the consumers that Althing has created, and may change.
const DESCRIPTION: &str = "created by Althing";
/// The `ack_wait` until the first reader raises it.
const ACK_WAIT_FIRST: Duration = Duration::from_secs(4);
/// The wait for a competing group's claim on the same consumer to become visible. JetStream has no
/// conditional update of a consumer.
const RIVAL_TIME: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Durable {
    stream: String,
    names: Names,
    /// The name in use: the short or the long name of `names`.
    name: String,
    filter: Option<String>,
    is_ordered: bool,
    starts_at_end: bool,
    /// The position that a new consumer inherits from a shared one.
    start_sequence: Option<u64>,
    dead: Dead,
    /// Its `max_deliver` at the last look.
    deliveries_max: Mutex<Option<u64>>,
}

impl Durable {
    /// Finds the stream. The consumer need not exist.
    pub(super) async fn find(
        link: &Link,
        settings: &Settings,
        group: &GroupName,
    ) -> Result<Self, Error> {
        let filter = settings.subject.as_ref().map(|it| it.fill(group.queue(), "*"));
        filter.iter().try_for_each(|it| check_subject(it, true))?;
        let stream = match settings.stream.as_ref().map(|it| it.name(group.queue())) {
            Some(stream) => check_stream(link, stream).await?,
            None => stream_of(link, filter.as_deref().unwrap_or_default()).await?,
        };
        let names = Names::new(group);
        Ok(Self {
            stream,
            name: names.short.clone(),
            names,
            filter,
            is_ordered: settings.options.is_ordered,
            starts_at_end: settings.starts_at_end,
            start_sequence: None,
            dead: settings.options.dead.clone(),
            deliveries_max: Mutex::default(),
        })
    }

    /// Returns `STREAM.CONSUMER`, the suffix of this consumer's API subjects.
    pub(super) fn path(&self) -> String {
        format!("{}.{}", self.stream, self.name)
    }

    /// Whether the server may never deliver a message again after this delivery.
    pub(super) fn is_at_limit(&self, delivery: u64) -> bool {
        self.deliveries_max.lock().is_some_and(|limit| must_move(delivery, limit))
    }

    /// Chooses the name of the consumer, and returns its state if it exists. It changes nothing.
    pub(super) async fn locate(&mut self, link: &Link) -> Result<Option<Value>, Error> {
        self.name.clone_from(&self.names.short);
        let Some(info) = self.info(link).await? else {
            // A user may have rights only for the short name.
            let long =
                link.api(format!("CONSUMER.INFO.{}.{}", self.stream, self.names.long), Value::Null);
            let long = timeout(3 * OPTIONAL_WAIT, long).await.unwrap_or(Ok(None))?;
            return Ok(long.inspect(|_| self.name.clone_from(&self.names.long)));
        };
        let filter = self.filter.as_deref();
        if !self.names.has_other_owner(&info["config"])
            && !reads_other_queue(&info["config"], filter)
        {
            return Ok(Some(info));
        }
        self.start_sequence = shared_until(&info["config"], filter);
        self.name.clone_from(&self.names.long);
        self.info(link).await
    }

    async fn info(&self, link: &Link) -> Result<Option<Value>, Error> {
        link.api(format!("CONSUMER.INFO.{}", self.path()), Value::Null).await
    }

    /// Like [`Self::prepare`], for a consumer that has existed.
    pub(super) async fn restore(&self, link: &Link, ack_wait: Duration) -> Result<(), Error> {
        let info = self.info(link).await?;
        let was_deleted = info.is_none();
        self.adopt(link, info, Some(ack_wait)).await?;
        if was_deleted {
            let start = if self.starts_at_end { "skips" } else { "starts again with" };
            let consumer = self.path();
            tracing::warn!(consumer, "the consumer was deleted; a new one {start} older messages");
        }
        Ok(())
    }

    /// Creates the consumer if it is missing. Fails unless it fits the URL and `ack_wait`.
    pub(super) async fn prepare(
        &mut self,
        link: &Link,
        ack_wait: Option<Duration>,
    ) -> Result<(), Error> {
        let mut info = self.locate(link).await?;
        match &info {
            None => {
                // Another group may take the name first. Any other failure repeats below.
                let _ = self.create(link, ack_wait).await;
                info = self.locate(link).await?;
            }
            Some(found) if !self.names.is_ambiguous(&found["config"]) => {}
            Some(found) if found["config"]["description"] == DESCRIPTION => {
                self.check(&found["config"])?;
                self.store(link, "update", self.names.claim(found)).await?;
                tracing::warn!(
                    group = self.names.owner,
                    consumer = self.path(),
                    "the group continues a consumer of an older version; stop the older clients of \
                     any other group whose name differs only in `.` and `_`"
                );
                sleep(RIVAL_TIME).await;
                info = self.locate(link).await?;
            }
            Some(_) if self.name != self.names.owner => tracing::warn!(
                group = self.names.owner,
                consumer = self.path(),
                "the group reads a consumer that Althing has not created, and shares it with every \
                 group of that consumer's name"
            ),
            Some(_) => {}
        }
        self.adopt(link, info, ack_wait).await
    }

    async fn adopt(
        &self,
        link: &Link,
        mut info: Option<Value>,
        ack_wait: Option<Duration>,
    ) -> Result<(), Error> {
        if info.is_none() {
            self.create(link, ack_wait).await?;
            info = self.info(link).await?;
        }
        let mut config = info.ok_or_else(no_response)?["config"].take();
        self.check(&config)?;
        // Only a reader passes `ack_wait`, and only a reader can reach `max_deliver`.
        if ack_wait.is_some() {
            self.check_limit(&config)?;
        }
        let found = Duration::from_nanos(number(&config["ack_wait"]));
        let Some(needed) = ack_wait.filter(|needed| *needed > found) else { return Ok(()) };
        if config["description"] != DESCRIPTION {
            let lease = lease_within(found).as_secs();
            let needed = needed.as_millis().div_ceil(1000);
            let hint = format!("use a lease of at most {lease}s, or set `ack_wait` to {needed}s");
            return Err(self.refuse("takes a message back before its lease ends", &hint));
        }
        config["ack_wait"] = (needed.as_nanos() as u64).into();
        self.store(link, "update", config).await
    }

    async fn create(&self, link: &Link, ack_wait: Option<Duration>) -> Result<(), Error> {
        let mut config = json!({
            "durable_name": self.name,
            "description": DESCRIPTION,
            "metadata": self.names.metadata(),
            "filter_subject": self.filter.as_deref().unwrap_or_default(),
            "deliver_policy": if self.starts_at_end { "new" } else { "all" },
            "ack_policy": "explicit",
            "ack_wait": ack_wait.unwrap_or(ACK_WAIT_FIRST).as_nanos() as u64,
            // Zero means the limit of the server or the account.
            "max_ack_pending": u8::from(self.is_ordered),
        });
        if let Some(sequence) = self.start_sequence {
            config["deliver_policy"] = "by_start_sequence".into();
            config["opt_start_seq"] = sequence.into();
        }
        self.store(link, "create", config).await
    }

    async fn store(&self, link: &Link, action: &str, config: Value) -> Result<(), Error> {
        let body = json!({ "stream_name": self.stream, "action": action, "config": config });
        link.api(format!("CONSUMER.CREATE.{}", self.path()), body).await.map(drop)
    }

    fn check(&self, config: &Value) -> Result<(), Error> {
        const OTHER: &str = "choose another group";
        if self.names.has_other_owner(config) {
            return Err(self.refuse("belongs to another group now", "start this consumer again"));
        }
        if !config["deliver_subject"].is_null() || config["ack_policy"] != "explicit" {
            return Err(self.refuse("is no pull consumer with explicit acknowledgements", OTHER));
        }
        if config["headers_only"] == true {
            return Err(self.refuse("delivers no bodies", OTHER));
        }
        if let Some(filter) = &self.filter
            && config["filter_subject"] != **filter
            && config["filter_subjects"] != json!([filter])
        {
            let hint =
                format!("{OTHER}, or write `stream={}` in place of the subject", self.stream);
            return Err(self.refuse(&format!("has another filter than `{filter}`"), &hint));
        }
        if self.is_ordered && config["max_ack_pending"] != 1 {
            let hint = "add `order=none` to the URL, or set its `max_ack_pending` to 1";
            return Err(self.refuse("does not keep the order of keys", hint));
        }
        Ok(())
    }

    /// A copy on the same subject would reach all groups, so only `dead-to` can save a message.
    fn check_limit(&self, config: &Value) -> Result<(), Error> {
        let limit = config["max_deliver"].as_u64().filter(|limit| *limit > 0);
        *self.deliveries_max.lock() = limit;
        let remedy = match (limit, &self.dead) {
            (Some(1), Dead::Keep | Dead::Copy(_)) => "set `max_deliver` to -1",
            (Some(_), Dead::Keep) => "add `dead-to=SUBJECT` to the URL, set `max_deliver` to -1",
            _ => return Ok(()),
        };
        let hint = format!("{remedy}, or accept that with `dead=reject`");
        Err(self.refuse("drops unfinished messages at its `max_deliver`", &hint))
    }

    fn refuse(&self, what: &str, hint: &str) -> Error {
        let message =
            format!("the consumer `{}` of the stream `{}` {what}", self.name, self.stream);
        Error::new(ErrorKind::Unsupported, message).with_hint(hint)
    }
}

async fn check_stream(link: &Link, stream: String) -> Result<String, Error> {
    let is_name = !stream.contains('.') && check_subject(&stream, false).is_ok();
    match is_name && link.api(format!("STREAM.INFO.{stream}"), Value::Null).await?.is_some() {
        true => Ok(stream),
        false => Err(missing(format!("NATS has no stream {stream:?}"))),
    }
}

async fn stream_of(link: &Link, subject: &str) -> Result<String, Error> {
    let names = link.api("STREAM.NAMES".to_owned(), json!({ "subject": subject })).await?;
    match names.as_ref().and_then(|it| it["streams"].as_array()).map(Vec::as_slice) {
        Some([Value::String(stream)]) => Ok(stream.clone()),
        Some([_, _, ..]) => {
            let message = format!("several streams take the subject `{subject}`");
            Err(Error::new(ErrorKind::Input, message).with_hint("add `stream=NAME` to the URL"))
        }
        _ => Err(missing(format!("no stream takes the subject `{subject}`"))),
    }
}

fn missing(message: String) -> Error {
    Error::new(ErrorKind::NotFound, message)
        .with_hint("create it, or correct the URL; Althing creates no stream that a URL names")
}
