//! The other machines that could take a job's tasks.
//!
//! No result depends on this knowledge, so an engine that does not answer means that there are
//! none.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Write;
use althing_work::jobs::roster;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{Assignment, MachineWorker};
use crate::machine_states::MachineStates;

/// How long a list of the other machines is cached.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_millis(500);
/// The time in which a running worker finds a new job and lists it.
const JOINING_TIME: Duration = Duration::from_secs(3);
/// How long a machine stays marked as failing. It writes the mark before each pause, and no pause
/// is this long.
const FAILING_MARK_TTL: Duration = Duration::from_secs(900);

/// Tells one machine which other machines work for its job, and whether they are failing.
pub(super) struct OtherMachines {
    pub(super) member: Arc<MachineWorker>,
    /// The start of the job's keys. All of them expire.
    pub(super) prefix: String,
    id: u32,
    /// No other machine takes a task whose key belongs to this one.
    is_sticky: bool,
    /// Only the machines of this process get tasks.
    needs_submitter: bool,
    machine_states: Option<Arc<MachineStates>>,
    joined: Instant,
    snapshot: Mutex<Option<(Instant, Snapshot)>>,
}

/// The other machines of a job at one moment.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    pub(super) is_alone: bool,
    /// The names of those that are not failing.
    pub(super) healthy: BTreeSet<String>,
}

impl OtherMachines {
    pub(super) fn new(
        member: &Arc<MachineWorker>,
        Assignment { status, description, submitter, .. }: &Assignment,
    ) -> Self {
        Self {
            member: member.clone(),
            prefix: format!("althing/job-failures/{}/{:08x}/", status.name, status.id),
            id: status.id,
            is_sticky: status.is_sticky,
            needs_submitter: description.needs_submitter(),
            machine_states: submitter.as_ref().map(|submitter| submitter.seats.clone()),
            joined: Instant::now(),
            snapshot: Mutex::default(),
        }
    }

    pub(super) async fn cached_snapshot(&self) -> Snapshot {
        let mut cached = self.snapshot.lock().await;
        match &*cached {
            Some((time, snapshot)) if time.elapsed() < SNAPSHOT_AGE_MAX => snapshot.clone(),
            _ => {
                let snapshot = self.fetch_snapshot().await;
                cached.insert((Instant::now(), snapshot)).1.clone()
            }
        }
    }

    /// Tells the others whether this machine is failing.
    pub(super) async fn publish_failing(&self, is_failing: bool) {
        let key = format!("{}machines/{}", self.prefix, self.member.name);
        let write =
            if is_failing { Write::put(key, "").ttl(FAILING_MARK_TTL) } else { Write::delete(key) };
        let _ = self.member.client.kv().write(write).await;
    }

    async fn fetch_snapshot(&self) -> Snapshot {
        let mut names = if self.is_sticky { BTreeSet::new() } else { self.machines().await };
        names.remove(&self.member.name);

        let is_alone = names.is_empty();
        if !is_alone {
            let prefix = format!("{}machines/", self.prefix);
            for mark in self.member.client.kv().list(&prefix).await.unwrap_or_default() {
                names.remove(&mark.key[prefix.len()..]);
            }
        }
        Snapshot { is_alone, healthy: names }
    }

    async fn machines(&self) -> BTreeSet<String> {
        let works = |worker: &roster::Entry| match worker.jobs.iter().find(|job| job.id == self.id)
        {
            _ if worker.is_draining => false,
            _ if self.needs_submitter && worker.pid != std::process::id() => false,
            Some(job) => job.left.is_none(),
            None => self.joined.elapsed() < JOINING_TIME,
        };

        let listed = roster::list(&self.member.client).await.unwrap_or_default();
        let listed = listed.into_iter().map(|(_, worker)| worker).filter(works);
        listed
            .map(|worker| worker.machine)
            .chain(
                self.machine_states
                    .iter()
                    .flat_map(|machine_states| machine_states.available_soon()),
            )
            .collect()
    }
}
