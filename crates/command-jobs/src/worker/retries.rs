//! Sends the next attempt of a failed command to another machine.
//!
//! The task goes back to its queue, and a key says where it has failed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Write;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::colleagues::Colleagues;
use crate::protocol::Plan;

/// The least number of attempts of a task whose files did not fit the disk. Its command has not
/// run.
const TRIES_FOR_ROOM: u32 = 3;
/// How long a healthy machine leaves a task to others, which may be busy for much longer.
const DECLINE_TIME_MAX: Duration = Duration::from_secs(60);
/// The number of declined tasks that a machine remembers.
const DECLINED_MAX: usize = 10_000;
const HISTORY_TTL: Duration = Duration::from_hours(7 * 24);

pub(super) struct Retries {
    colleagues: Arc<Colleagues>,
    tries: u32,
    has_histories: bool,
    declined: Mutex<Declined>,
}

/// The failures of one task so far.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct History {
    failures: u32,
    machines: BTreeSet<String>,
    pub(super) lacked_room: bool,
    #[serde(skip)]
    index: u64,
    #[serde(skip)]
    is_stored: bool,
}

/// Where the next attempt of a failed task runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Here,
    Elsewhere,
    Nowhere,
}

/// A machine's decision to leave a task to another one.
pub(super) struct Decline {
    /// Whether the machine has found nothing else to do since it last declined this task.
    pub(super) is_idle: bool,
}

/// The tasks that a machine has left to others.
#[derive(Default)]
struct Declined {
    since: BTreeMap<u64, Instant>,
    /// Those since the machine has last accepted a task.
    recent: BTreeSet<u64>,
}

impl Retries {
    pub(super) fn new(colleagues: Arc<Colleagues>, plan: &Plan) -> Self {
        let tries = plan.parameters.tries.unwrap_or(1);
        let has_histories = tries > 1 || plan.description.files.is_some();
        Self { colleagues, tries, has_histories, declined: Mutex::default() }
    }

    pub(super) async fn read(&self, index: u64) -> History {
        if self.has_histories
            && let Ok(Some(entry)) = self.colleagues.member.client.kv().get(&self.key(index)).await
            && let Ok(stored) = serde_json::from_slice(&entry.value)
        {
            return History { index, is_stored: true, ..stored };
        }
        History { index, ..History::default() }
    }

    /// Returns `None` if this machine should run the task.
    pub(super) async fn decline(&self, history: &History, is_failing: bool) -> Option<Decline> {
        let is_unwanted = history.machines.contains(&self.colleagues.member.name)
            || is_failing && history.is_stored;
        let declines = is_unwanted && self.has_better_machine(history, is_failing).await;

        let mut declined = self.declined.lock();
        if declined.since.len() >= DECLINED_MAX {
            *declined = Declined::default();
        }

        if declines {
            let since = *declined.since.entry(history.index).or_insert_with(Instant::now);
            if is_failing || since.elapsed() < DECLINE_TIME_MAX {
                return Some(Decline { is_idle: !declined.recent.insert(history.index) });
            }
        }

        declined.recent.clear();
        None
    }

    pub(super) async fn after_failure(&self, history: &mut History, is_failing: bool) -> Next {
        history.failures += 1;
        history.machines.insert(self.colleagues.member.name.clone());

        if history.failures >= self.tries.max(if history.lacked_room { TRIES_FOR_ROOM } else { 1 })
        {
            return Next::Nowhere;
        }

        if !self.has_better_machine(history, is_failing).await {
            return Next::Here;
        }

        history.is_stored = true;
        let write =
            Write::put(self.key(history.index), json!(history).to_string()).ttl(HISTORY_TTL);
        self.colleagues
            .member
            .client
            .kv()
            .write(write)
            .await
            .map_or(Next::Here, |_| Next::Elsewhere)
    }

    /// Lets `job retry` start with all attempts.
    pub(super) async fn forget(&self, history: &History) {
        if history.is_stored {
            // The key expires.
            let _ = self.colleagues.member.client.kv().delete(&self.key(history.index)).await;
        }
    }

    async fn has_better_machine(&self, history: &History, is_failing: bool) -> bool {
        let healthy = Box::pin(self.colleagues.read()).await.healthy;
        healthy.iter().any(|name| is_failing || !history.machines.contains(name))
    }

    fn key(&self, index: u64) -> String {
        format!("{}tasks/{index}", self.colleagues.prefix)
    }
}
