//! The deliveries that have a time limit. The consumer itself fails one that exceeds it, because
//! its handler may be blocked for good.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::clock;

use super::engine::{GroupName, Outcome, Receipt};
use super::rules::{FailedAttempt, overdue_reason};

/// How long after its time limit a holder can still end a delivery itself.
const TIME_LIMIT_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Deadlines(BTreeMap<Receipt, Deadline>);

#[derive(Debug)]
pub(super) struct Deadline {
    /// When the delivery began, by [`clock::now`].
    pub(super) start: Duration,
    pub(super) limit: Duration,
    /// The time that its worker gives it after the limit.
    pub(super) cleanup: Duration,
    pub(super) id: Option<String>,
    pub(super) attempt: u32,
    /// See [`FailedAttempt::delay`].
    pub(super) delay: Option<Duration>,
}

impl Deadlines {
    pub(super) fn insert(&mut self, receipt: Receipt, deadline: Deadline) {
        self.0.insert(receipt, deadline);
    }

    /// Returns `false` if the delivery has already failed for its time limit.
    pub(super) fn remove(&mut self, receipt: Receipt) -> bool {
        self.0.remove(&receipt).is_some()
    }

    pub(super) fn allow_cleanup(&mut self, receipt: Receipt, cleanup: Duration) {
        self.0.entry(receipt).and_modify(|deadline| deadline.cleanup = cleanup);
    }

    pub(super) fn take_overdue(&mut self) -> Vec<(Receipt, Deadline)> {
        let is_overdue = |deadline: &Deadline| {
            clock::since(deadline.start)
                > deadline.limit.saturating_add(deadline.cleanup).saturating_add(TIME_LIMIT_GRACE)
        };
        self.0.extract_if(.., |_, deadline| is_overdue(deadline)).collect()
    }
}

impl Deadline {
    /// Logs the failure, and returns its outcome.
    pub(super) fn log_and_build_outcome(&self, queue: &GroupName) -> Outcome {
        let id = self.id.as_deref();
        let reason = &overdue_reason(self.limit);
        FailedAttempt { id, attempt: self.attempt, reason, delay: self.delay }
            .log_and_build_outcome(Some(queue))
    }
}
