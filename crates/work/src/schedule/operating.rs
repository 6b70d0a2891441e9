//! An operator's calls, which take the name of a schedule or of a crontab.

use althing_client::Client;
use althing_engine_api::{Error, ErrorKind};

use super::crontab::store;
use super::pause::Pause;
use super::record::{self, KEY_PREFIX};
use super::trigger::request;
use crate::queue::operating::most_similar_name;

/// What a name stands for. A schedule hides a crontab with its name.
enum Named {
    Schedule,
    Crontab,
}

/// Makes all processes skip the ticks of a schedule, or of each entry of a crontab.
pub async fn pause(client: &Client, name: &str) -> Result<(), Error> {
    if let Named::Crontab = look_up(client, name).await? {
        return store::set_paused(client, name, true).await;
    }
    require_current(client, name).await?;
    Pause::change(client, name, |causes| causes.is_paused = true).await.map(drop)
}

/// Ends that pause. An entry that was paused by its own name stays so.
pub async fn resume(client: &Client, name: &str) -> Result<(), Error> {
    if let Named::Crontab = look_up(client, name).await? {
        return store::set_paused(client, name, false).await;
    }
    require_current(client, name).await?;
    if !Pause::change(client, name, |causes| causes.is_paused = false).await?.is_crontab_paused {
        return Ok(());
    }

    let crontabs = store::entries(client).await?;
    let crontab = crontabs.get(name).map_or("NAME", |(crontab, _)| crontab);
    Err(Error::new(ErrorKind::Input, format!("`{name}` stays paused with its whole crontab"))
        .with_hint(format!("resume the crontab with `althing cron resume {crontab}`")))
}

/// Asks for an extra tick.
pub async fn trigger(client: &Client, name: &str) -> Result<(), Error> {
    if let Named::Crontab = look_up(client, name).await? {
        return Err(Error::new(ErrorKind::Input, format!("`{name}` is a whole crontab"))
            .with_hint("name one of its entries, which `althing cron list` shows"));
    }
    require_current(client, name).await?;

    // The tick would otherwise start at a time that nobody expects.
    if !store::has_processes(client, name).await? {
        let message = format!("no process runs the schedule `{name}`");
        return Err(Error::new(ErrorKind::NotFound, message).with_hint("start one first"));
    }
    request(client, name).await
}

/// Forgets the last tick and the pause of a schedule, or a crontab with all its entries.
pub async fn delete(client: &Client, name: &str) -> Result<(), Error> {
    if let Named::Crontab = look_up(client, name).await? {
        return store::delete(client, name).await;
    }

    let causes = Pause::read(client, name).await?.causes();
    let is_held_by_crontab = causes.is_retired || causes.is_crontab_paused;
    if is_held_by_crontab && store::has_processes(client, name).await? {
        return Err(store::still_runs(name));
    }
    record::delete(client, name).await
}

async fn look_up(client: &Client, name: &str) -> Result<Named, Error> {
    let entries = client.kv().list(KEY_PREFIX).await?;
    let schedules = entries.iter().map(|entry| &entry.key[KEY_PREFIX.len()..]);
    if schedules.clone().any(|known| known == name) {
        return Ok(Named::Schedule);
    }

    let crontabs = store::entries(client).await?;
    let crontabs = crontabs.values().map(|(crontab, _)| crontab.as_str());
    if crontabs.clone().any(|known| known == name) {
        return Ok(Named::Crontab);
    }

    let similar = most_similar_name(name, schedules.chain(crontabs));
    let hint = similar.map(|similar| format!("did you mean `{similar}`?"));
    Err(Error::new(ErrorKind::NotFound, format!("the schedule `{name}` does not exist"))
        .with_hint(hint.unwrap_or_else(|| "check the name and the engine's URL".to_owned())))
}

async fn require_current(client: &Client, name: &str) -> Result<(), Error> {
    if !Pause::read(client, name).await?.causes().is_retired {
        return Ok(());
    }
    Err(Error::new(ErrorKind::NotFound, format!("`{name}` has left its crontab"))
        .with_hint("`althing cron list` shows the present entries"))
}
