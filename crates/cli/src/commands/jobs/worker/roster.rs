//! The list of workers: a group in which each publishes what it does.

use std::convert::Infallible;
use std::time::Duration;

use althing::jobs::Status;
use althing::kv::Write;
use althing::{Althing, Error, Token};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Machine;

const GROUP: &str = "althing/job-workers";
/// The interval at which a worker publishes its changes and looks for a request to drain.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time before a worker first joins, which spares a short run the requests.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// How long a dead worker stays in the list.
const LEASE: Duration = Duration::from_secs(15);
/// How long a request to drain waits for its worker.
const REQUEST_TTL: Duration = Duration::from_secs(600);

/// One process that runs tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) machine: String,
    pub(crate) pid: u32,
    pub(crate) slots: u32,
    pub(crate) is_draining: bool,
    pub(crate) jobs: Vec<Engagement>,
}

/// A worker's part in one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Engagement {
    pub(crate) name: String,
    pub(crate) id: u32,
    pub(crate) running: usize,
    /// The numbers of the first running tasks.
    pub(crate) tasks: Vec<u64>,
    pub(crate) warning: Option<String>,
    /// Why the worker has left the job.
    pub(crate) left: Option<String>,
}

impl Entry {
    /// Returns what the submitter of the job with this `id` should know of this worker.
    pub(crate) fn warnings(&self, id: u32) -> Vec<String> {
        let Some(job) = self.jobs.iter().find(|it| it.id == id) else { return Vec::new() };
        let left = job.left.iter().map(|why| format!(" has left the job: {why}"));
        let texts = left.chain(job.warning.iter().map(|text| format!(": {text}")));
        texts.map(|text| format!("warning: {}{text}", self.machine)).collect()
    }

    /// Returns `MACHINE:PID`.
    pub(crate) fn name(&self) -> String {
        format!("{}:{}", self.machine, self.pid)
    }
}

impl Engagement {
    pub(super) fn new(status: &Status) -> Self {
        Self { name: status.name.clone(), id: status.id, ..Self::default() }
    }
}

/// Keeps `machine` in the list. Its tasks do not depend on that, so errors only pause it.
pub(crate) async fn publish(althing: &Althing, machine: &Machine) -> Infallible {
    sleep(FIRST_PAUSE).await;
    loop {
        let Err(error) = stay_listed(althing, machine).await;
        tracing::debug!(%error, "cannot update the list of workers");
        sleep(INTERVAL).await;
    }
}

async fn stay_listed(althing: &Althing, machine: &Machine) -> Result<Infallible, Error> {
    let encode = |entry: &Entry| serde_json::to_vec(entry).expect("an entry has no map");
    let mut published = machine.entry();
    let membership = althing.group(GROUP).join(encode(&published)).lease(LEASE).await?;
    loop {
        sleep(INTERVAL).await;
        membership.check()?;
        if althing.kv().get(&request_key(membership.token())).await?.is_some() {
            machine.slots.drain();
        }
        let entry = machine.entry();
        if entry != published {
            membership.set_payload(encode(&entry)).await?;
            published = entry;
        }
    }
}

/// Returns the live workers, sorted by name.
pub(crate) async fn list(althing: &Althing) -> Result<Vec<(Token, Entry)>, Error> {
    let members = althing.group(GROUP).members().await?.into_iter();
    let mut entries: Vec<(_, Entry)> = members
        .filter_map(|it| Some((it.token, serde_json::from_slice(&it.payload).ok()?)))
        .collect();
    entries.sort_by_key(|(_, entry)| (entry.machine.clone(), entry.pid));
    Ok(entries)
}

/// Asks a worker to stop after its running tasks.
pub(crate) async fn drain(althing: &Althing, worker: Token) -> Result<(), Error> {
    althing.kv().write(Write::put(request_key(worker), "").ttl(REQUEST_TTL)).await.map(drop)
}

fn request_key(worker: Token) -> String {
    format!("althing/job-drains/{worker}")
}
