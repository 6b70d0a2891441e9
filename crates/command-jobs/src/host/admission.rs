//! Decides whether a task that is claimed can start on this machine now.

use std::time::Duration;

use althing_work::work::Slots;
use futures_util::future::OptionFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use super::Host;
use crate::protocol::{AttemptError, JobPlan, RunOrder};
use crate::resources::{Capacity, Declared, GPU_VARIABLE, ResourceGrant, ResourceLedger};

/// How long a task waits here, before other machines get the chance to run it.
const LOCAL_WAIT_MAX: Duration = Duration::from_secs(2);
/// A number of permits that exceeds the slots of any worker.
const UNLIMITED_PERMITS: u32 = 1 << 20;

/// What limits the tasks of one job.
pub(crate) struct TaskLimits {
    pub(super) cores: u32,
    pub(super) tasks_max: u32,
    account: Option<ResourceLedger>,
    /// Each task takes one permit, and a task that must run alone takes all.
    sharing: Semaphore,
}

/// What a task holds while it runs.
pub(crate) struct TaskPermits<'a> {
    pub(super) grant: Option<ResourceGrant>,
    _slot: Option<OwnedSemaphorePermit>,
    _sharing: SemaphorePermit<'a>,
}

impl TaskLimits {
    /// Fails if a task does not fit even on the idle machine.
    pub(super) async fn new(host: &Host, plan: &JobPlan) -> Result<Self, String> {
        let own = host.settings.declared;
        let declared = Declared { cores: plan.cores.or(own.cores), ..own };
        let sharing = Semaphore::new(UNLIMITED_PERMITS as usize);
        let open =
            Self { cores: declared.cores(), tasks_max: UNLIMITED_PERMITS, account: None, sharing };
        let Some(needs) = plan.parameters.resources else { return Ok(open) };

        let gpus = plan.description.environment.get(GPU_VARIABLE);
        let gpus = gpus.map(|list| String::from_utf8_lossy(&list.0).into_owned());
        let capacity = Capacity::detect(&host.settings.name, declared, gpus, needs).await;
        let tasks_max = capacity.tasks_max(needs)?.min(UNLIMITED_PERMITS);
        Ok(Self { tasks_max, account: Some(ResourceLedger::new(capacity, needs)), ..open })
    }

    /// Also takes one of `slots`, for a task that has none yet.
    pub(crate) async fn admit(
        &self,
        order: &RunOrder,
        slots: Option<&Slots>,
        stop: impl Future<Output = ()>,
    ) -> Result<TaskPermits<'_>, AttemptError> {
        let admit = async {
            let count = if order.runs_alone { UNLIMITED_PERMITS } else { 1 };
            let sharing = self.sharing.acquire_many(count).await.expect("it is never closed");

            let take = async {
                let slot = OptionFuture::from(slots.map(|slots| slots.acquire(1))).await;
                let grant =
                    OptionFuture::from(self.account.as_ref().map(ResourceLedger::acquire)).await;
                let grant = grant.transpose().map_err(AttemptError::OfMachine)?;
                Ok(TaskPermits { grant, _slot: slot, _sharing: sharing })
            };
            tokio::time::timeout(LOCAL_WAIT_MAX, take).await.unwrap_or(Err(AttemptError::Busy))
        };

        tokio::select! {
            biased;
            () = stop => Err(AttemptError::Stopped),
            admitted = admit => admitted,
        }
    }
}
