//! Carries out an action through the library.

use std::time::Duration;

use althing::jobs::{Job, Status};
use althing::kv::Write;
use althing::queue::{Found, Stage, check_not_own};
use althing::services::{Operation, Repair};
use althing::{Error, ErrorKind, Queue};
use serde_json::Value;
use tokio::time::timeout;

use super::Verb;
use crate::cache::in_time;
use crate::fields::Fields;
use crate::pages::key::{Draft, refuse_reserved};
use crate::pages::messages::PLACE;
use crate::pages::queue::group_name;
use crate::pages::require;
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

/// Replaying or deleting a million messages takes minutes.
const ACTION_TIMEOUT: Duration = Duration::from_secs(600);

/// A verb with the fields of its link or form.
#[derive(Clone)]
pub(super) struct Action {
    pub(super) verb: Verb,
    pub(super) fields: Fields,
    /// What the viewer has seen: a count, the ID of a job, or the revision of a key.
    pub(super) expected: u64,
}

impl Action {
    pub(super) fn parse(fields: &Fields) -> Option<Self> {
        let expected = fields.find("expected").map_or(Some(0), |it| it.parse().ok())?;
        Some(Self { verb: Verb::parse(fields.get("verb"))?, fields: fields.clone(), expected })
    }

    pub(super) fn name(&self) -> &str {
        self.fields.get("name")
    }

    pub(super) fn subject(&self) -> String {
        match self.fields.get("group") {
            "" => self.name().to_owned(),
            group => format!("{}/{group}", self.name()),
        }
    }

    pub(super) fn draft(&self) -> Draft {
        Draft {
            text: self.fields.get("value").to_owned(),
            has_crlf: self.fields.get("ends") == "crlf",
        }
    }

    /// Returns the link to the page that has the action's button.
    pub(super) fn link_back(&self, view: &View) -> String {
        self.link(view, false, "")
    }

    /// Returns the link to the page that shows the result, which has this `id` in the journal.
    pub(super) fn link_after(&self, view: &View, id: &str) -> String {
        self.link(view, self.verb.needs_name() && self.verb != Verb::PurgeDead, id)
    }

    fn link(&self, view: &View, is_gone: bool, done: &str) -> String {
        let route = match self.verb.section() {
            section if is_gone || matches!(section, Section::OUTBOX | Section::SCHEDULES) => {
                return view.link(section.route, &[("done", done)]);
            }
            Section::QUEUES => "queue",
            Section::JOBS => "job",
            Section::SAGAS => "saga",
            _ => "key",
        };
        let target = [("name", self.name()), ("group", self.fields.get("group")), ("done", done)];
        view.link(route, &[&target[..], &self.place()].concat())
    }

    /// Returns where in a list of messages the viewer was, if the action leaves the rest of it.
    pub(super) fn place(&self) -> Vec<(&str, &str)> {
        let is_single = matches!(self.verb, Verb::Replay | Verb::RetryNow | Verb::Cancel);
        PLACE.into_iter().filter(|_| is_single).map(|it| (it, self.fields.get(it))).collect()
    }

    /// Returns the number of things that it has changed.
    pub(super) async fn perform(&self, servers: &Servers) -> Result<u64, Error> {
        if self.verb.needs_name() && self.fields.get("typed").trim() != self.name().trim() {
            return Err(Error::new(ErrorKind::Input, "the typed name differs"));
        }
        let work = async {
            match self.verb.section() {
                Section::QUEUES => self.on_queue(&self.queue(servers).await?).await,
                Section::JOBS => self.on_job(servers).await,
                Section::SCHEDULES => in_time(servers.althing())
                    .await?
                    .trigger_schedule(self.name())
                    .await
                    .map(|()| 1),
                Section::KEYS => self.on_key(servers).await,
                Section::SAGAS => self.on_saga(servers).await,
                _ => {
                    self.check_count(refused_rows(servers).await?)?;
                    servers.outbox()?.retry_refused().await.map(|()| self.expected)
                }
            }
        };
        let late =
            |_| Error::new(ErrorKind::Unknown, "the action has not ended within ten minutes");
        timeout(ACTION_TIMEOUT, work).await.map_err(late)?
    }

    pub(super) async fn queue(&self, servers: &Servers) -> Result<Queue, Error> {
        in_time(servers.queue(&group_name(&self.fields)?)).await
    }

    pub(super) async fn job(
        &self,
        servers: &Servers,
    ) -> Result<(Job<Value, Value>, Status), Error> {
        let job = in_time(servers.althing()).await?.jobs(self.name());
        let status = require(in_time(job.status()).await?, "job")?;
        Ok((job, status))
    }

    async fn on_queue(&self, queue: &Queue) -> Result<u64, Error> {
        if matches!(self.verb, Verb::ReplayAll | Verb::PurgeDead) {
            queue.check_exists().await?;
            self.check_count(queue.counts().await?.dead)?;
        }
        match self.verb {
            Verb::Pause => queue.pause().await.map(|()| 1),
            Verb::Resume => queue.resume().await.map(|()| 1),
            Verb::ReplayAll => queue.replay().await,
            Verb::RetryAll => queue.hasten_retries().await,
            Verb::PurgeDead => queue.purge_dead().await,
            Verb::Cancel => {
                let id = self.fields.get("id");
                if let Err(error) = check_not_own(self.name())
                    && !matches!(queue.find(id).await?, Some(Found::Stored(Stage::Dead, _)))
                {
                    return Err(error);
                }
                require(queue.cancel(id).await?.then_some(1), "message")
            }
            _ => self.make_each_ready(queue).await,
        }
    }

    /// Goes one by one, so that the messages of a key keep their order.
    async fn make_each_ready(&self, queue: &Queue) -> Result<u64, Error> {
        let is_dead = matches!(self.verb, Verb::Replay | Verb::ReplaySome);
        let mut count = 0;
        for id in self.fields.all("id") {
            let result = if is_dead { queue.replay_one(id).await } else { queue.hasten(id).await };
            count += u64::from(result.map_err(|error| match count {
                0 => error,
                _ => error.with_hint(format!("{count} messages before this one are ready")),
            })?);
        }
        require(
            Some(count).filter(|it| *it > 0),
            if is_dead { "dead message" } else { "delayed message" },
        )
    }

    async fn on_job(&self, servers: &Servers) -> Result<u64, Error> {
        let (job, status) = self.job(servers).await?;
        if self.verb == Verb::RetryJob {
            self.check_count(status.failed)?;
            return job.retry().await;
        }
        if u64::from(status.id) != self.expected {
            return Err(Error::new(ErrorKind::Busy, "another job has this name by now"));
        }
        if self.verb == Verb::CancelJob { job.cancel().await } else { job.delete().await }
            .map(|()| 1)
    }

    async fn on_saga(&self, servers: &Servers) -> Result<u64, Error> {
        let coordinator = in_time(servers.health.coordinator()).await?;
        let field = |name| self.fields.get(name).trim();
        let repair = match self.verb {
            Verb::RetrySaga => Repair::retry(),
            Verb::RedirectSaga => {
                self.call().map(|it| Repair::redirect(it.0, it.1, field("to")))?
            }
            Verb::SettleSaga => {
                let (operation, step) = self.call()?;
                let result = Some(field("result")).filter(|it| !it.is_empty());
                Repair::settle(operation, step, field("reason"), result)
            }
            Verb::CancelSaga => return coordinator.cancel(self.name()).await.map(|()| 1),
            _ => {
                return require(coordinator.forget(self.name()).await?.then_some(1), "transaction");
            }
        };
        coordinator.repair(self.name(), &repair).await.map(|()| 1)
    }

    /// Returns the call of a saga that the viewer has seen.
    pub(super) fn call(&self) -> Result<(Operation, usize), Error> {
        let step = require(self.fields.get("step").parse().ok(), "step")?;
        Ok((self.fields.get("operation").parse()?, step))
    }

    async fn on_key(&self, servers: &Servers) -> Result<u64, Error> {
        refuse_reserved(self.name())?;
        let changed = "somebody else has written or deleted the key meanwhile";
        let (write, conflict) = match (self.verb, self.expected) {
            (Verb::SaveKey, 0) => {
                (Write::put(self.name(), self.draft().value()).if_absent(), "the key exists")
            }
            (Verb::SaveKey, it) => {
                (Write::put(self.name(), self.draft().value()).if_revision(it), changed)
            }
            (_, it) => (Write::delete(self.name()).if_revision(it), changed),
        };
        let revision = in_time(servers.althing()).await?.kv().write(write).await?;
        revision.map(|_| 1).ok_or_else(|| Error::new(ErrorKind::Busy, conflict))
    }

    /// Fails if a bulk action would cover other things than the viewer has confirmed.
    fn check_count(&self, count: u64) -> Result<(), Error> {
        if count == self.expected {
            return Ok(());
        }
        let message = format!(
            "there are {count} by now, and not the {} that you have confirmed",
            self.expected
        );
        Err(Error::new(ErrorKind::Busy, message).with_hint("go back and look again"))
    }
}

pub(super) async fn refused_rows(servers: &Servers) -> Result<u64, Error> {
    Ok(servers.outbox()?.backlogs().await?.iter().map(|it| it.refused).sum())
}
