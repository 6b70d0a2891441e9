//! Calls as the work of a [pool](crate::pool).

use std::sync::Arc;

use althing_engine_api::Error;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio_util::sync::CancellationToken;

use super::dispatch::{CallSite, dispatch};
use super::remote::RemoteHost;
use super::{Calls, meeting_name};
use crate::link::Link;
use crate::pool::{Agent, PreparationResult, PreparedMachine, TaskKind};
use crate::protocol::HostCapacity;
use crate::worker::{HostContact, MachineWorker};

struct HostOfCalls<'a> {
    calls: &'a Arc<Calls>,
    remote: Arc<RemoteHost>,
}

impl TaskKind for Arc<Calls> {
    fn agent_program(&self) -> Agent<'_> {
        Agent::Installed(&self.settings.agent)
    }

    fn meeting_name(&self) -> String {
        meeting_name(&self.settings.name)
    }

    fn prepare_machine(
        &self,
        link: Link,
        cores: Option<u32>,
        has_crashed: BoxFuture<'static, bool>,
    ) -> LocalBoxFuture<'_, PreparationResult<'_>> {
        Box::pin(async move {
            let started = RemoteHost::start(link, self, cores, has_crashed).await;
            Ok(started
                .map(|(remote, ready)| (Box::new(HostOfCalls { calls: self, remote }) as _, ready)))
        })
    }
}

impl PreparedMachine for HostOfCalls<'_> {
    fn contact(&self) -> &HostContact {
        &self.remote.contact
    }

    fn dispatch<'a>(
        &'a self,
        member: &'a Arc<MachineWorker>,
        job: u32,
        _: &'a HostCapacity,
        _: &'a CancellationToken,
    ) -> LocalBoxFuture<'a, Result<(), Error>> {
        let site = CallSite::Linked(self.remote.clone());
        Box::pin(async move {
            tokio::select! {
                result = dispatch(self.calls, member, job, site) => result,
                never = self.remote.propagate_deletions() => match never {},
            }
        })
    }
}
