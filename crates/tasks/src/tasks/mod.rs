//! Typed tasks: any process sends a value, and a [worker](althing_work::work) passes it to its
//! handler.
//!
//! `althing::tasks` has the documentation for users.

mod cause;
mod finite;
pub(crate) mod format;
mod handlers;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
mod outbox;
mod registry;
pub(crate) mod step;

use std::time::Duration;

use althing_client::Client;
use althing_engine_api::Error;
use althing_work::queue::{Message, Queue, Sent};
pub use cause::Cause;
pub use format::describe;
use futures_util::future::BoxFuture;
pub use handlers::Handlers;
#[doc(hidden)]
pub use registry::Registry;
use serde::Serialize;
use serde::de::DeserializeOwned;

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

    /// Returns the message of this task, for [`Queue::send_all`] or a schedule.
    ///
    /// # Errors
    /// The value is no struct with named fields, or has no form in JSON.
    fn to_message(&self) -> Result<Message, Error> {
        format::encode(self).map(Message::new)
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

    /// Sets the time from this call after which no attempt starts. The task is dead then.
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
}

impl IntoFuture for Sending {
    type Output = Result<Sent, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.tasks.queue().send(self.message?).await })
    }
}

/// Returns the error for a task with a key and a subject. It would delete other tasks of that key.
fn key_and_subject_error() -> Error {
    Error::new(
        althing_engine_api::ErrorKind::Input,
        "a task has either a key or a subject to replace",
    )
}
