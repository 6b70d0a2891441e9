//! What the machines of a pool run.

use std::sync::Arc;

use althing_engine_api::Error;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio_util::sync::CancellationToken;

use super::shell::Agent;
use crate::host::AGENT_FLAG;
use crate::link::Link;
use crate::protocol::{AttemptError, HostCapacity, JobPlan};
use crate::worker::{Assignment, CommandSite, HostContact, MachineWorker, RemoteHost, Submitter};

/// A kind of tasks.
pub(crate) trait TaskKind {
    /// Returns the process that runs them on a machine.
    fn agent_program(&self) -> Agent<'_>;

    /// Returns the name under which workers find the submitter.
    fn meeting_name(&self) -> String;

    /// Prepares the machine at `link`. `cores` replaces the number that the machine finds.
    fn prepare_machine(
        &self,
        link: Link,
        cores: Option<u32>,
        has_crashed: BoxFuture<'static, bool>,
    ) -> LocalBoxFuture<'_, PreparationResult<'_>>;
}

/// The outer error is the engine's, and the inner one the machine's.
pub(crate) type PreparationResult<'a> =
    Result<Result<(Box<dyn PreparedMachine + 'a>, HostCapacity), AttemptError>, Error>;

/// A machine that is ready for the work.
pub(crate) trait PreparedMachine {
    fn contact(&self) -> &HostContact;

    /// Passes on the tasks of the `job` until it has stopped, the slots drain or `stop` is
    /// cancelled.
    fn dispatch<'a>(
        &'a self,
        member: &'a Arc<MachineWorker>,
        job: u32,
        ready: &'a HostCapacity,
        stop: &'a CancellationToken,
    ) -> LocalBoxFuture<'a, Result<(), Error>>;
}

pub(super) struct CommandTasks<'a> {
    pub(super) assignment: &'a Assignment,
    pub(super) submitter: &'a Submitter,
}

struct HostOfCommands<'a> {
    assignment: &'a Assignment,
    remote: Arc<RemoteHost>,
}

impl TaskKind for CommandTasks<'_> {
    fn agent_program(&self) -> Agent<'_> {
        Agent::Own { arguments: AGENT_FLAG, path: "" }
    }

    fn meeting_name(&self) -> String {
        self.assignment.meeting_name()
    }

    fn prepare_machine(
        &self,
        link: Link,
        cores: Option<u32>,
        has_crashed: BoxFuture<'static, bool>,
    ) -> LocalBoxFuture<'_, PreparationResult<'_>> {
        let Self { assignment, submitter } = *self;
        Box::pin(async move {
            let plan = JobPlan { cores, ..assignment.plan().await? };
            let started = RemoteHost::start(link, plan, submitter, has_crashed).await;
            Ok(started.map(|(remote, ready)| {
                (Box::new(HostOfCommands { assignment, remote }) as _, ready)
            }))
        })
    }
}

impl PreparedMachine for HostOfCommands<'_> {
    fn contact(&self) -> &HostContact {
        &self.remote.contact
    }

    fn dispatch<'a>(
        &'a self,
        member: &'a Arc<MachineWorker>,
        _: u32,
        ready: &'a HostCapacity,
        stop: &'a CancellationToken,
    ) -> LocalBoxFuture<'a, Result<(), Error>> {
        let site = CommandSite::Linked(self.remote.clone());
        Box::pin(member.dispatch(self.assignment, site, ready, stop.cancelled()))
    }
}
