//! The durable consumer that keeps the position of a group in an existing stream.
//!
//! JetStream knows no keys, and delivers later messages while an earlier one waits for its
//! redelivery. Order therefore needs `max_ack_pending: 1`.

use std::time::Duration;

use althing_engine_api::queue::GroupName;
use althing_engine_api::{Error, ErrorKind};
use serde_json::{Value, json};

use super::{Settings, check_subject};
use crate::broker::existing::{lease_within, name_on_broker};
use crate::nats::link::Link;
use crate::nats::response::{no_response, number};

/// Marks the consumers that Althing has created, and may change.
const DESCRIPTION: &str = "created by Althing";
/// The `ack_wait` until the first reader raises it.
const ACK_WAIT_FIRST: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct Durable {
    stream: String,
    name: String,
    filter: Option<String>,
    is_ordered: bool,
    starts_at_end: bool,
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
        let (is_ordered, starts_at_end) = (settings.options.is_ordered, settings.starts_at_end);
        let name = name_on_broker(group).replace('.', "_");
        Ok(Self { stream, name, filter, is_ordered, starts_at_end })
    }

    /// Returns the end of the subjects of its requests.
    pub(super) fn path(&self) -> String {
        format!("{}.{}", self.stream, self.name)
    }

    pub(super) async fn info(&self, link: &Link) -> Result<Option<Value>, Error> {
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
        &self,
        link: &Link,
        ack_wait: Option<Duration>,
    ) -> Result<(), Error> {
        self.adopt(link, self.info(link).await?, ack_wait).await
    }

    async fn adopt(
        &self,
        link: &Link,
        mut info: Option<Value>,
        ack_wait: Option<Duration>,
    ) -> Result<(), Error> {
        if info.is_none() {
            let config = json!({
                "durable_name": self.name,
                "description": DESCRIPTION,
                "filter_subject": self.filter.as_deref().unwrap_or_default(),
                "deliver_policy": if self.starts_at_end { "new" } else { "all" },
                "ack_policy": "explicit",
                "ack_wait": ack_wait.unwrap_or(ACK_WAIT_FIRST).as_nanos() as u64,
                // Zero means the limit of the server or the account.
                "max_ack_pending": u8::from(self.is_ordered),
            });
            self.store(link, "create", config).await?;
            info = self.info(link).await?;
        }
        let mut config = info.ok_or_else(no_response)?["config"].take();
        self.check(&config)?;
        let found = Duration::from_nanos(number(&config["ack_wait"]));
        let Some(needed) = ack_wait.filter(|needed| *needed > found) else { return Ok(()) };
        if config["description"] != DESCRIPTION {
            let (lease, needed) =
                (lease_within(found).as_secs(), needed.as_millis().div_ceil(1000));
            let hint = format!("use a lease of at most {lease}s, or set `ack_wait` to {needed}s");
            return Err(self.refuse("takes a message back before its lease ends", &hint));
        }
        config["ack_wait"] = (needed.as_nanos() as u64).into();
        self.store(link, "update", config).await
    }

    async fn store(&self, link: &Link, action: &str, config: Value) -> Result<(), Error> {
        let body = json!({ "stream_name": self.stream, "action": action, "config": config });
        link.api(format!("CONSUMER.CREATE.{}", self.path()), body).await.map(drop)
    }

    fn check(&self, config: &Value) -> Result<(), Error> {
        const OTHER: &str = "choose another group";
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
