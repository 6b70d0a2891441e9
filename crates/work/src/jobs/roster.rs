//! The workers of jobs, in more detail than the [list of all workers](crate::work::roster) has.

use std::convert::Infallible;

use althing_client::AsClient;
use althing_engine_api::Error;
use althing_engine_api::engine::Token;
use serde::{Deserialize, Serialize};

use super::Status;
use crate::work::Worker;
use crate::work::roster::{JOB_WORKERS, Membership};

/// The group that the processes join, each with its [`Entry`] as JSON.
pub const GROUP: &str = JOB_WORKERS.group;

/// One process that runs tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// The name of its machine.
    pub machine: String,
    /// Its process ID.
    pub pid: u32,
    /// How many tasks it runs at once.
    pub slots: u32,
    /// Whether it stops after its running tasks.
    pub is_draining: bool,
    /// The jobs that it works on, or has left.
    pub jobs: Vec<JobEntry>,
}

/// A worker's part in one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobEntry {
    /// The job's name.
    pub name: String,
    /// The job's [ID](Status::id).
    pub id: u32,
    /// The number of running tasks.
    pub running: usize,
    /// The numbers of the first running tasks.
    pub tasks: Vec<u64>,
    /// How the machine differs from the submitter's.
    pub warning: Option<String>,
    /// Why the worker has left the job.
    pub left: Option<String>,
}

impl Entry {
    /// Returns what the submitter of the job with this `id` should know of this worker.
    pub fn warnings(&self, id: u32) -> Vec<String> {
        let Some(job) = self.jobs.iter().find(|job| job.id == id) else { return Vec::new() };
        let left = job.left.iter().map(|why| format!(" has left the job: {why}"));
        let texts = left.chain(job.warning.iter().map(|text| format!(": {text}")));
        texts.map(|text| format!("warning: {}{text}", self.machine)).collect()
    }

    /// Returns `MACHINE:PID`.
    pub fn name(&self) -> String {
        format!("{}:{}", self.machine, self.pid)
    }
}

impl JobEntry {
    /// Returns the part of a worker that has no task of this job yet.
    pub fn new(status: &Status) -> Self {
        Self { name: status.name.clone(), id: status.id, ..Self::default() }
    }
}

/// Returns the live workers with their tokens in [`GROUP`], sorted by name.
///
/// # Errors
/// The engine has no groups, or fails the request.
pub async fn list(althing: &impl AsClient) -> Result<Vec<(Token, Entry)>, Error> {
    let members = althing.as_client().group(GROUP).members().await?.into_iter();
    let mut entries: Vec<(_, Entry)> = members
        .filter_map(|member| Some((member.token, serde_json::from_slice(&member.payload).ok()?)))
        .collect();

    entries.sort_by_key(|(_, entry)| (entry.machine.clone(), entry.pid));
    Ok(entries)
}

/// Lists `worker` also while it waits for a job, and with the details that `jobs` returns. Poll it
/// before the worker starts.
pub async fn publish(
    althing: &impl AsClient,
    worker: &Worker,
    jobs: impl Fn() -> Vec<JobEntry> + Send + Sync + 'static,
) -> Infallible {
    let jobs = Box::new(move || serde_json::json!(jobs()));
    Membership::for_jobs(worker, althing.as_client(), Some(jobs)).stay_listed().await
}
