//! The key in which a schedule keeps its last tick.

use std::time::{Duration, SystemTime};

use althing_client::Client;
use althing_client::kv::{Entry, Write};
use althing_engine_api::support::format::Format;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::compile_once;
use serde::{Deserialize, Serialize};

use super::{Cron, pause, trigger};
use crate::queue::retry::retry_transient_or_full;

const FORMAT: Format = Format { subject: "the schedule in the key", number: 1 };
/// The start of the name of each schedule's key, lock and group.
pub(super) const KEY_PREFIX: &str = "althing/schedules/";
/// The reason of the failure of a tick whose process has ended without storing an outcome.
pub(super) const ABANDONED_REASON: &str = "its process has ended";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) expression: String,
    pub(super) zone: String,
    /// No tick up to this Unix time may start.
    pub(super) passed: u64,
    /// The Unix time of the last tick that has run, and its machine.
    pub(super) last: Option<(u64, String)>,
    pub(super) outcome: Option<Result<(), String>>,
    /// The ID of the message that the next tick waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) message: Option<String>,
    /// The message of the last tick, and that of the one before.
    pub(super) sent: [Option<Sent>; 2],
    /// Why the tick before the last has failed.
    pub(super) earlier_failure: Option<String>,
    /// The Unix time at which the last tick has started, which can be long after it was due.
    pub(super) started: Option<u64>,
    pub(super) time_limit: Option<Duration>,
    /// The ID of the last trigger whose tick has started.
    pub(super) trigger: Option<u64>,
    /// The Unix time at which the key was created.
    pub(super) created: Option<u64>,
    /// The Unix time up to which missed ticks were skipped without a later one in their place.
    pub(super) skipped: Option<u64>,
    /// Tells a writer whether the write with an unknown outcome was its own.
    nonce: u64,
    /// Zero if the key does not exist.
    #[serde(skip)]
    revision: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sent {
    pub(super) queue: String,
    pub(super) group: String,
    pub(super) id: String,
}

impl Record {
    /// Returns the stored record. If there is none, it stores a new one, for which only later ticks
    /// are due.
    pub(super) async fn read_or_create(
        client: &Client,
        key: &str,
        cron: &Cron,
    ) -> Result<Self, Error> {
        let kv = client.kv();
        loop {
            if let Some(entry) = retry_transient_or_full(|| kv.get(key)).await? {
                return Self::decode(&entry);
            }

            let now = to_unix_seconds(clock::system_time());
            let mut record = Self { passed: now, created: Some(now), ..Self::default() };
            record.set_cron(cron);
            if record.store_if_unchanged(client, key).await? {
                return Ok(record);
            }
        }
    }

    pub(super) fn mark_tick_started(&mut self, tick: SystemTime, machine: &str, cron: &Cron) {
        let abandoned = self.last.as_ref().map(|_| ABANDONED_REASON.to_owned());
        self.earlier_failure = self.outcome.take().map_or(abandoned, Result::err);
        self.last = Some((to_unix_seconds(tick), machine.to_owned()));
        self.started = Some(to_unix_seconds(clock::system_time()));
        self.sent = [None, self.sent[0].take()];
        self.message = None;
        self.set_cron(cron);
    }

    pub(super) fn has_cron(&self, cron: &Cron) -> bool {
        self.expression == cron.expression() && self.zone == cron.zone_name()
    }

    pub(super) fn set_cron(&mut self, cron: &Cron) {
        (self.expression, self.zone) = (cron.expression().to_owned(), cron.zone_name().to_owned());
    }

    /// Writes the record unless another process has changed it since, and returns whether it did.
    #[compile_once]
    pub(super) async fn store_if_unchanged(
        &mut self,
        client: &Client,
        key: &str,
    ) -> Result<bool, Error> {
        self.nonce = rand::random();
        let write =
            Write::put(key, FORMAT.mark(serde_json::to_vec(self).expect("a record is JSON")));
        let write =
            if self.revision == 0 { write.if_absent() } else { write.if_revision(self.revision) };

        let kv = client.kv();
        let mut revision = retry_transient_or_full(|| kv.write(write.clone())).await?;

        if revision.is_none() {
            // A repeated write fails if the first has taken effect.
            let found = retry_transient_or_full(|| kv.get(key))
                .await?
                .as_ref()
                .map(Self::decode)
                .transpose()?;
            revision = found.filter(|found| found.nonce == self.nonce).map(|found| found.revision);
        }
        Ok(revision.map(|revision| self.revision = revision).is_some())
    }

    pub(super) fn decode(entry: &Entry) -> Result<Self, Error> {
        FORMAT.check_json(&entry.key, &entry.value)?;
        let record: Self = serde_json::from_slice(&entry.value).map_err(|error| {
            Error::new(ErrorKind::Server, format!("the key `{}` holds no schedule", entry.key))
                .with_hint("delete the schedule, or the key")
                .with_source(error)
        })?;
        Ok(Self { revision: entry.revision, ..record })
    }
}

pub(super) fn to_unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

pub(super) fn from_unix_seconds(unix: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(unix.min(u64::from(u32::MAX) << 4))
}

/// Forgets the last tick and the pause of a schedule.
pub(super) async fn delete(client: &Client, name: &str) -> Result<(), Error> {
    // A retired entry would be listed again if its pause went before its record.
    for key in [trigger::key(name), format!("{KEY_PREFIX}{name}"), pause::key(name)] {
        client.kv().delete(&key).await?;
    }
    Ok(())
}
