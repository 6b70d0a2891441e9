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

use super::colleagues::OtherMachines;
use crate::protocol::JobPlan;

/// The least number of attempts of a task whose files did not fit the disk. Its command has not
/// run.
const DISK_FULL_TRIES_MIN: u32 = 3;
/// How long a healthy machine leaves a task to others, which may be busy for much longer.
const DECLINE_TIME_MAX: Duration = Duration::from_secs(60);
/// The number of declined tasks that a machine remembers.
const DECLINED_TASKS_MAX: usize = 10_000;
const HISTORY_TTL: Duration = Duration::from_hours(7 * 24);

pub(super) struct Retries {
    colleagues: Arc<OtherMachines>,
    tries: u32,
    has_histories: bool,
    declined: Mutex<DeclinedTasks>,
}

/// The failures of one task so far.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct FailureHistory {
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
pub(super) enum RetryLocation {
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
struct DeclinedTasks {
    since: BTreeMap<u64, Instant>,
    /// Those since the machine has last accepted a task.
    recent: BTreeSet<u64>,
}

impl Retries {
    pub(super) fn new(colleagues: Arc<OtherMachines>, plan: &JobPlan) -> Self {
        let tries = plan.parameters.tries.unwrap_or(1);
        let has_histories = tries > 1 || plan.description.files.is_some();
        Self { colleagues, tries, has_histories, declined: Mutex::default() }
    }

    pub(super) async fn read_history(&self, index: u64) -> FailureHistory {
        if self.has_histories
            && let Ok(Some(entry)) = self.colleagues.member.client.kv().get(&self.key(index)).await
            && let Ok(stored) = serde_json::from_slice(&entry.value)
        {
            return FailureHistory { index, is_stored: true, ..stored };
        }
        FailureHistory { index, ..FailureHistory::default() }
    }

    /// Returns `None` if this machine should run the task.
    pub(super) async fn leave_to_other_machine(
        &self,
        history: &FailureHistory,
        is_failing: bool,
    ) -> Option<Decline> {
        let is_unwanted = history.machines.contains(&self.colleagues.member.name)
            || is_failing && history.is_stored;
        let declines = is_unwanted && self.has_better_machine(history, is_failing).await;

        let mut declined = self.declined.lock();
        if declined.since.len() >= DECLINED_TASKS_MAX {
            *declined = DeclinedTasks::default();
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

    pub(super) async fn record_failure_and_route(
        &self,
        history: &mut FailureHistory,
        is_failing: bool,
    ) -> RetryLocation {
        history.failures += 1;
        history.machines.insert(self.colleagues.member.name.clone());

        if history.failures
            >= self.tries.max(if history.lacked_room { DISK_FULL_TRIES_MIN } else { 1 })
        {
            return RetryLocation::Nowhere;
        }

        if !self.has_better_machine(history, is_failing).await {
            return RetryLocation::Here;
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
            .map_or(RetryLocation::Here, |_| RetryLocation::Elsewhere)
    }

    /// Lets `job retry` start with all attempts.
    pub(super) async fn delete_history(&self, history: &FailureHistory) {
        if history.is_stored {
            // The key expires.
            let _ = self.colleagues.member.client.kv().delete(&self.key(history.index)).await;
        }
    }

    async fn has_better_machine(&self, history: &FailureHistory, is_failing: bool) -> bool {
        let healthy = Box::pin(self.colleagues.cached_snapshot()).await.healthy;
        healthy.iter().any(|name| is_failing || !history.machines.contains(name))
    }

    fn key(&self, index: u64) -> String {
        format!("{}tasks/{index}", self.colleagues.prefix)
    }
}
