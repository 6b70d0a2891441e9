//! The settings of a job, which its submitter chooses for all workers.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Status;

/// The settings of a job with inputs of the type `I`.
pub struct Options<I> {
    pub(super) settings: Settings,
    pub(super) sticky_key: Option<Arc<StickyKey<I>>>,
    pub(super) on_accepted: Option<Arc<dyn Fn() + Send + Sync>>,
    pub(super) appends: bool,
}

type StickyKey<I> = dyn Fn(&I) -> Vec<u8> + Send + Sync;

/// The part of the options that is stored with the job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) lease: Duration,
    pub(super) retention: Duration,
    pub(super) after: Option<String>,
    pub(super) halt: Option<Halt>,
    pub(super) description: serde_json::Value,
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub(super) parameters: serde_json::Value,
}

impl<I> Default for Options<I> {
    fn default() -> Self {
        let settings = Settings {
            lease: Duration::from_secs(15),
            retention: Duration::from_secs(7 * 24 * 3600),
            after: None,
            halt: None,
            description: serde_json::Value::Null,
            parameters: serde_json::Value::Null,
        };
        Self { settings, sticky_key: None, on_accepted: None, appends: false }
    }
}

impl<I> Options<I> {
    /// Sets how long the tasks of a dead worker wait before they start elsewhere. The default is 15
    /// seconds. The lease renews itself, so a task may take days.
    #[must_use]
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.settings.lease = lease;
        self
    }

    /// Sets how long a result is kept after its task is done. The default is 7 days. Failed tasks
    /// stay until the job is deleted.
    #[must_use]
    pub const fn retention(mut self, retention: Duration) -> Self {
        self.settings.retention = retention;
        self
    }

    /// Makes workers wait until all tasks of the job `name` have succeeded.
    #[must_use]
    pub fn after(mut self, name: impl Into<String>) -> Self {
        self.settings.after = Some(name.into());
        self
    }

    /// Stops the job early. Its open tasks stay, and [`Job::retry`](super::Job::retry) continues.
    #[must_use]
    pub const fn halt(mut self, halt: Halt) -> Self {
        self.settings.halt = Some(halt);
        self
    }

    /// Runs inputs with the same key on the same machine, while the set of machines is unchanged.
    /// The keys fall into 32 partitions, so at most 32 machines get work.
    #[must_use]
    pub fn sticky(mut self, key: impl Fn(&I) -> Vec<u8> + Send + Sync + 'static) -> Self {
        self.sticky_key = Some(Arc::new(key));
        self
    }

    /// Stores what the job does, for [`Status::description`]. A later submission must match.
    #[must_use]
    pub fn description(mut self, description: serde_json::Value) -> Self {
        self.settings.description = description;
        self
    }

    /// Stores how tasks run, for [`Status::parameters`]. A later submission replaces them.
    #[must_use]
    pub fn parameters(mut self, parameters: serde_json::Value) -> Self {
        self.settings.parameters = parameters;
        self
    }

    /// Adds the inputs after those of a [reopened](super::Job::reopen) job, and compares none. On a
    /// full store it waits, because its submitter already has tasks running.
    #[doc(hidden)]
    #[must_use]
    pub const fn appending(mut self) -> Self {
        self.appends = true;
        self
    }

    /// Calls `notify` once, when the inputs of an existing job have matched and its state includes
    /// this submission. Until then it can look finished. The inputs need not end for that.
    #[must_use]
    pub fn on_accepted(mut self, notify: impl Fn() + Send + Sync + 'static) -> Self {
        self.on_accepted = Some(Arc::new(notify));
        self
    }
}

impl<I> fmt::Debug for Options<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// When a job stops early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halt {
    /// The tasks that count.
    pub on: HaltOn,
    /// How many of them stop the job.
    pub threshold: Threshold,
    /// Whether running tasks are stopped too. Otherwise they finish.
    pub is_immediate: bool,
}

/// The tasks that count towards a [`Halt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HaltOn {
    /// The failed ones.
    Failure,
    /// The successful ones.
    Success,
    /// Both.
    Either,
}

/// A number of tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Threshold {
    /// This many.
    Count(u64),
    /// This share of all tasks. It applies once all inputs are submitted.
    Percent(u8),
}

impl Halt {
    pub(super) const fn counts_outcome(self, has_failed: bool) -> bool {
        match self.on {
            HaltOn::Failure => has_failed,
            HaltOn::Success => !has_failed,
            HaltOn::Either => true,
        }
    }

    /// `continued_at` has the numbers of done and of failed tasks at the job's last halt.
    pub(super) fn is_reached(self, status: &Status, continued_at: (u64, u64)) -> bool {
        let count_of = |(done, failed)| match self.on {
            HaltOn::Failure => failed,
            HaltOn::Success => done,
            HaltOn::Either => done + failed,
        };
        let count: u64 = count_of((status.done, status.failed));
        match self.threshold {
            _ if count <= count_of(continued_at) => false,
            Threshold::Count(limit) => count >= limit,
            Threshold::Percent(percent) => {
                status.total.is_some_and(|total| count * 100 >= total * u64::from(percent))
            }
        }
    }
}
