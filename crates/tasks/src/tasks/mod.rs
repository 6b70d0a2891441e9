//! Typed tasks: any process sends a value, and a [worker](althing_work::work) passes it to its
//! handler.
//!
//! `althing::tasks` has the documentation for users.

mod attempts;
mod cause;
mod envelope;
mod exact;
mod flow;
mod followed;
pub(crate) mod format;
mod handler;
mod handlers;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
mod outbox;
mod record;
mod registry;
mod sequel;
mod stall;
pub(crate) mod step;
mod stored;
mod tracking;
mod value;

use std::time::Duration;

use althing_client::Client;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_work::queue::{Message, Queue, Sent};
pub use attempts::DeadTask;
pub use cause::Cause;
pub use flow::{Flow, Step};
pub use format::describe;
use futures_util::future::BoxFuture;
pub use handler::Handler;
pub use handlers::Handlers;
pub use record::AttemptError;
#[doc(hidden)]
pub use registry::Registry;
use serde::Serialize;
use serde::de::DeserializeOwned;
pub use tracking::{State, Status, Submitted};

use self::envelope::{Extras, FIRST_VERSION};
use self::tracking::{Tracker, send_submission};

/// The parts from which the binding for Python makes its own tasks.
#[doc(hidden)]
pub mod binding {
    pub use super::attempts::DeathHook;
    pub use super::envelope::{Extras, name_in};
    pub use super::flow::{Parcel, PreparedFlow};
    pub use super::followed::{Followed, Start, Try};
    pub use super::registry::{FRAMEWORK_TASK, UNKNOWN_TASK_REASON};
    pub use super::stall::Stall;
    pub use super::tracking::{Handover, Tracker, cancel_message, send_submission};
    pub use super::value::Value;
}

/// The arguments of a task: a struct with named fields, or without any.
///
/// Python has the same format. There the fields are the parameters of a function, in their order.
pub trait Task: Serialize + DeserializeOwned + Send + 'static {
    /// What workers know it by. A task of Python has the name `MODULE.FUNCTION`.
    const NAME: &str;
    /// Replaces the consumer's number of attempts. A stored policy replaces both.
    const ATTEMPTS: Option<u32> = None;
    /// Replaces the consumer's time limit. A stored policy replaces both.
    const TIME_LIMIT: Option<Duration> = None;
    /// A task waits for a worker whose handler has at least its version. Raise it with a new field
    /// that an older handler must not ignore.
    const VERSION: u32 = FIRST_VERSION;

    /// Returns the message of this task, for [`Queue::send_all`] or a schedule.
    ///
    /// # Errors
    /// The value is no struct with named fields, or has no form in JSON.
    fn to_message(&self) -> Result<Message, Error> {
        let call = format::encode(self)?;
        if Self::VERSION <= FIRST_VERSION {
            return Ok(Message::new(call));
        }
        let extras = Extras { version: Self::VERSION, ..Extras::default() };
        extras.add_to(call.as_bytes()).map(Message::new)
    }
}

/// The tasks of one queue. `Althing::tasks` creates it, and clones share the connection.
#[derive(Clone, Debug)]
pub struct Tasks {
    client: Client,
    name: String,
}

/// A task on its way. Await it, or pass it a transaction with `within`.
#[derive(Debug)]
#[must_use = "await it to send the task"]
pub struct Sending {
    tasks: Tasks,
    name: &'static str,
    message: Result<Message, Error>,
}

impl Tasks {
    #[doc(hidden)]
    pub fn new(client: &Client, name: &str) -> Self {
        Self { client: client.clone(), name: name.to_owned() }
    }

    /// Prepares to send `task`.
    pub fn send<T: Task>(&self, task: &T) -> Sending {
        Sending { tasks: self.clone(), name: T::NAME, message: task.to_message() }
    }

    /// Returns a step of a [`Flow`], with all its arguments.
    pub fn call<T: Task>(&self, task: &T) -> Step {
        Step::with_arguments(&self.name, task)
    }

    /// Returns a step whose first field is the result of the stage before it. [`Step::with`] sets
    /// the others.
    pub fn step<T: Task>(&self) -> Step {
        Step::with_input::<T>(&self.name)
    }

    /// Follows the latest task of type `T` that was [submitted](Sending::submit) with this ID.
    pub fn submitted<T: Task>(&self, id: &str) -> Submitted {
        Submitted::new(&self.client, Tracker::of_task(id, T::NAME, vec![self.name.clone()], true))
    }

    /// Follows the latest flow with this ID.
    pub fn flow(&self, id: &str) -> Submitted {
        Submitted::new(&self.client, Tracker::of_flow_id(id))
    }

    /// Starts a set of handlers. Each attempt gets a clone of `state`.
    pub fn handlers<S: Clone + Send + Sync + 'static>(&self, state: S) -> Handlers<S> {
        Handlers::new(self.clone(), state)
    }

    /// Returns the queue, to count, cancel or replay tasks, or to send many at once.
    pub fn queue(&self) -> Queue {
        Queue::new(&self.client, &self.name)
    }
}

impl Sending {
    /// Sets the time from sending until the task can start.
    pub fn delay(self, delay: Duration) -> Self {
        Self { message: self.message.map(|message| message.delay(delay)), ..self }
    }

    /// Sets the time from this call after which no attempt starts. The task is deleted then.
    pub fn expires_in(self, time: Duration) -> Self {
        Self { message: self.message.map(|message| message.expires_in(time)), ..self }
    }

    /// Deletes the waiting calls of this task with the same subject, such as `page-7`. With a
    /// delay, only the last of a burst runs. It takes the place of a key.
    pub fn replacing(self, subject: &str) -> Self {
        let message = self.message.and_then(|message| match message.key {
            None => Ok(message.key(format!("{}:{subject}", self.name)).replacing()),
            Some(_) => Err(key_and_subject_error()),
        });
        Self { message, ..self }
    }

    /// Sets the key. Tasks with the same key run one at a time, in order.
    pub fn key(self, key: impl Into<String>) -> Self {
        let add = |message: Message| {
            if message.is_replacing() { Err(key_and_subject_error()) } else { Ok(message.key(key)) }
        };
        Self { message: self.message.and_then(add), ..self }
    }

    /// Sets the ID. A second task with this ID is dropped, and [`Queue::cancel`] takes it.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { message: self.message.map(|message| message.id(id)), ..self }
    }

    /// Sends the task with a record of its state, its progress and its result. The record stays for
    /// the time `keep` after the task has ended.
    ///
    /// If the ID is known, the task is dropped, and the result follows the earlier one.
    ///
    /// # Errors
    /// The time is zero, or the engine has no keys. See also [`Queue::send`].
    #[compile_once]
    pub async fn submit(self, keep: Duration) -> Result<Submitted, Error> {
        let Self { tasks, message, .. } = self;
        let message = with_record(message?, keep)?;
        let is_new = send_submission(&tasks.queue(), message.clone()).await?;
        let tracker = Tracker::of_sent(&tasks.client, &tasks.name, &message, is_new).await?;
        Ok(Submitted::new(&tasks.client, tracker))
    }
}

impl IntoFuture for Sending {
    type Output = Result<Sent, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.tasks.queue().send_task(self.message?).await })
    }
}

/// Gives a task its token, which is also its ID unless it has one.
fn with_record(mut message: Message, keep: Duration) -> Result<Message, Error> {
    if keep.is_zero() {
        return Err(Error::new(ErrorKind::Input, "a record must stay for some time"));
    }
    let random_id = message.id.is_none().then(record::new_token);
    message.id = message.id.or_else(|| random_id.clone());
    message.body =
        Extras { keep: Some(keep), random_id, ..Extras::default() }.add_to(&message.body)?;
    Ok(message)
}

/// Returns the error for a task with a key and a subject. It would delete other tasks of that key.
fn key_and_subject_error() -> Error {
    Error::new(ErrorKind::Input, "a task has either a key or a subject to replace")
}
