//! Follows a task or a flow that was submitted.
//!
//! A record has what senders and workers have done. Anybody can delete or replay a message without
//! it, so a look also asks the queue for the message that has the record's token.

mod flow;
mod place;
mod status;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_client::{Client, logging};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::compile_once;
use althing_work::queue::Message;
use althing_work::queue::engine::Rows;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

pub use self::place::cancel_message;
pub use self::status::{State, Status};
pub use self::task::{Handover, send_submission};
use super::envelope::Envelope;
use super::flow::Plan;
use super::record::{Record, Records};

/// The first and the longest pause between two looks for an ending.
const POLL_PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));
/// The interval at which a wait searches the queues for the steps of a flow.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);

/// A task or a flow that was submitted. Clones follow the same one.
#[derive(Clone, Debug)]
pub struct Submitted {
    client: Client,
    tracker: Tracker,
}

impl Submitted {
    pub(super) fn new(client: &Client, tracker: Tracker) -> Self {
        Self { client: client.clone(), tracker }
    }

    /// Returns the latest submission of each task and flow that has a record with this ID.
    #[doc(hidden)]
    #[compile_once]
    pub async fn find_all(client: &Client, id: &str) -> Result<Vec<Self>, Error> {
        Message::validate_id(id)?;
        let records = Records::new(client);

        // By the name of the task.
        let mut found = BTreeMap::new();
        let of_task = |task: &str, id, queue| {
            (Some(task.to_owned()), Tracker::of_task(id, task, vec![queue], true))
        };
        // What leaves the outbox gets its record only then, so the outbox goes first.
        if flow::find_start(client, id).await?.is_some() {
            found.insert(None, Tracker::of_flow_id(id));
        }
        for (queue, body) in place::unrelayed(client, Rows::Id(id)).await? {
            let envelope = Envelope::parse(&body).ok().filter(|task| task.record.is_some());
            found.extend(envelope.map(|task| of_task(task.name(), id, queue)));
        }
        for token in records.tokens_of(id).await?.into_iter().chain([id.to_owned()]) {
            let Some(Record { task, queue, .. }) = records.read(&token).await? else { continue };
            let (name, tracker) = match task {
                Some(task) => of_task(&task, id, queue),
                None => (None, Tracker::of_flow_id(id)),
            };
            found.entry(name).or_insert(tracker);
        }
        Ok(found.into_values().map(|tracker| Self::new(client, tracker)).collect())
    }

    /// Returns the ID by which another process finds it.
    pub fn id(&self) -> &str {
        self.tracker.id()
    }

    /// Returns what has become of it so far.
    ///
    /// # Errors
    /// The engine has no keys, or fails the request.
    pub async fn status(&self) -> Result<Status, Error> {
        self.tracker.status(&self.client).await
    }

    /// Waits until it has ended, also during an outage of the engine. It waits without end for an
    /// ID that nothing has, and for a transaction that is rolled back.
    ///
    /// # Errors
    /// The engine has no keys, or refuses the request.
    pub async fn wait(&self) -> Result<Status, Error> {
        self.tracker.wait(&self.client).await
    }

    /// [Waits](Self::wait) for the result.
    ///
    /// # Errors
    /// See [`Self::wait`] and [`Status::result`].
    pub async fn result<R: DeserializeOwned>(&self) -> Result<R, Error> {
        self.wait().await?.result()
    }

    /// Deletes the task, or the steps of the flow. A running one loses its lease. Returns whether
    /// there was any.
    ///
    /// # Errors
    /// The engine is a broker, or fails the request.
    pub async fn cancel(&self) -> Result<bool, Error> {
        self.tracker.cancel(&self.client).await
    }
}

/// A [`Submitted`] without its connection, which a sender in a transaction may never open.
#[derive(Clone, Debug)]
pub struct Tracker(Arc<Target>);

#[derive(Debug)]
struct Target {
    id: String,
    /// `None` for a flow.
    task: Option<String>,
    /// Those in which the task can be.
    queues: Vec<String>,
    has_record: bool,
    known: Mutex<Known>,
}

/// What earlier looks have found out.
#[derive(Clone, Debug, Default)]
struct Known {
    /// Once it is set, a later submission with the same ID is of no concern.
    token: Option<String>,
    /// That of the submission whose ID a transaction has repeated.
    earlier_token: Option<String>,
    /// Until it is, a missing message can still come, as from an open transaction.
    was_stored: bool,
    /// The record that a task of a transaction will get.
    unsent: Option<Arc<Record>>,
    /// The queue that gets a flow from a transaction.
    start_queue: Option<String>,
    /// The ID that the sender has given a flow which has not started.
    flow_id: Option<String>,
    plan: Option<Arc<Plan>>,
    /// The number of the flow's steps that a search need not look at again.
    passed_steps: usize,
    outage: Option<Error>,
}

impl Tracker {
    /// Follows the latest submission of `task` with this ID.
    pub fn of_task(id: &str, task: &str, queues: Vec<String>, has_record: bool) -> Self {
        let task = Some(task.to_owned());
        Self(Arc::new(Target {
            id: id.to_owned(),
            task,
            queues,
            has_record,
            known: Mutex::default(),
        }))
    }

    /// Follows the latest flow with this ID, which can also be its token.
    pub fn of_flow_id(id: &str) -> Self {
        Self::new_flow(id, Known::default())
    }

    pub(super) fn of_flow(token: &str) -> Self {
        let known = Known { token: Some(token.to_owned()), was_stored: true, ..Known::default() };
        Self::new_flow(token, known)
    }

    /// Follows a flow whose start goes through this queue.
    pub(super) fn of_start(token: &str, id: &str, queue: &str) -> Self {
        let known = Known {
            token: Some(token.to_owned()),
            start_queue: Some(queue.to_owned()),
            flow_id: Some(id.to_owned()),
            ..Known::default()
        };
        Self::new_flow(token, known)
    }

    /// See [`Submitted::id`].
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Returns the error of the engine for which a wait goes on.
    pub fn outage(&self) -> Option<Error> {
        self.0.known.lock().outage.clone()
    }

    /// See [`Submitted::status`].
    #[compile_once]
    pub async fn status(&self, client: &Client) -> Result<Status, Error> {
        if !self.0.has_record {
            let error = Error::new(ErrorKind::Input, "no result is kept");
            return Err(error.with_hint("pass `keep_result=` to the task or the flow"));
        }
        match &self.0.task {
            Some(task) => task::status(&self.0, task, client).await,
            None => flow::status(&self.0, client).await,
        }
    }

    /// See [`Submitted::wait`].
    #[compile_once]
    pub async fn wait(&self, client: &Client) -> Result<Status, Error> {
        let (mut pause, longest_pause) = POLL_PAUSES;
        let mut searched_at = None;
        loop {
            match self.look_for_ending(client, &mut searched_at).await {
                Ok(Some(status)) => return Ok(status),
                Ok(None) => self.0.known.lock().outage = None,
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::Unknown) =>
                {
                    if self.0.known.lock().outage.replace(error.clone()).is_none() {
                        logging::warn!(id = self.id(), %error, "a result waits for the engine");
                    }
                }
                Err(error) => return Err(error),
            }
            sleep(pause).await;
            pause = pause.mul_f32(1.5).min(longest_pause);
        }
    }

    /// See [`Submitted::cancel`].
    #[compile_once]
    pub async fn cancel(&self, client: &Client) -> Result<bool, Error> {
        match &self.0.task {
            Some(task) => task::cancel(&self.0, task, client).await,
            None => flow::cancel(&self.0, client).await,
        }
    }

    fn new_flow(id: &str, known: Known) -> Self {
        let queues = Vec::new();
        let known = Mutex::new(known);
        Self(Arc::new(Target { id: id.to_owned(), task: None, queues, has_record: true, known }))
    }

    async fn look_for_ending(
        &self,
        client: &Client,
        searched_at: &mut Option<Duration>,
    ) -> Result<Option<Status>, Error> {
        let has_searched = searched_at.is_some_and(|time| clock::since(time) < SEARCH_INTERVAL);
        if self.0.task.is_none() && has_searched && !flow::has_ending(&self.0, client).await? {
            return Ok(None);
        }

        let status = self.status(client).await?;
        *searched_at = Some(clock::now());
        Ok(status.has_ended.then_some(status))
    }
}

impl Target {
    fn known(&self) -> Known {
        self.known.lock().clone()
    }

    fn note_stored(&self, token: Option<&str>) {
        let mut known = self.known.lock();
        known.was_stored = true;
        if let Some(token) = token {
            known.token = Some(token.to_owned());
        }
    }
}
