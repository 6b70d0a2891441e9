//! The worker, which runs all work under a lease: messages, tasks, jobs and ticks.
//!
//! `althing::work` has the documentation for users.

mod attempt;
mod consuming;
mod ending;
mod failure;
mod interrupt;
mod metrics;
mod outcomes;
mod outputs;
pub mod roster;
mod run;
mod slots;

use std::sync::Arc;
use std::time::Duration;

pub use attempt::Attempt;
pub use consuming::Consuming;
pub use ending::{Concluder, Conclusion, Verdict};
pub use failure::{Failure, FailureAction};
pub use interrupt::{Ending, Interrupt};
pub use outputs::Outputs;
#[cfg(any(feature = "jobs", feature = "schedules"))]
pub(crate) use run::{AttemptEnd, AttemptLimits, SourceRunner, spawn_aborting_on_drop};
pub use slots::Slots;

use self::slots::Phase;
use crate::queue::Consumer;

/// Runs attempts from any number of sources. Clones share the slots and the stop.
#[derive(Clone, Debug)]
#[must_use = "give it a source, as with `consume`"]
pub struct Worker {
    pub(crate) slots: Slots,
    pub(crate) machine: Arc<str>,
    grace: Duration,
    cleanup: Duration,
    is_listed: bool,
}

impl Default for Worker {
    /// Returns a worker with one slot for each core that the process may use.
    fn default() -> Self {
        Self::new(Slots::cores())
    }
}

impl Worker {
    /// Returns a worker that runs this many attempts at a time.
    pub fn new(slots: impl Into<Slots>) -> Self {
        Self {
            slots: slots.into(),
            machine: althing_os::host_name().into(),
            grace: Duration::MAX,
            cleanup: Duration::ZERO,
            is_listed: true,
        }
    }

    /// Sets how long a stop waits for the running attempts, before it interrupts them. There is no
    /// limit by default.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Sets how long an attempt may clean up after its [`Interrupt`], before it is cancelled. The
    /// default is zero. The time never lasts beyond the lease.
    pub fn cleanup(self, cleanup: Duration) -> Self {
        Self { cleanup, ..self }
    }

    /// Sets the name in the [`roster`] and in records. The default is the host name.
    pub fn machine(self, name: &str) -> Self {
        Self { machine: name.into(), ..self }
    }

    /// Stays out of the [`roster`], because it acts for a process that is listed itself.
    #[doc(hidden)]
    pub fn unlisted(self) -> Self {
        Self { is_listed: false, ..self }
    }

    /// Prepares to work on the messages of `consumer`.
    pub fn consume(&self, consumer: Consumer) -> Consuming {
        Consuming::new(self.clone(), consumer)
    }

    /// Starts no further attempt, and gives the running ones the grace time.
    pub fn stop(&self) {
        self.slots.advance_to(Phase::Stopping);
    }

    /// Stops without the rest of the grace time. The running work goes back, and costs no attempt.
    pub fn interrupt(&self) {
        self.slots.advance_to(Phase::Interrupted);
    }

    /// Resolves after [`Self::stop`] or [`Self::interrupt`].
    pub async fn stopping(&self) {
        self.slots.wait_for_phase(Phase::Stopping).await;
    }

    /// Resolves when the grace time after a stop is over.
    #[doc(hidden)]
    pub async fn out_of_grace(&self) {
        self.stopping().await;
        self.wait_out_grace().await;
    }

    async fn wait_out_grace(&self) {
        if !self.grace.is_zero() {
            let _ = tokio::time::timeout(self.grace, self.slots.wait_for_phase(Phase::Interrupted))
                .await;
        }
    }

    /// Returns the slots, which tell whether it is draining or busy.
    pub const fn slots(&self) -> &Slots {
        &self.slots
    }
}
