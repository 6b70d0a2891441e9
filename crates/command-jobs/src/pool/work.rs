//! What the machines of a pool run.

use std::sync::Arc;

use althing::Error;

use super::shell::Agent;
use crate::calls::{self, Calls};
use crate::host::AGENT_FLAG;
use crate::link::Link;
use crate::protocol::{Plan, Ready, Setback};
use crate::worker::{Assignment, Contact, Member, Remote, Site, Submitter};

#[derive(Clone, Copy)]
pub(super) enum Work<'a> {
    Commands(&'a Assignment, &'a Submitter),
    Calls(&'a Arc<Calls>),
}

/// A machine that is ready for the work.
pub(super) enum Briefed<'a> {
    Commands(&'a Assignment, Arc<Remote>),
    Calls(&'a Arc<Calls>, Arc<calls::Remote>),
}

impl<'a> Work<'a> {
    pub(super) fn agent(self) -> Agent<'a> {
        match self {
            Self::Commands(..) => Agent::Own { arguments: AGENT_FLAG, path: "" },
            Self::Calls(calls) => Agent::Installed(&calls.settings.agent),
        }
    }

    pub(super) fn meeting_name(self) -> String {
        match self {
            Self::Commands(assignment, _) => assignment.meeting_name(),
            Self::Calls(calls) => calls::meeting_name(&calls.settings.name),
        }
    }

    /// The outer error is the engine's. `cores` replaces the number that the machine finds.
    pub(super) async fn brief(
        self,
        link: Link,
        cores: Option<u32>,
        has_crashed: impl Future<Output = bool> + Send + 'static,
    ) -> Result<Result<(Briefed<'a>, Ready), Setback>, Error> {
        Ok(match self {
            Self::Commands(assignment, submitter) => {
                let plan = Plan { cores, ..assignment.plan().await? };
                let started = Remote::start(link, plan, submitter, has_crashed).await;
                started.map(|(remote, ready)| (Briefed::Commands(assignment, remote), ready))
            }
            Self::Calls(calls) => {
                let started = calls::Remote::start(link, calls, cores, has_crashed).await;
                started.map(|(remote, ready)| (Briefed::Calls(calls, remote), ready))
            }
        })
    }
}

impl Briefed<'_> {
    pub(super) fn contact(&self) -> &Contact {
        match self {
            Self::Commands(_, remote) => &remote.contact,
            Self::Calls(_, remote) => &remote.contact,
        }
    }

    /// Passes on the tasks of the `job` until it has stopped, the slots drain or `stop` resolves.
    pub(super) async fn dispatch(
        &self,
        member: &Arc<Member>,
        job: u32,
        ready: &Ready,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        match self {
            Self::Commands(assignment, remote) => {
                member.dispatch(assignment, Site::Linked(remote.clone()), ready, stop).await
            }
            Self::Calls(calls, remote) => {
                let site = calls::Site::Linked(remote.clone());
                tokio::select! {
                    result = calls::dispatch(calls, member, job, site) => result,
                    never = remote.forget_deleted() => match never {},
                }
            }
        }
    }
}
