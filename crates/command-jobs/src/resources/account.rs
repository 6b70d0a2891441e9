//! The one account of a machine's resources, which all workers of a user share.
//!
//! Each running task, and the first waiting task of each job, is a locked file in one folder. The
//! kernel drops the lock of a dead worker. A task also leaves room for those that have waited
//! longer, so small tasks do not starve a large one.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use althing_process::blocking;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use tokio::sync::Mutex;

use super::{Capacity, GPU_VARIABLE, Resources};
use crate::scratch::create_own_folder;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long a job keeps its place in the line while its task is offered to other machines.
const QUEUE_PLACE_RETENTION: Duration = Duration::from_secs(3);

/// The access of one job to the account.
pub(crate) struct ResourceLedger {
    capacity: Capacity,
    needs: Resources,
    waiting: Mutex<Option<ResourceGrant>>,
}

/// An entry of the account, until it is dropped.
pub(crate) struct ResourceGrant {
    entry: Entry,
    _file: NamedTempFile,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    scope: String,
    needs: Resources,
    state: State,
}

#[derive(Serialize, Deserialize)]
enum State {
    Waiting { since: SystemTime, until: SystemTime },
    Running { gpus: Vec<String> },
}

impl ResourceLedger {
    pub(crate) fn new(capacity: Capacity, needs: Resources) -> Self {
        Self { capacity, needs, waiting: Mutex::new(None) }
    }

    /// Waits for the resources of one task. A cancelled call keeps its place for the next.
    pub(crate) async fn acquire(&self) -> Result<ResourceGrant, String> {
        let mut waiting = self.waiting.lock().await;
        loop {
            let since = waiting.as_ref().and_then(|grant| grant.entry.waits_since());
            let since = since.unwrap_or_else(SystemTime::now);
            let capacity = self.capacity.clone();
            let needs = self.needs;

            match blocking(move || register_task(&folder(), &capacity, needs, since)).await {
                Ok(grant) if matches!(grant.entry.state, State::Running { .. }) => {
                    *waiting = None;
                    return Ok(grant);
                }
                Ok(place) => *waiting = Some(place),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => {
                    return Err(format!("cannot count resources in {:?}: {error}", folder()));
                }
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl ResourceGrant {
    pub(crate) fn variables(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.entry.needs.variables().map(|name| match name {
            GPU_VARIABLE => (name, self.entry.gpus().join(",")),
            _ => (name, self.entry.needs.cores.to_string()),
        })
    }
}

impl Entry {
    fn waits_since(&self) -> Option<SystemTime> {
        match self.state {
            State::Waiting { since, until } if until > SystemTime::now() => Some(since),
            _ => None,
        }
    }

    fn gpus(&self) -> &[String] {
        match &self.state {
            State::Running { gpus } => gpus,
            State::Waiting { .. } => &[],
        }
    }
}

/// Returns the folder of the account. It is not in `TMPDIR`, which can differ between the workers
/// of a machine.
fn folder() -> PathBuf {
    format!("/tmp/althing-resources-{}", rustix::process::geteuid().as_raw()).into()
}

/// Adds a running task if it fits, or else a waiting task.
fn register_task(
    folder: &Path,
    capacity: &Capacity,
    needs: Resources,
    since: SystemTime,
) -> io::Result<ResourceGrant> {
    create_own_folder(folder)?;
    // A suspended worker can hold this lock, so no thread waits for it.
    let turn = File::open(folder)?;
    turn.try_lock()?;

    let mut ahead = prune_and_read_entries(folder)?;
    ahead.retain(|entry| {
        let is_running = matches!(entry.state, State::Running { .. });
        entry.scope == capacity.scope
            && (is_running || entry.waits_since().is_some_and(|earlier| earlier < since))
    });

    let state = match gpus_if_it_fits(capacity, needs, &ahead) {
        Some(gpus) => State::Running { gpus },
        None => State::Waiting { since, until: SystemTime::now() + QUEUE_PLACE_RETENTION },
    };
    let entry = Entry { scope: capacity.scope.clone(), needs, state };

    let file = NamedTempFile::new_in(folder)?;
    file.as_file().try_lock()?;
    fs::write(&file, serde_json::to_vec(&entry)?)?;
    Ok(ResourceGrant { entry, _file: file })
}

/// Returns the GPUs of a task that fits beside those `ahead`.
fn gpus_if_it_fits(capacity: &Capacity, needs: Resources, ahead: &[Entry]) -> Option<Vec<String>> {
    let sum = |amount: fn(Resources) -> u64| {
        ahead.iter().map(|entry| amount(entry.needs)).fold(amount(needs), u64::saturating_add)
    };
    let has_cores = sum(|needs| needs.cores.into()) <= capacity.cores.into();
    let has_memory =
        needs.memory_bytes == 0 || sum(|needs| needs.memory_bytes) <= capacity.memory_bytes;

    let mut free = capacity.gpus.clone();
    // A GPU that is listed twice runs two tasks.
    for used in ahead.iter().flat_map(Entry::gpus) {
        free.iter().position(|gpu| gpu == used).map(|at| free.remove(at));
    }

    let count = |needs: Resources| needs.gpus.unwrap_or(0) as usize;
    let awaited = ahead.iter().map(|entry| count(entry.needs) - entry.gpus().len()).sum();
    let gpus = Vec::from_iter(free.into_iter().skip(awaited).take(count(needs)));

    (has_cores && has_memory && gpus.len() == count(needs)).then_some(gpus)
}

fn prune_and_read_entries(folder: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for found in folder.read_dir()? {
        let path = found?.path();
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        match file.try_lock() {
            Ok(()) => drop(fs::remove_file(path)),
            Err(TryLockError::WouldBlock) => {
                entries.push(serde_json::from_str(&io::read_to_string(file)?)?)
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Ok(entries)
}

#[test]
fn a_small_task_leaves_room_for_a_large_task_that_waits() {
    let gpus = ["4", "5", "6"].map(String::from).to_vec();
    let capacity =
        Capacity { scope: String::new(), own_cores: 8, cores: 8, gpus, memory_bytes: 10 };
    let needs = |cores, gpus, memory_bytes| Resources { cores, gpus: Some(gpus), memory_bytes };
    let entry = |needs, state| Entry { scope: String::new(), needs, state };
    let now = SystemTime::now();
    let ahead = [
        entry(needs(2, 1, 6), State::Running { gpus: vec!["5".into()] }),
        entry(needs(2, 3, 0), State::Waiting { since: now, until: now }),
    ];
    assert_eq!(
        gpus_if_it_fits(&capacity, needs(6, 2, 4), &ahead[..1]),
        Some(vec!["4".into(), "6".into()])
    );
    assert_eq!(gpus_if_it_fits(&capacity, needs(4, 0, 0), &ahead), Some(Vec::new()));
    for too_much in [needs(5, 0, 0), needs(1, 1, 0), needs(1, 0, 5)] {
        assert_eq!(gpus_if_it_fits(&capacity, too_much, &ahead), None, "{too_much:?}");
    }
}
