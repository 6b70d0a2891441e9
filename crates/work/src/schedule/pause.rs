//! The pause of a schedule. It has a key of its own, because each tick rewrites the record.

use std::time::SystemTime;

use althing_client::Client;
use althing_engine_api::{Error, clock};

use super::peers::require_controllable_peers;
use super::record::{check_exists, from_unix_seconds, to_unix_seconds};

/// The key holds the word `paused`, or the Unix time at which the last pause has ended.
pub(super) fn key(name: &str) -> String {
    format!("althing/schedule-pauses/{name}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    Never,
    Lasting,
    Ended(SystemTime),
}

impl Pause {
    pub(super) async fn read(client: &Client, name: &str) -> Result<Self, Error> {
        let Some(entry) = client.kv().get(&key(name)).await? else { return Ok(Self::Never) };
        let end = String::from_utf8_lossy(&entry.value).parse();
        Ok(end.map(from_unix_seconds).map_or(Self::Lasting, Self::Ended))
    }

    /// Returns the time up to which ticks are skipped.
    pub(super) fn skips_until(self, now: SystemTime) -> SystemTime {
        match self {
            Self::Never => SystemTime::UNIX_EPOCH,
            Self::Lasting => now,
            Self::Ended(end) => end.min(now),
        }
    }
}

/// Makes all processes skip the ticks of a schedule.
pub async fn pause(client: &Client, name: &str) -> Result<(), Error> {
    check_exists(client, name).await?;
    require_controllable_peers(client, name).await?;
    client.kv().put(&key(name), "paused").await.map(drop)
}

/// Ends the pause of a schedule.
pub async fn resume(client: &Client, name: &str) -> Result<(), Error> {
    check_exists(client, name).await?;
    if Pause::read(client, name).await? == Pause::Lasting {
        client.kv().put(&key(name), to_unix_seconds(clock::system_time()).to_string()).await?;
    }
    Ok(())
}
