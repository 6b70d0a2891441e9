//! The handlers of typed tasks.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::Error;
use althing_work::queue::{ConsumerBuilder, Policy};
use althing_work::work::{Attempt, Consuming, Failure, Worker};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};

use super::{Registry, Task, Tasks, format};

type Handler = Arc<dyn Fn(Attempt) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync>;

/// The handlers of one queue, with their state. [`Tasks::handlers`] creates it.
#[must_use = "call `run` to start them"]
pub struct Handlers<S> {
    tasks: Tasks,
    state: S,
    /// An invalid task is reported at the start.
    registry: Result<Registry<Handler>, Error>,
    consumer: ConsumerBuilder,
    idle_max: Option<Duration>,
}

impl<S: Clone + Send + Sync + 'static> Handlers<S> {
    pub(super) fn new(tasks: Tasks, state: S) -> Self {
        let consumer = tasks.queue().consumer();
        Self { tasks, state, registry: Ok(Registry::default()), consumer, idle_max: None }
    }

    /// Adds the handler of the tasks of type `T`. Arguments that do not fit `T` fail the attempt.
    pub fn handle<T: Task, F>(
        mut self,
        handler: impl Fn(T, S, Attempt) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let state = self.state.clone();
        let handler: Handler = Arc::new(move |attempt| match format::decode(attempt.body()) {
            Ok(task) => handler(task, state.clone(), attempt).boxed(),
            Err(error) => {
                let reason = format!("the arguments do not fit `{}`: {error}", T::NAME);
                ready(Err(Failure::retry(reason))).boxed()
            }
        });

        let mut rules = Policy::default();
        rules.attempts = T::ATTEMPTS;
        rules.time_limit = T::TIME_LIMIT;
        self.registry = self
            .registry
            .and_then(|mut registry| registry.add(T::NAME, rules, handler).map(|()| registry));
        self
    }

    /// Changes the consumer's settings, such as its lease, attempts and back-off.
    pub fn consumer(self, change: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder) -> Self {
        Self { consumer: change(self.consumer), ..self }
    }

    /// Returns once no task runs, and none has been ready for this time. That suits a test.
    pub fn until_idle(self, time: Duration) -> Self {
        Self { idle_max: Some(time), ..self }
    }

    /// Runs each attempt as a Tokio task, until `worker` stops or is drained. A task without a
    /// handler here waits for another worker, and loses no attempt.
    ///
    /// If the engine's database has an outbox, this also relays the rows of this queue.
    ///
    /// # Errors
    /// Two tasks have one name, a setting is invalid, or the engine fails at the start. See also
    /// [`Consuming::run`].
    pub fn run(self, worker: Worker) -> impl Future<Output = Result<(), Error>> + Send + use<S> {
        let Self { registry, consumer, idle_max, .. } = self;
        let queue = self.tasks.name.clone();
        let running = async move {
            let mut registry = registry?;

            let consuming = worker.consume(registry.start(consumer).await?);
            let consuming = idle_max.into_iter().fold(consuming, Consuming::until_idle);
            Registry::run([(queue, registry)].into(), consuming, |handler, attempt| {
                handler(attempt)
            })
            .await
        };
        #[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
        let running = self.tasks.relay_during(running);
        running
    }
}

impl<S> fmt::Debug for Handlers<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handlers").field("tasks", &self.tasks).finish_non_exhaustive()
    }
}
