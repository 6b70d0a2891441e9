//! The list of running workers. Each publishes what it does, and looks for a request to drain.
//!
//! A worker's attempts never depend on the list. On an engine without groups there is none.

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use althing_client::kv::Write;
use althing_client::{AsClient, Client, Guard, logging};
use althing_engine_api::engine::Token;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::Worker;
use super::outcomes::Outcomes;
use crate::queue::{GroupName, Reporter};
pub use crate::queue::{GroupReport, RepeatedError};

/// How long a request to drain waits for its worker.
const DRAIN_REQUEST_TTL: Duration = Duration::from_hours(24);
/// Maximum wait for leaving the list. After that, the lease expires.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// One group of workers in the engine.
#[derive(Debug)]
pub(crate) struct RosterSection {
    pub(crate) group: &'static str,
    /// The start of the keys that ask a worker to drain.
    requests: &'static str,
    /// The time before a worker joins. A shorter run thus makes no request for the list.
    first_pause: Duration,
    /// The interval at which a worker publishes its changes and looks for a request.
    interval: Duration,
    /// Whether it looks only after a change. At a long interval, a watch costs as much.
    watches_requests: bool,
    /// How long a dead worker stays in the list.
    lease: Duration,
}

/// The workers of jobs have a group of their own: submitters read it, and `althing job drain` must
/// reach no other worker.
pub(crate) const JOB_WORKERS: RosterSection = RosterSection {
    group: "althing/job-workers",
    requests: "althing/job-drains/",
    first_pause: Duration::from_millis(200),
    interval: Duration::from_secs(1),
    watches_requests: true,
    lease: Duration::from_secs(15),
};
const OTHER_WORKERS: RosterSection = RosterSection {
    group: "althing/workers",
    requests: "althing/drains/",
    first_pause: Duration::from_secs(1),
    interval: Duration::from_secs(5),
    watches_requests: false,
    lease: Duration::from_secs(60),
};

/// What one worker has last published.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Entry {
    /// The name of its machine.
    pub machine: String,
    /// Its process ID.
    pub pid: u32,
    /// How many attempts it runs at once.
    pub slots: u32,
    /// Whether it stops after its running attempts.
    pub is_draining: bool,
    /// What it works for.
    pub sources: Vec<Source>,
    /// Its version of Althing.
    pub version: Option<String>,
    #[serde(skip)]
    request_key: String,
    #[serde(skip)]
    runs_jobs: bool,
}

/// A queue, job or schedule for which a worker runs attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Source {
    /// `queue`, `job` or `schedule`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The number of running attempts.
    pub running: usize,
    /// The ID of a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<u32>,
    /// How its last attempts have ended, for the tasks that fail or run most.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recent: Vec<Recent>,
    /// Those of its groups that have a limit or an error.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reports: Vec<GroupReport>,
}

/// A worker's last attempts at one task, at most 64.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Recent {
    /// `QUEUE/GROUP`.
    pub group: String,
    /// `None` for a worker with one handler.
    pub task: Option<String>,
    /// Those that have succeeded.
    pub done: u32,
    /// Those that have failed.
    pub failed: u32,
    /// Those that have failed since the last success.
    pub streak: u32,
    /// The line that best sums up the last failure's reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Returns the live workers, sorted by name.
///
/// # Errors
/// The engine has no groups, or fails the request.
pub async fn list(althing: &impl AsClient) -> Result<Vec<Entry>, Error> {
    let mut entries = Vec::new();
    for section in [&JOB_WORKERS, &OTHER_WORKERS] {
        for member in althing.as_client().group(section.group).members().await? {
            let Ok(entry) = serde_json::from_slice(&member.payload) else { continue };
            entries.push(Entry {
                request_key: section.drain_request_key(member.token),
                runs_jobs: section.group == JOB_WORKERS.group,
                ..entry
            });
        }
    }

    entries.sort_by_key(|entry| (entry.machine.clone(), entry.pid));
    Ok(entries)
}

/// Returns the [name](Entry::name) under which a worker of this process is listed.
#[doc(hidden)]
pub fn name_of(worker: &Worker) -> String {
    Entry { machine: worker.machine.to_string(), pid: std::process::id(), ..Entry::default() }
        .name()
}

/// Asks a [listed](list) worker to stop after its running attempts.
///
/// # Errors
/// The engine fails the request.
pub async fn drain(althing: &impl AsClient, worker: &Entry) -> Result<(), Error> {
    althing
        .as_client()
        .kv()
        .write(Write::put(&worker.request_key, "").ttl(DRAIN_REQUEST_TTL))
        .await
        .map(drop)
}

/// Returns whether a worker has yet to see its request to [drain]. A worker that is cut off leaves
/// the list too, so its absence does not prove that it has stopped.
///
/// # Errors
/// The engine fails the request.
pub async fn is_drain_pending(althing: &impl AsClient, worker: &Entry) -> Result<bool, Error> {
    Ok(althing.as_client().kv().get(&worker.request_key).await?.is_some())
}

impl Entry {
    /// Returns `MACHINE:PID`.
    pub fn name(&self) -> String {
        format!("{}:{}", self.machine, self.pid)
    }

    /// Returns whether it takes messages from this group.
    pub fn serves(&self, group: &GroupName) -> bool {
        self.sources.iter().flat_map(Source::groups).any(|served| served == *group)
    }

    /// Returns whether it works for jobs, or waits for one.
    pub const fn runs_jobs(&self) -> bool {
        self.runs_jobs
    }
}

impl Source {
    pub(crate) fn new(kind: &str, name: String) -> Self {
        Self { kind: kind.to_owned(), name, ..Self::default() }
    }

    /// Returns the groups that it takes messages from.
    pub fn groups(&self) -> impl Iterator<Item = GroupName> {
        let names = self.name.split(',').filter(|_| self.kind == "queue");
        names.filter_map(|name| name.parse().ok())
    }
}

impl RosterSection {
    fn drain_request_key(&self, worker: Token) -> String {
        format!("{}{worker}", self.requests)
    }
}

/// The sources of one worker.
#[derive(Debug, Default)]
pub(super) struct ListedSources {
    activities: Mutex<Vec<Weak<Activity>>>,
    publishers: Mutex<Vec<Weak<Publisher>>>,
}

#[derive(Debug)]
pub(super) struct Activity {
    source: Source,
    pub(super) running: AtomicUsize,
    pub(super) outcomes: Outcomes,
    /// Set for a queue.
    pub(super) reporter: OnceLock<Reporter>,
}

/// A worker's membership in one section of one engine. One of its sources at a time keeps that up.
#[derive(Debug)]
struct Publisher {
    client: Client,
    section: &'static RosterSection,
    guard: tokio::sync::Mutex<Option<Guard>>,
}

impl Publisher {
    /// Drains `worker` if an operator has asked for that, and confirms by deleting the request.
    async fn handle_drain_request(&self, membership: &Guard, worker: &Worker) -> Result<(), Error> {
        let kv = self.client.kv();
        let key = self.section.drain_request_key(membership.token());
        if kv.get(&key).await?.is_some() {
            // The drain can end the process, so the confirmation goes first.
            let _drain = scopeguard::guard((), |()| worker.slots.drain());
            kv.delete(&key).await?;
        }
        Ok(())
    }
}

impl ListedSources {
    pub(super) fn add(&self, source: Source) -> Arc<Activity> {
        let activity = Arc::new(Activity {
            source,
            running: AtomicUsize::new(0),
            outcomes: Outcomes::default(),
            reporter: OnceLock::new(),
        });

        let mut activities = self.activities.lock();
        activities.retain(|known| known.strong_count() > 0);
        activities.push(Arc::downgrade(&activity));
        activity
    }

    fn publisher(&self, client: &Client, section: &'static RosterSection) -> Arc<Publisher> {
        let mut publishers = self.publishers.lock();
        publishers.retain(|known| known.strong_count() > 0);
        let known = publishers.iter().filter_map(Weak::upgrade).find(|known| {
            known.client.is_same_connection(client) && known.section.group == section.group
        });

        known.unwrap_or_else(|| {
            let new = Arc::new(Publisher { client: client.clone(), section, guard: None.into() });
            publishers.push(Arc::downgrade(&new));
            new
        })
    }
}

impl Activity {
    const fn section(&self) -> &'static RosterSection {
        if self.source.id.is_some() { &JOB_WORKERS } else { &OTHER_WORKERS }
    }
}

/// Keeps a worker in the list.
pub(crate) struct Membership {
    worker: Worker,
    publisher: Arc<Publisher>,
    /// Returns the details of its jobs. Without it, they are listed like other sources.
    jobs: Option<Box<dyn Fn() -> Value + Send + Sync>>,
}

impl Membership {
    pub(super) fn new(worker: &Worker, client: &Client, activity: &Activity) -> Self {
        let publisher = worker.slots.listing.publisher(client, activity.section());
        Self { worker: worker.clone(), publisher, jobs: None }
    }

    #[cfg(feature = "jobs")]
    pub(crate) fn for_jobs(
        worker: &Worker,
        client: &Client,
        jobs: Option<Box<dyn Fn() -> Value + Send + Sync>>,
    ) -> Self {
        let publisher = worker.slots.listing.publisher(client, &JOB_WORKERS);
        Self { worker: worker.clone(), publisher, jobs }
    }

    /// Stays in the list until `work` ends.
    pub(crate) async fn stay_listed_during<T>(self, work: impl Future<Output = T>) -> T {
        let result = tokio::select! {
            biased;
            never = self.stay_listed() => match never {},
            result = work => result,
        };
        self.leave().await;
        result
    }

    #[compile_once]
    pub(crate) async fn stay_listed(&self) -> Infallible {
        if !self.worker.is_listed {
            pending::<!>().await;
        }

        let section = self.publisher.section;
        let mut guard = self.publisher.guard.lock().await;
        let mut published = Vec::new();
        sleep(section.first_pause).await;

        loop {
            let joined = self.join_unless_listed(&mut guard, &mut published).await;
            match (joined, &*guard) {
                (Ok(()), Some(guard)) => tokio::select! {
                    biased;
                    () = self.publish_until_lost(guard, &mut published) => {}
                    never = self.obey_drain_requests(guard) => match never {},
                },
                (Err(error), _) if error.kind() == ErrorKind::Unsupported => {
                    pending::<!>().await;
                }
                (joined, _) => {
                    log_failure(joined);
                    sleep(section.interval).await;
                }
            }
        }
    }

    /// Leaves the list, unless the worker has another source there.
    #[compile_once]
    async fn leave(self) {
        let Some(mut publisher) = Arc::into_inner(self.publisher) else { return };
        let Some(guard) = publisher.guard.get_mut().take() else { return };

        let leave = async {
            publisher.handle_drain_request(&guard, &self.worker).await?;
            guard.release().await
        };
        let _ = timeout(LEAVE_TIMEOUT, leave).await;
    }

    async fn join_unless_listed(
        &self,
        guard: &mut Option<Guard>,
        published: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let Publisher { client, section, .. } = &*self.publisher;

        // A request can have come for a membership that has expired since.
        if let Some(guard) = guard {
            self.publisher.handle_drain_request(guard, &self.worker).await?;
        }
        guard.take_if(|guard| guard.check().is_err());

        if guard.is_none() {
            *published = self.payload();
            let group = client.group(section.group);
            *guard = Some(group.join(&published).lease(section.lease).await?);
        }
        Ok(())
    }

    async fn publish_until_lost(&self, guard: &Guard, published: &mut Vec<u8>) {
        loop {
            sleep(self.publisher.section.interval).await;
            if guard.check().is_err() {
                return;
            }

            let payload = self.payload();
            if payload != *published {
                log_failure(guard.set_payload(&payload).await.map(|()| *published = payload));
            }
        }
    }

    async fn obey_drain_requests(&self, guard: &Guard) -> Infallible {
        let Publisher { client, section, .. } = &*self.publisher;
        let mut watch = client.kv().watch(&section.drain_request_key(guard.token()));
        let mut has_failed = false;
        loop {
            if section.watches_requests && !has_failed {
                watch.changed_at_most_every(section.interval).await;
            } else {
                sleep(section.interval).await;
            }

            let handled = self.publisher.handle_drain_request(guard, &self.worker).await;
            has_failed = handled.is_err();
            log_failure(handled);
        }
    }

    fn payload(&self) -> Vec<u8> {
        let Worker { slots, machine, .. } = &self.worker;
        let group = self.publisher.section.group;

        let activities = slots.listing.activities.lock().clone();
        let sources = activities
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|activity| activity.section().group == group)
            .map(|activity| Source {
                running: activity.running.load(Ordering::Relaxed),
                recent: activity.outcomes.recent(),
                reports: activity.reporter.get().map(Reporter::reports).unwrap_or_default(),
                ..activity.source.clone()
            });

        let mut entry = json!(Entry {
            machine: machine.to_string(),
            pid: std::process::id(),
            slots: slots.count,
            is_draining: slots.is_draining(),
            sources: sources.collect(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            ..Entry::default()
        });

        if group == JOB_WORKERS.group {
            entry["jobs"] =
                self.jobs.as_ref().map_or_else(|| entry["sources"].clone(), |jobs| jobs());
        }
        entry.to_string().into_bytes()
    }
}

fn log_failure(result: Result<(), Error>) {
    if let Err(error) = result {
        logging::debug!(%error, "cannot update the list of workers");
    }
}
