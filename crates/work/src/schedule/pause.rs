//! The pause of a schedule. It has a key of its own, because each tick rewrites the record.

use std::collections::BTreeMap;
use std::time::SystemTime;

use althing_client::Client;
use althing_client::kv::{Entry, Write};
use althing_engine_api::{Error, clock};

use super::record::{from_unix_seconds, to_unix_seconds};

/// A key holds the words of its [`Causes`], or the Unix time at which the last pause has ended.
const KEY_PREFIX: &str = "althing/schedule-pauses/";

pub(super) fn key(name: &str) -> String {
    format!("{KEY_PREFIX}{name}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    Never,
    Lasting(Causes),
    Ended(SystemTime),
}

/// Why a schedule has no ticks. Each cause ends apart from the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Causes {
    /// An operator has paused this schedule.
    pub(super) is_paused: bool,
    pub(super) is_crontab_paused: bool,
    /// Its entry has left its crontab.
    pub(super) is_retired: bool,
}

impl Pause {
    pub(super) async fn read(client: &Client, name: &str) -> Result<Self, Error> {
        Ok(Self::decode(client.kv().get(&key(name)).await?.as_ref()))
    }

    /// Returns the causes of all schedules whose names start with `prefix`, and that have a key.
    pub(super) async fn list(
        client: &Client,
        prefix: &str,
    ) -> Result<BTreeMap<String, Causes>, Error> {
        let entries = client.kv().list(&key(prefix)).await?;
        let decode = |entry: &Entry| {
            (entry.key[KEY_PREFIX.len()..].to_owned(), Self::decode(Some(entry)).causes())
        };
        Ok(entries.iter().map(decode).collect())
    }

    /// Changes the causes, and returns those that are left. No tick before the end of the last
    /// counts as missed.
    pub(super) async fn change(
        client: &Client,
        name: &str,
        edit: impl Fn(&mut Causes),
    ) -> Result<Causes, Error> {
        let kv = client.kv();
        loop {
            let entry = kv.get(&key(name)).await?;
            let before = Self::decode(entry.as_ref()).causes();
            let mut causes = before;
            edit(&mut causes);
            if causes == before {
                return Ok(causes);
            }

            let write = Write::put(key(name), causes.encode());
            let write = match entry {
                Some(entry) => write.if_revision(entry.revision),
                None => write.if_absent(),
            };
            if kv.write(write).await?.is_some() {
                return Ok(causes);
            }
        }
    }

    pub(super) fn causes(self) -> Causes {
        if let Self::Lasting(causes) = self { causes } else { Causes::default() }
    }

    /// Returns the time up to which ticks are skipped.
    pub(super) fn skips_until(self, now: SystemTime) -> SystemTime {
        match self {
            Self::Never => SystemTime::UNIX_EPOCH,
            Self::Lasting(_) => now,
            Self::Ended(end) => end.min(now),
        }
    }

    fn decode(entry: Option<&Entry>) -> Self {
        let Some(entry) = entry else { return Self::Never };
        let text = String::from_utf8_lossy(&entry.value);
        if let Ok(end) = text.parse() {
            return Self::Ended(from_unix_seconds(end));
        }

        let has = |wanted| text.split(' ').any(|word| word == wanted);
        let is_crontab_paused = has("crontab");
        let is_retired = has("retired");
        let is_paused = has("paused") || !is_crontab_paused && !is_retired;
        Self::Lasting(Causes { is_paused, is_crontab_paused, is_retired })
    }
}

impl Causes {
    fn encode(self) -> String {
        let words = [
            self.is_paused.then_some("paused"),
            self.is_crontab_paused.then_some("crontab"),
            self.is_retired.then_some("retired"),
        ];
        match &Vec::from_iter(words.into_iter().flatten())[..] {
            [] => to_unix_seconds(clock::system_time()).to_string(),
            words => words.join(" "),
        }
    }
}
