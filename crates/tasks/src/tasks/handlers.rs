//! The handlers of typed tasks.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::Error;
use althing_engine_api::sync::Mutex;
use althing_work::queue::{ConsumerBuilder, Policy};
use althing_work::work::{Attempt, Consuming, Failure, Worker};
use futures_util::FutureExt as _;
use futures_util::future::ready;

use super::attempts::{DeathHook, Work};
use super::{DeadTask, Handler, Registry, Task, Tasks, format};

/// Maximum number of unknown fields that a worker logs of one task.
const WARNED_FIELDS_MAX: usize = 100;

type Decoding = Arc<dyn Fn(Attempt) -> Work + Send + Sync>;

/// The handlers of one queue, with their state. [`Tasks::handlers`] creates it.
#[must_use = "call `run` to start them"]
pub struct Handlers<S> {
    tasks: Tasks,
    state: S,
    /// An invalid task is reported at the start.
    registry: Result<Registry<Decoding>, Error>,
    consumer: ConsumerBuilder,
    idle_max: Option<Duration>,
    on_death: Option<DeathHook>,
}

impl<S: Clone + Send + Sync + 'static> Handlers<S> {
    pub(super) fn new(tasks: Tasks, state: S) -> Self {
        let consumer = tasks.queue().consumer();
        Self {
            tasks,
            state,
            registry: Ok(Registry::default()),
            consumer,
            idle_max: None,
            on_death: None,
        }
    }

    /// Adds the [handler](Handler) of the tasks of type `T`. Its value is the task's result.
    ///
    /// Arguments that do not fit `T` fail the attempt. A field that `T` lacks is logged, and
    /// [`Task::VERSION`] keeps such a task from this handler.
    pub fn on<T: Task, Form>(self, handler: impl Handler<T, S, Form>) -> Self {
        let state = self.state.clone();
        self.add(move |task, attempt| handler.call(task, &state, attempt))
    }

    /// Like [`Self::on`], for a handler with all three arguments and no value. A closure then needs
    /// the type only of its task.
    pub fn handle<T: Task, F>(
        self,
        handler: impl Fn(T, S, Attempt) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let state = self.state.clone();
        self.add(move |task, attempt| handler(task, state.clone(), attempt).boxed())
    }

    /// Calls `hook` for each task that is about to be dead, also by a panic or a crash. After a
    /// crash of this worker, it can learn of one death twice.
    pub fn on_dead<F>(self, hook: impl Fn(DeadTask) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self { on_death: Some(Arc::new(move |dead| hook(dead).boxed())), ..self }
    }

    /// Changes the consumer's settings, such as its lease, attempts and back-off.
    pub fn consumer(self, change: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder) -> Self {
        Self { consumer: change(self.consumer), ..self }
    }

    /// Returns once no task runs or is in the outbox, and none has been ready for this time. That
    /// suits a test.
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
        let Self { registry, consumer, idle_max, on_death, .. } = self;
        let queue = self.tasks.name.clone();
        let running = async move {
            let mut registry = registry?;

            let consuming = worker.consume(registry.start(consumer).await?).await_outbox();
            let consuming = idle_max.into_iter().fold(consuming, Consuming::until_idle);
            let call = |handler: Decoding, attempt| handler(attempt);
            Registry::run_with_hook([(queue, registry)].into(), consuming, call, on_death).await
        };
        #[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
        let running = self.tasks.relay_during(running);
        running
    }

    fn add<T: Task>(
        mut self,
        handler: impl Fn(T, Attempt) -> Work + Send + Sync + 'static,
    ) -> Self {
        let logged = Mutex::default();
        let handler: Decoding = Arc::new(move |attempt| {
            match format::decode(attempt.body(), &mut |field| warn_once(&logged, T::NAME, field)) {
                Ok(task) => handler(task, attempt),
                Err(error) => {
                    let reason = format!("the arguments do not fit `{}`: {error}", T::NAME);
                    ready(Err(Failure::retry(reason))).boxed()
                }
            }
        });

        let mut rules = Policy::default();
        rules.attempts = T::ATTEMPTS;
        rules.time_limit = T::TIME_LIMIT;
        self.registry = self.registry.and_then(|mut registry| {
            registry.add_version(T::NAME, rules, T::VERSION, handler).map(|()| registry)
        });
        self
    }
}

fn warn_once(logged: &Mutex<BTreeSet<String>>, task: &str, field: String) {
    let mut logged = logged.lock();
    if logged.len() < WARNED_FIELDS_MAX && logged.insert(field.clone()) {
        logging::warn!(
            task,
            field,
            "a task runs without a field that this worker does not know; raise `Task::VERSION` to \
             make it wait for a newer worker"
        );
    }
}

impl<S> fmt::Debug for Handlers<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handlers").field("tasks", &self.tasks).finish_non_exhaustive()
    }
}
