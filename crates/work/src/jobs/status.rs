//! The progress of a job.

use std::time::Duration;

use super::record::{Record, RunState};
use crate::queue::Counts;

/// The state of a job, and its tasks by state.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Status {
    /// The job's name.
    pub name: String,
    /// Distinguishes the job from earlier ones of the same name.
    pub id: u32,
    /// Where the job stands.
    pub phase: Phase,
    /// The number of inputs, once all are submitted.
    pub total: Option<u64>,
    /// The tasks that have succeeded.
    pub done: u64,
    /// The tasks that have failed, or have killed their worker three times.
    pub failed: u64,
    /// The tasks that workers hold.
    pub running: u64,
    /// The tasks that wait for a worker.
    pub open: u64,
    /// The tasks that a cancellation or a purge has deleted.
    pub cancelled: u64,
    /// How long a result is kept after its task is done.
    pub retention: Duration,
    /// The job that must succeed first.
    pub after: Option<String>,
    /// Whether [keys](super::Options::sticky) choose the machines of its tasks.
    pub is_sticky: bool,
    /// See [`Options::description`](super::Options::description).
    pub description: serde_json::Value,
    /// See [`Options::parameters`](super::Options::parameters).
    pub parameters: serde_json::Value,
}

/// Where a job stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// More inputs may come. If their submitter has died, submit them again.
    Submitting,
    /// All inputs are submitted, and some have no result.
    Running,
    /// No task is left. Every input has a result, unless tasks are [missing](Status::missing).
    Finished,
    /// The job's [`Halt`](super::Halt) has stopped it, and no task is running.
    Halted,
    /// The job was cancelled.
    Cancelled,
}

impl Phase {
    /// Returns whether no more results come without a further command.
    pub const fn has_stopped(self) -> bool {
        matches!(self, Self::Finished | Self::Halted | Self::Cancelled)
    }

    /// Returns the name in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Submitting => "submitting",
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Halted => "halted",
            Self::Cancelled => "cancelled",
        }
    }
}

impl Status {
    pub(super) fn new(name: &str, record: &Record, partitions: &[Counts]) -> Self {
        let sum = |count: fn(&Counts) -> u64| partitions.iter().map(count).sum::<u64>();
        let running = sum(|counts| counts.leased);
        let open = sum(|counts| counts.ready + counts.delayed);

        let phase = match record.control {
            RunState::Cancelled => Phase::Cancelled,
            _ if record.is_complete && running + open == 0 => Phase::Finished,
            RunState::Draining | RunState::Halted if running == 0 => Phase::Halted,
            _ if record.is_complete => Phase::Running,
            _ => Phase::Submitting,
        };

        Self {
            name: name.to_owned(),
            id: record.id,
            phase,
            total: record.is_complete.then_some(record.stored),
            done: sum(|counts| counts.done),
            failed: sum(|counts| counts.dead),
            running,
            open,
            cancelled: sum(|counts| counts.purged),
            retention: record.settings.retention,
            after: record.settings.after.clone(),
            is_sticky: record.partitions > 1,
            description: record.settings.description.clone(),
            parameters: record.settings.parameters.clone(),
        }
    }

    /// Returns whether every input has a successful result.
    pub fn has_succeeded(&self) -> bool {
        self.phase == Phase::Finished && self.failed == 0 && self.total == Some(self.done)
    }

    /// Returns how many inputs of a finished job have no result, because their tasks were purged
    /// or the engine has lost them.
    pub fn missing(&self) -> u64 {
        let total = self.total.filter(|_| self.phase == Phase::Finished);
        total.unwrap_or(0).saturating_sub(self.done + self.failed)
    }
}
