//! Tasks that run after each other, or beside each other.
//!
//! The [plan] is stored once, and each message has its position in it. A step sends the next
//! stage before it is done. The IDs of the steps follow from the flow's token, so a step that runs
//! again sends only duplicates.

mod joins;
mod plan;
mod run;
mod submit;

use std::time::Duration;

use althing_client::Client;
use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::{Message, Queue};
use serde::Serialize;

pub(super) use self::joins::{Joins, read_tally};
pub(super) use self::plan::{Node, Plan, Position};
pub(super) use self::run::{FlowRun, Plans};
pub(super) use self::submit::FlowStart;
pub use self::submit::PreparedFlow;
use super::envelope::{Envelope, no_task_error};
use super::value::Value;
use super::{Task, format};

/// Maximum number of members in one group.
const MEMBERS_MAX: usize = 10_000;

/// One task of a [`Flow`]. [`Tasks::call`](super::Tasks::call) and
/// [`Tasks::step`](super::Tasks::step) create it.
#[derive(Clone, Debug)]
#[must_use = "put it into a flow"]
pub struct Step(Result<plan::Step, Error>);

/// Steps in chains and groups, which nest. [`Flow::submit`] starts it.
#[derive(Clone, Debug)]
#[must_use = "call `submit` to start it"]
pub struct Flow {
    stages: Result<Vec<Stage>, Error>,
    id: Option<String>,
    keep: Option<Duration>,
    on_failure: Option<Step>,
    /// How long its ID drops duplicates.
    retention: Duration,
}

#[derive(Clone, Debug)]
enum Stage {
    Step(Box<plan::Step>),
    Group(Vec<Vec<Self>>),
}

/// A message, and the name of its queue.
#[derive(Clone, Debug)]
pub struct Parcel {
    /// The name of the queue.
    pub queue: String,
    /// A task.
    pub message: Message,
}

impl Step {
    pub(super) fn with_arguments<T: Task>(queue: &str, task: &T) -> Self {
        let call = format::encode(task).map(Message::new);
        Self(call.and_then(|call| Self::of_call(queue, call, T::VERSION, false, None).0))
    }

    pub(super) fn with_input<T: Task>(queue: &str) -> Self {
        let call = Message::new(format::encode_call(T::NAME, "{}"));
        Self::of_call(queue, call, T::VERSION, true, None)
    }

    /// Takes the arguments, the key, the headers and the delay from the message of a plain call.
    #[doc(hidden)]
    pub fn of_call(
        queue: &str,
        call: Message,
        version: u32,
        takes_input: bool,
        expires_in: Option<Duration>,
    ) -> Self {
        let step = |envelope: Envelope<'_>| plan::Step {
            task: envelope.name().to_owned(),
            version,
            queue: queue.to_owned(),
            arguments: envelope.arguments(),
            takes_input,
            key: call.key.clone(),
            headers: call.headers.clone(),
            delay: call.delay,
            expires_in,
        };
        Self(Envelope::parse(&call.body).map(step).map_err(no_task_error))
    }

    /// Sets a field of a task that gets its first field from the stage before it.
    pub fn with(self, field: &str, value: &(impl Serialize + ?Sized)) -> Self {
        Self(self.0.and_then(|mut step| {
            let value = Value::plain(format::to_exact_json(value).map_err(|error| {
                let message = format!("the field `{field}` has no form in JSON");
                Error::new(ErrorKind::Input, message).with_source(error)
            })?);

            let mut fields = step.arguments.1.fields().map_err(no_task_error)?;
            fields.retain(|(name, _)| name != field);
            fields.push((field.to_owned(), value));
            step.arguments.1 = Value::object(fields);
            Ok(step)
        }))
    }

    /// Sets the time from the end of the stage before it until it can start.
    pub fn delay(self, delay: Duration) -> Self {
        Self(self.0.map(|step| plan::Step { delay, ..step }))
    }

    /// Sets the time from the end of the stage before it after which no attempt starts.
    pub fn expires_in(self, time: Duration) -> Self {
        Self(self.0.map(|step| plan::Step { expires_in: Some(time), ..step }))
    }

    /// Sets the key. Tasks with the same key run one at a time, in order.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self(self.0.map(|step| plan::Step { key: Some(key.into()), ..step }))
    }

    /// Returns the chain of this step and `next`.
    pub fn then(self, next: impl Into<Flow>) -> Flow {
        Flow::from(self).then(next)
    }
}

impl From<Step> for Flow {
    fn from(step: Step) -> Self {
        Self::of(step.0.map(|step| vec![Stage::Step(step.into())]))
    }
}

impl Flow {
    /// Runs each stage after the one before it is done.
    pub fn chain<F: Into<Self>>(stages: impl IntoIterator<Item = F>) -> Self {
        stages.into_iter().fold(Self::of(Ok(Vec::new())), Self::then)
    }

    /// Runs up to 10,000 steps or flows beside each other. Its result is the list of theirs.
    pub fn group<F: Into<Self>>(members: impl IntoIterator<Item = F>) -> Self {
        let members = members.into_iter().map(|member| member.into().into_part());
        Self::of(members.collect::<Result<Vec<_>, _>>().and_then(|members| {
            if members.len() > MEMBERS_MAX {
                let message = format!("a group has at most {MEMBERS_MAX} steps");
                return Err(Error::new(ErrorKind::Input, message).with_hint("use a job"));
            }
            Ok(vec![Stage::Group(members)])
        }))
    }

    /// Adds a stage. A step after a group is its callback.
    pub fn then(self, next: impl Into<Self>) -> Self {
        let stages = self.stages.and_then(|mut stages| {
            stages.extend(next.into().into_part()?);
            Ok(stages)
        });
        Self { stages, ..self }
    }

    /// Sets the ID by which [`Tasks::flow`](super::Tasks::flow) finds it. A second flow with this
    /// ID is dropped for a day, unless the first is cancelled or has expired. So it is safe to
    /// submit again after an error.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: Some(id.into()), ..self }
    }

    /// Keeps the result of the last stage for this time.
    pub fn keep_result(self, time: Duration) -> Self {
        Self { keep: Some(time).filter(|time| !time.is_zero()), ..self }
    }

    /// Sends `callback` when the first step is dead or has expired. Its input is the reason.
    pub fn on_failure(self, callback: Step) -> Self {
        Self { on_failure: Some(callback), ..self }
    }

    /// Sets how long its ID drops duplicates. Its tasks must keep their IDs that long.
    #[doc(hidden)]
    pub fn retention(self, retention: Duration) -> Self {
        Self { retention, ..self }
    }

    const fn of(stages: Result<Vec<Stage>, Error>) -> Self {
        Self { stages, id: None, keep: None, on_failure: None, retention: Duration::from_hours(24) }
    }

    fn into_part(self) -> Result<Vec<Stage>, Error> {
        if self.id.is_some() || self.keep.is_some() || self.on_failure.is_some() {
            let message = "a part of a flow has no ID, kept result or callback of its own";
            return Err(Error::new(ErrorKind::Input, message).with_hint("set it on the whole flow"));
        }
        self.stages
    }
}

/// Stores the messages in order.
pub(super) async fn send_parcels(client: &Client, parcels: &[Parcel]) -> Result<(), Error> {
    for batch in parcels.chunk_by(|one, next| one.queue == next.queue) {
        let messages = Vec::from_iter(batch.iter().map(|parcel| parcel.message.clone()));
        Queue::new(client, &batch[0].queue).send_all(messages).await?;
    }
    Ok(())
}
