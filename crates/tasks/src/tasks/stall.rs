//! Finds the workers whose tasks all wait for tasks that only these workers could run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use althing_client::Client;
use althing_client::kv::Write;
use althing_engine_api::{Error, clock};
use althing_macros::compile_once;
use althing_work::queue::GroupName;
use althing_work::work::{Worker, roster};
use serde::{Deserialize, Serialize};

use super::record::new_token;
use super::stored::to_json;

/// Has a key for each stalled worker.
const KEY_PREFIX: &str = "althing/task-stalls/";
const KEY_TTL: Duration = Duration::from_secs(10);
/// A worker that is just starting needs this long to show in the list of workers.
const PATIENCE: Duration = Duration::from_secs(10);

/// A time in which a worker can start no task, and each of its tasks waits for another.
#[derive(Debug)]
pub struct Stall {
    key: String,
    own: Notice,
    /// The workers that have last been found to wait for each other, and since when.
    suspicion: Option<(Stalled, Duration)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Notice {
    /// Tells this stall from a later one of the same worker.
    token: String,
    /// Those of the awaited tasks.
    queues: BTreeSet<String>,
}

/// The revision of each notice, by its token.
type Stalled = BTreeMap<String, u64>;

impl Stall {
    /// `queues` are those of the awaited tasks.
    pub fn new(worker: &Worker, queues: BTreeSet<String>) -> Self {
        let key = format!("{KEY_PREFIX}{}", roster::name_of(worker));
        Self { key, own: Notice { token: new_token(), queues }, suspicion: None }
    }

    /// Tells the other workers of it, and returns whether no worker can end it. Call it every few
    /// seconds while it lasts.
    #[compile_once]
    pub async fn is_deadlock(&mut self, client: &Client) -> Result<bool, Error> {
        client.kv().write(Write::put(&self.key, to_json(&self.own)).ttl(KEY_TTL)).await?;

        let Some(now) = self.find_stalled(client).await? else {
            self.suspicion = None;
            return Ok(false);
        };
        match &self.suspicion {
            Some((first, since)) if first.keys().eq(now.keys()) => {
                // A notice outlasts its stall, so only a renewed one counts.
                let are_renewed = now.iter().all(|(token, revision)| first[token] != *revision);
                Ok(are_renewed && clock::since(*since) >= PATIENCE)
            }
            _ => {
                self.suspicion = Some((now, clock::now()));
                Ok(false)
            }
        }
    }

    /// Follows the awaited queues to their workers. Returns these if all are stalled.
    async fn find_stalled(&self, client: &Client) -> Result<Option<Stalled>, Error> {
        let workers = roster::list(client).await?;
        let mut notices = BTreeMap::new();
        for entry in client.kv().list(KEY_PREFIX).await? {
            let Ok(notice) = serde_json::from_slice::<Notice>(&entry.value) else { continue };
            notices.insert(entry.key[KEY_PREFIX.len()..].to_owned(), (notice, entry.revision));
        }

        let mut stalled = Stalled::new();
        let mut queues = Vec::from_iter(&self.own.queues);
        while let Some(queue) = queues.pop() {
            let group = GroupName::new(queue, GroupName::DEFAULT)?;
            let serving = Vec::from_iter(workers.iter().filter(|worker| worker.serves(&group)));
            if serving.is_empty() {
                // Its worker is missing, and not stalled.
                return Ok(None);
            }

            for worker in serving {
                let Some((notice, revision)) = notices.get(&worker.name()) else { return Ok(None) };
                if stalled.insert(notice.token.clone(), *revision).is_none() {
                    queues.extend(&notice.queues);
                }
            }
        }
        Ok(Some(stalled))
    }
}
