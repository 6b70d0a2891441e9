//! Calls as the work of a [pool](crate::pool).

use std::sync::Arc;

use althing_engine_api::Error;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio_util::sync::CancellationToken;

use super::dispatch::{Site, dispatch};
use super::remote::Remote;
use super::{Calls, meeting_name};
use crate::link::Link;
use crate::pool::{Agent, Preparation, PreparedMachine, Work};
use crate::protocol::Ready;
use crate::worker::{Contact, MachineWorker};

struct HostOfCalls<'a> {
    calls: &'a Arc<Calls>,
    remote: Arc<Remote>,
}

impl Work for Arc<Calls> {
    fn agent(&self) -> Agent<'_> {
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
    ) -> LocalBoxFuture<'_, Preparation<'_>> {
        Box::pin(async move {
            let started = Remote::start(link, self, cores, has_crashed).await;
            Ok(started
                .map(|(remote, ready)| (Box::new(HostOfCalls { calls: self, remote }) as _, ready)))
        })
    }
}

impl PreparedMachine for HostOfCalls<'_> {
    fn contact(&self) -> &Contact {
        &self.remote.contact
    }

    fn dispatch<'a>(
        &'a self,
        member: &'a Arc<MachineWorker>,
        job: u32,
        _: &'a Ready,
        _: &'a CancellationToken,
    ) -> LocalBoxFuture<'a, Result<(), Error>> {
        let site = Site::Linked(self.remote.clone());
        Box::pin(async move {
            tokio::select! {
                result = dispatch(self.calls, member, job, site) => result,
                never = self.remote.forget_deleted() => match never {},
            }
        })
    }
}
