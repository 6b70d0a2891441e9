//! The key-value store on Redis.

use althing_engine_api::Error;
use althing_engine_api::engine::{Condition, Entries, Entry, ListedKey, Page, Write, Written};
use althing_engine_api::support::batch::split;
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;

use super::Redis;
use super::wait_queues::microseconds;

/// The keys whose changes `state.lua` repeats on a channel of their own.
const JOB_PREFIXES: [&str; 2] = ["althing/jobs/", "althing/job-drains/"];

#[async_trait]
#[prove_send_once]
impl Entries for Redis {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        let found: Vec<RawEntry> = self.server.run_script("read", key).await?;
        Ok(found.into_iter().next().map(to_entry))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        let found: Vec<RawEntry> = self.server.run_script("list", prefix).await?;
        Ok(found.into_iter().map(to_entry).collect())
    }

    async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        let arguments = (page.prefix(), page.first(), page.limit());
        let found: Vec<(String, u64, i64)> = self.server.run_script("keys", arguments).await?;
        let listed = |(key, revision, left_us)| ListedKey { key, revision, expires: left_us >= 0 };
        Ok(found.into_iter().map(listed).collect())
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        let arguments = (write_arguments(write), write.value.as_deref());
        self.server.run_script("write", arguments).await.map(to_written)
    }

    async fn read_each(&self, keys: &[String]) -> Vec<Result<Option<Entry>, Error>> {
        let found = self.server.run_script::<Vec<Option<(Vec<u8>, u64)>>>("reads", keys).await;
        let entry = |(found, key): (Option<_>, &String)| {
            found.map(|(value, revision)| Entry { key: key.clone(), value, revision })
        };
        split(found.map(|it| it.into_iter().zip(keys).map(entry).collect()), keys.len())
    }

    async fn write_each(&self, writes: &[Write]) -> Vec<Result<Written, Error>> {
        let arguments = Vec::from_iter(writes.iter().map(|it| {
            (write_arguments(it), it.value.is_some(), it.value.as_deref().unwrap_or_default())
        }));
        let revisions = self.server.run_script::<Vec<u64>>("writes", arguments).await;
        split(revisions.map(|it| it.into_iter().map(to_written).collect()), writes.len())
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let is_of_jobs = JOB_PREFIXES.iter().any(|start| prefix.starts_with(start));
            let channel = if is_of_jobs { "entries:jobs" } else { "entries" };
            let listener = self.server.register_listener([channel.to_owned()], prefix);
            loop {
                self.server.subscribe(&listener).await?;
                let found: Vec<RawEntry> = self.server.run_script("list", prefix).await?;
                let ends = found.iter().filter_map(|found| u64::try_from(found.3).ok());
                let last_us = ends.min();
                let is_as_known = found.into_iter().map(to_entry).eq(known.iter().cloned());
                if !is_as_known || self.wait_for_wakeup(&listener, last_us).await {
                    return Ok(());
                }
            }
        })
    }
}

/// An entry as the script returns it: key, value, revision, and remaining TTL in microseconds or
/// -1.
type RawEntry = (String, Vec<u8>, u64, i64);

fn to_entry((key, value, revision, _): RawEntry) -> Entry {
    Entry { key, value, revision }
}

/// Returns the key, the condition, and the TTL in microseconds or 0.
fn write_arguments(write: &Write) -> (&str, String, u64) {
    let expected = match write.condition {
        Condition::Any => "any".to_owned(),
        Condition::Absent => "0".to_owned(),
        Condition::Revision(revision) => revision.to_string(),
    };
    (&write.key, expected, write.ttl.map_or(0, |ttl| microseconds(ttl).max(1)))
}

const fn to_written(revision: u64) -> Written {
    if revision == 0 { Written::Refused } else { Written::Done(revision) }
}
