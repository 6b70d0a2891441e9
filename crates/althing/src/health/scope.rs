//! What a report covers, and how patient it is.

use std::time::Duration;

use crate::EngineUrl;
use crate::queue::GroupName;

/// The servers of one application.
#[derive(Clone)]
#[non_exhaustive]
pub struct Scope {
    /// The engine.
    pub engine: EngineUrl,
    /// The URL of the database that has the outbox.
    pub outbox: Option<String>,
    /// The name and URL of each database that can have transactions in doubt.
    pub databases: Vec<(String, String)>,
    /// The groups to check if the engine cannot list its own.
    pub queues: Vec<GroupName>,
    /// From when something needs a person.
    pub thresholds: Thresholds,
    /// The time after which a part counts as unreadable.
    pub timeout: Duration,
}

/// From when something needs a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Thresholds {
    /// The wait of a ready message, a due tick or the waiter of a lock.
    pub wait: Duration,
    /// The duration of an attempt without a time limit, and of a saga.
    pub attempt: Duration,
}

impl Scope {
    /// Covers only this engine.
    pub const fn new(engine: EngineUrl) -> Self {
        Self {
            engine,
            outbox: None,
            databases: Vec::new(),
            queues: Vec::new(),
            thresholds: Thresholds::DEFAULT,
            timeout: Duration::from_secs(5),
        }
    }
}

impl Thresholds {
    /// A wait of one minute, and an attempt of ten.
    pub const DEFAULT: Self =
        Self { wait: Duration::from_secs(60), attempt: Duration::from_secs(600) };

    /// Returns the wait of what usually takes milliseconds, such as a row of the outbox.
    pub fn short_wait(&self) -> Duration {
        self.wait / 6
    }

    /// Returns from when an attempt with this time limit is long.
    pub(super) fn long_attempt_threshold(&self, time_limit: Option<Duration>) -> Duration {
        time_limit.map_or(self.attempt, |limit| limit.saturating_add(self.wait))
    }
}
