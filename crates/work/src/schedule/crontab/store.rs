//! The key of a crontab, and the pauses by which its entries follow it.
//!
//! Each change holds the crontab's lock, writes the key, and then makes the pauses agree with it.
//! After a crash in between, the newest process sees a new revision and completes the change.

use std::collections::{BTreeMap, BTreeSet};

use althing_client::kv::Entry;
use althing_client::{Client, logging};
use althing_engine_api::engine::Page;
use althing_engine_api::support::format::Format;
use althing_engine_api::{Error, ErrorKind};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::matching::{self, Line};
use crate::schedule::pause::{Causes, Pause};
use crate::schedule::record;

const FORMAT: Format = Format { subject: "the crontab in the key", number: 1 };
const KEY_PREFIX: &str = "althing/crontabs/";
/// Beyond this many, the oldest retired entries lose their pause.
const RETIRED_MAX: usize = 500;
const CONCURRENT_REQUESTS_MAX: usize = 8;

/// The crontab and the command of each schedule that is an entry.
pub(in crate::schedule) type EntriesByName = BTreeMap<String, (String, String)>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    entries: Vec<Line>,
    /// The former entries whose schedules are still stored, from the newest.
    retired: Vec<Line>,
    is_paused: bool,
}

pub(super) fn key(name: &str) -> String {
    format!("{KEY_PREFIX}{name}")
}

pub(in crate::schedule) async fn entries(client: &Client) -> Result<EntriesByName, Error> {
    let mut entries = BTreeMap::new();
    for entry in client.kv().list(KEY_PREFIX).await? {
        let crontab = &entry.key[KEY_PREFIX.len()..];
        let lines = Stored::decode(&entry)?.entries.into_iter();
        entries.extend(lines.map(|line| (line.name, (crontab.to_owned(), line.command))));
    }
    Ok(entries)
}

/// Returns zero if the crontab is not stored.
pub(super) async fn revision(client: &Client, name: &str) -> Result<u64, Error> {
    let listed = client.kv().list_keys(&Page::new(key(name), 1)).await?;
    Ok(listed.first().filter(|first| first.key == key(name)).map_or(0, |first| first.revision))
}

/// Makes `lines` the entries. Returns them with the names of their schedules, and the revision.
pub(super) async fn apply(
    client: &Client,
    name: &str,
    lines: &[Line],
) -> Result<(Vec<Line>, u64), Error> {
    let change = async {
        let (before, entry) = Stored::read(client, name).await?;
        let pauses = Pause::list(client, &format!("{name}.")).await?;
        let is_paused = |line: &Line| pauses.get(&line.name).is_some_and(|pause| pause.is_paused);

        let resolved = matching::resolve(lines, &before.entries, &before.retired);
        let known = names_of(&before.entries);
        // The first file can find schedules with the names of its entries, which go on as they are.
        let arrivals =
            resolved.iter().filter(|(line, _)| entry.is_some() && !known.contains(&*line.name));
        for (line, predecessor) in arrivals {
            // The end of this retirement keeps its earlier ticks from counting as missed.
            let start_now = |causes: &mut Causes| {
                causes.is_retired = true;
                causes.is_paused = predecessor.map_or(causes.is_paused, is_paused);
            };
            Pause::change(client, &line.name, start_now).await?;
        }

        for (line, predecessor) in &resolved {
            if predecessor.is_some_and(|earlier| is_paused(earlier) && !earlier.has_text_of(line)) {
                logging::warn!(schedule = line.name, "an edited entry keeps its pause");
            }
        }

        let continued = BTreeSet::from_iter(
            resolved.iter().filter_map(|(_, earlier)| Some(&*(*earlier)?.name)),
        );
        let entries = Vec::from_iter(resolved.iter().map(|(line, _)| line.clone()));
        let present = names_of(&entries);
        let is_absent = |line: &&Line| !present.contains(&*line.name);

        let mut retired = Vec::from_iter(before.entries.iter().filter(is_absent).cloned());
        for line in &retired {
            let schedule = &line.name;
            if is_paused(line) && !continued.contains(&**schedule) {
                logging::warn!(schedule, "a paused entry has left, and no other has its pause");
            } else {
                logging::info!(schedule, "an entry has left the crontab");
            }
        }
        for line in before.retired.iter().filter(is_absent) {
            let is_needed = is_paused(line) && retired.len() < RETIRED_MAX;
            if is_needed || has_processes(client, &line.name).await? {
                retired.push(line.clone());
            } else {
                record::delete(client, &line.name).await?;
            }
        }

        let stored = Stored { entries: entries.clone(), retired, is_paused: before.is_paused };
        Ok((entries, stored.write(client, name, entry).await?))
    };
    locked(client, name, change.boxed()).await
}

pub(in crate::schedule) async fn set_paused(
    client: &Client,
    name: &str,
    is_paused: bool,
) -> Result<(), Error> {
    let change = async {
        let (stored, entry) = Stored::read(client, name).await?;
        Stored { is_paused, ..stored }.write(client, name, entry).await.map(drop)
    };
    locked(client, name, change.boxed()).await
}

pub(in crate::schedule) async fn delete(client: &Client, name: &str) -> Result<(), Error> {
    let change = async {
        let (Stored { entries, retired, .. }, _) = Stored::read(client, name).await?;
        if !client.group(&key(name)).members().await?.is_empty() {
            return Err(still_runs(name));
        }

        for line in entries.iter().chain(&retired) {
            record::delete(client, &line.name).await?;
        }
        client.kv().delete(&key(name)).await.map(drop)
    };
    locked(client, name, change.boxed()).await
}

/// Refuses a deletion after which processes would run what a crontab has retired or paused.
pub(in crate::schedule) fn still_runs(name: &str) -> Error {
    Error::new(ErrorKind::Input, format!("a process still has `{name}`"))
        .with_hint("stop its processes first; `althing cron pause` only stops the ticks")
}

impl Stored {
    async fn read(client: &Client, name: &str) -> Result<(Self, Option<Entry>), Error> {
        let entry = client.kv().get(&key(name)).await?;
        Ok((entry.as_ref().map(Self::decode).transpose()?.unwrap_or_default(), entry))
    }

    fn decode(entry: &Entry) -> Result<Self, Error> {
        FORMAT.check_json(&entry.key, &entry.value)?;
        serde_json::from_slice(&entry.value).map_err(|error| {
            Error::new(ErrorKind::Server, format!("the key `{}` holds no crontab", entry.key))
                .with_hint("delete the key")
                .with_source(error)
        })
    }

    /// Replaces `before`, makes the pauses agree, and returns the revision.
    async fn write(
        &self,
        client: &Client,
        name: &str,
        before: Option<Entry>,
    ) -> Result<u64, Error> {
        let value = FORMAT.mark(serde_json::to_vec(self).expect("a crontab is JSON"));
        let revision = match before.filter(|before| before.value == value) {
            Some(unchanged) => unchanged.revision,
            None => client.kv().put(&key(name), value).await?,
        };

        // The former entries stop before the new ones start, so no tick runs under both.
        let pauses = Pause::list(client, &format!("{name}.")).await?;
        for (lines, is_retired) in [(&self.retired, true), (&self.entries, false)] {
            let agree = |causes: &mut Causes| {
                (causes.is_retired, causes.is_crontab_paused) = (is_retired, self.is_paused);
            };
            let disagrees = |line: &&Line| {
                let causes = pauses.get(&line.name).copied().unwrap_or_default();
                (causes.is_retired, causes.is_crontab_paused) != (is_retired, self.is_paused)
            };
            let changes =
                lines.iter().filter(disagrees).map(|line| Pause::change(client, &line.name, agree));
            let changes = stream::iter(Vec::from_iter(changes)).buffered(CONCURRENT_REQUESTS_MAX);
            changes.try_collect::<Vec<_>>().await?;
        }
        Ok(revision)
    }
}

async fn locked<T>(
    client: &Client,
    name: &str,
    change: BoxFuture<'_, Result<T, Error>>,
) -> Result<T, Error> {
    let guard = client.lock(&key(name)).acquire().await?;
    let result = change.await;
    // If the release fails, the lease expires.
    let _ = guard.release().await;
    result
}

fn names_of(lines: &[Line]) -> BTreeSet<&str> {
    lines.iter().map(|line| &*line.name).collect()
}

pub(in crate::schedule) async fn has_processes(
    client: &Client,
    schedule: &str,
) -> Result<bool, Error> {
    let group = client.group(&format!("{}{schedule}", record::KEY_PREFIX));
    Ok(!group.members().await?.is_empty())
}
