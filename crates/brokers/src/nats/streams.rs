//! The streams, subjects and JetStream consumers of a group.
//!
//! | Stream | Holds |
//! |---|---|
//! | `althing-queue+QUEUE` | messages without a key, until every group has acknowledged them |
//! | `althing-keyed+QUEUE` | messages with a key |
//! | `althing-state+QUEUE` | each group's record for the messages with a key |
//! | `althing-group+QUEUE+GROUP` | the group's copies: `again`, `wait` and `dead` |

use std::time::Duration;

use althing_engine_api::queue::GroupName;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use serde_json::{Value, json};

use super::limits::check_consumers;
use super::link::Link;
use super::response::{code, number};

/// The copies that are ready for another attempt.
pub(super) const AGAIN: &str = "again";
/// The copies that wait for their delay or back-off.
pub(super) const WAIT: &str = "wait";
pub(super) const DEAD: &str = "dead";

/// The shortest lease, and the acknowledgement timeout until a subscriber raises it.
pub(super) const LEASE_MIN: Duration = Duration::from_secs(1);
/// How long a message ID rejects duplicates. The server keeps the IDs in memory.
const ID_WINDOW: Duration = Duration::from_secs(3600);
/// The minimum duplicate window. Deduplication also keeps two consumers from both copying a
/// message.
const ID_WINDOW_MIN: Duration = Duration::from_secs(10);
/// The codes for a configuration that the server refuses, and for a missing or excessive limit.
const INVALID_CONFIG: u64 = 10052;
const NEEDS_LIMIT: [u64; 2] = [10113, 10122];

/// What the URL says about new streams.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) replicas: Option<u8>,
    id_window: Duration,
    bytes_max: Option<u64>,
}

impl Settings {
    pub(super) fn take(url: &mut EngineUrl) -> Result<Self, Error> {
        let invalid = |option, hint| {
            Error::new(ErrorKind::Input, format!("invalid option `{option}`")).with_hint(hint)
        };
        let id_window = url.take("duplicate-window").map(|text| {
            let window = humantime::parse_duration(&text).ok().filter(|it| *it >= ID_WINDOW_MIN);
            window.ok_or_else(|| invalid("duplicate-window", "write `10s` or more, such as `10m`"))
        });
        let bytes_max = url.take("max-bytes").map(|text| {
            let bytes = parse_size::parse_size(&text).ok().filter(|it| (1..1 << 63).contains(it));
            bytes.ok_or_else(|| invalid("max-bytes", "write a size, such as `256MiB`"))
        });
        Ok(Self {
            replicas: url.take_parsed("replicas")?,
            id_window: id_window.transpose()?.unwrap_or(ID_WINDOW),
            bytes_max: bytes_max.transpose()?,
        })
    }
}

/// The names of a group, in an alphabet that subjects allow.
#[derive(Clone, Debug)]
pub(super) struct Group {
    queue: String,
    group: String,
}

impl Group {
    pub(super) fn new(name: &GroupName) -> Self {
        Self { queue: name.queue().replace('.', "~"), group: name.group().replace('.', "~") }
    }

    /// Returns the group that owns this stream, if any.
    pub(super) fn of_stream(stream: &str) -> Option<GroupName> {
        let names = stream.strip_prefix("althing-group+")?.replace('~', ".");
        names.split_once('+').and_then(|(queue, group)| GroupName::new(queue, group).ok())
    }

    /// Returns the stream of this `kind` that all groups of the queue share.
    pub(super) fn stream(&self, kind: &str) -> String {
        format!("althing-{kind}+{}", self.queue)
    }

    pub(super) fn subject(&self, kind: &str) -> String {
        format!("althing.{kind}.{}", self.queue)
    }

    pub(super) fn state_subject(&self) -> String {
        format!("{}.{}", self.subject("state"), self.group)
    }

    /// Returns the subject of an empty record that belongs to no group.
    pub(super) fn renewal_subject(&self) -> String {
        format!("{}.+renewal", self.subject("state"))
    }

    pub(super) fn own_stream(&self) -> String {
        format!("{}+{}", self.stream("group"), self.group)
    }

    pub(super) fn own_subject(&self, part: &str) -> String {
        format!("{}.{}.{part}", self.subject("group"), self.group)
    }

    /// Returns `STREAM.CONSUMER` for new messages. It exists only if the group is complete.
    pub(super) fn main_consumer(&self) -> String {
        format!("{}.{}", self.stream("queue"), self.group)
    }

    pub(super) fn own_consumer(&self, part: &str) -> String {
        format!("{}.{part}", self.own_stream())
    }

    /// Returns all consumers of the group.
    pub(super) fn consumers(&self) -> [String; 3] {
        [self.main_consumer(), self.own_consumer(AGAIN), self.own_consumer(WAIT)]
    }

    /// Returns the groups of the queue that have a record.
    pub(super) async fn recorded_groups(&self, link: &Link) -> Result<Vec<GroupName>, Error> {
        let subjects = subjects(link, &self.stream("state")).await?;
        let name = |subject: &String| {
            let group = subject.rsplit('.').next()?;
            Self::of_stream(&format!("{}+{group}", self.stream("group")))
        };
        Ok(subjects.as_object().into_iter().flat_map(|it| it.keys()).filter_map(name).collect())
    }

    /// Creates the stream of the messages with a key.
    pub(super) async fn create_log(&self, link: &Link, settings: &Settings) -> Result<(), Error> {
        let stream = (self.stream("keyed"), self.subject("keyed"), "limits", -1);
        create_stream(link, stream, settings).await
    }

    /// Creates the other streams, and the consumers of the copies.
    pub(super) async fn create_streams(
        &self,
        link: &Link,
        settings: &Settings,
    ) -> Result<(), Error> {
        let states = format!("{}.*", self.subject("state"));
        for stream in [
            (self.stream("queue"), self.subject("queue"), "interest", -1),
            (self.stream("state"), states, "limits", 1),
            (self.own_stream(), self.own_subject("*"), "workqueue", -1),
        ] {
            create_stream(link, stream, settings).await?;
        }
        for part in [AGAIN, WAIT] {
            create_consumer(link, &self.own_consumer(part), Some(self.own_subject(part))).await?;
        }
        Ok(())
    }

    /// Returns the numbers of waiting and dead copies.
    pub(super) async fn count_copies(&self, link: &Link) -> Result<[u64; 2], Error> {
        let subjects = subjects(link, &self.own_stream()).await?;
        Ok([WAIT, DEAD].map(|part| number(&subjects[self.own_subject(part)])))
    }

    /// Deletes the copies of one kind, and returns their number.
    pub(super) async fn purge_copies(&self, link: &Link, part: &str) -> Result<u64, Error> {
        let filter = json!({ "filter": self.own_subject(part) });
        let purged = link.api(format!("STREAM.PURGE.{}", self.own_stream()), filter).await?;
        Ok(purged.map_or(0, |response| number(&response["purged"])))
    }
}

async fn create_stream(
    link: &Link,
    (name, subject, retention, per_subject): (String, String, &str, i8),
    settings: &Settings,
) -> Result<(), Error> {
    let config = json!({
        "name": name, "subjects": [subject], "retention": retention, "storage": "file",
        "max_msgs_per_subject": per_subject, "discard": "new",
        "duplicate_window": settings.id_window.as_nanos() as u64,
        "num_replicas": settings.replicas.unwrap_or(1),
        "max_bytes": settings.bytes_max.map_or(-1, |bytes| bytes as i64),
    });
    // Creating an existing stream can fail on the server's limits. That error is ignored.
    let Err(error) = link.api(format!("STREAM.CREATE.{name}"), config).await else { return Ok(()) };
    if !state(link, &name).await?.is_null() {
        return Ok(());
    }
    Err(match code(&error) {
        Some(INVALID_CONFIG) if error.message().contains("window") => {
            error.with_hint("add that limit to the URL, such as `duplicate-window=2m`")
        }
        Some(code) if NEEDS_LIMIT.contains(&code) => error.with_hint(
            "add a size that the account allows for each stream to the URL: `max-bytes=256MiB`",
        ),
        _ => error,
    })
}

/// Returns an object with the number of messages on each subject of `stream`.
pub(super) async fn subjects(link: &Link, stream: &str) -> Result<Value, Error> {
    let info = link.api(format!("STREAM.INFO.{stream}"), json!({ "subjects_filter": ">" })).await?;
    Ok(info.unwrap_or_default()["state"]["subjects"].take())
}

/// Returns the state of `stream`, which is null if it does not exist.
pub(super) async fn state(link: &Link, stream: &str) -> Result<Value, Error> {
    let info = link.api(format!("STREAM.INFO.{stream}"), Value::Null).await?;
    Ok(info.unwrap_or_default()["state"].take())
}

pub(super) async fn consumer_info(link: &Link, consumer: &str) -> Result<Option<Value>, Error> {
    link.api(format!("CONSUMER.INFO.{consumer}"), Value::Null).await
}

/// Creates a consumer of the copies on `filter`, or else of the new messages.
pub(super) async fn create_consumer(
    link: &Link,
    consumer: &str,
    filter: Option<String>,
) -> Result<(), Error> {
    if consumer_info(link, consumer).await?.is_some() {
        return Ok(());
    }
    let (stream, name) = consumer.split_once('.').expect("it names both");
    check_consumers(link, stream).await?;
    let config = json!({
        "durable_name": name, "deliver_policy": if filter.is_some() { "all" } else { "new" },
        "filter_subject": filter.unwrap_or_default(), "ack_policy": "explicit",
        "ack_wait": LEASE_MIN.as_nanos() as u64, "max_deliver": -1, "max_ack_pending": -1,
    });
    let request = json!({ "stream_name": stream, "config": config, "action": "create" });
    link.api(format!("CONSUMER.DURABLE.CREATE.{consumer}"), request).await.map(drop)
}

/// Raises the acknowledgement timeout to `lease`, and returns it. All subscribers share it, so it
/// is never lowered.
pub(super) async fn raise_timeout(
    link: &Link,
    consumer: &str,
    lease: Duration,
) -> Result<Duration, Error> {
    let Some(mut info) = consumer_info(link, consumer).await? else { return Ok(lease) };
    let timeout = Duration::from_nanos(number(&info["config"]["ack_wait"]));
    if timeout < lease {
        check_consumers(link, info["stream_name"].as_str().unwrap_or_default()).await?;
        info["config"]["ack_wait"] = (lease.as_nanos() as u64).into();
        let request = json!({ "stream_name": info["stream_name"], "config": info["config"] });
        link.api(format!("CONSUMER.DURABLE.CREATE.{consumer}"), request).await?;
    }
    Ok(timeout.max(lease))
}
