//! The tasks that one worker knows, and the rules for each. Rust and Python both use it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_work::queue::operating::most_similar_name;
use althing_work::queue::{Consumer, ConsumerBuilder, Delivery, KnownTasks, Policy};
use althing_work::work::{Attempt, Consuming, Failure};

use super::format::UndecodedTask;
use super::step;

/// The start of the reason for which a worker leaves a task to others.
pub(super) const UNKNOWN_TASK_REASON: &str = "the worker has no task";
/// The shortest and the longest time after which an unknown task returns.
const UNKNOWN_TASK_DELAYS: (Duration, Duration) =
    (Duration::from_secs(5), Duration::from_secs(300));
/// The time between the returns of two unknown tasks, so that many do not keep the engine busy.
const UNKNOWN_TASK_SPACING: Duration = Duration::from_millis(10);
/// Maximum number of unknown names that a worker logs.
const WARNED_NAMES_MAX: usize = 100;

/// The known tasks by name, each with a value for its handler.
#[derive(Debug)]
pub struct Registry<T> {
    tasks: BTreeMap<Arc<str>, RegisteredTask<T>>,
    unknown: Mutex<UnknownTasks>,
}

#[derive(Debug)]
struct RegisteredTask<T> {
    rules: Policy,
    value: T,
}

#[derive(Debug, Default)]
struct UnknownTasks {
    logged: BTreeSet<String>,
    /// When the last postponed task returns, by [`clock::now`].
    last_return: Duration,
}

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self { tasks: BTreeMap::new(), unknown: Mutex::default() }
    }
}

impl<T: Clone + Send + Sync + 'static> Registry<T> {
    /// Adds a task. The settings that it lacks are those of the consumer.
    pub fn add(&mut self, name: &str, rules: Policy, value: T) -> Result<(), Error> {
        let fault = if rules.attempts == Some(0) {
            "needs at least one attempt"
        } else if self.tasks.insert(name.into(), RegisteredTask { rules, value }).is_some() {
            "has two handlers"
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::Input, format!("the task `{name}` {fault}")))
    }

    /// Starts a consumer with the highest limit of attempts that any task has.
    pub async fn start(&mut self, builder: ConsumerBuilder) -> Result<Consumer, Error> {
        let default = builder.attempts_max();
        let attempts =
            self.tasks.values_mut().map(|task| *task.rules.attempts.get_or_insert(default));
        let attempts: BTreeSet<u32> = attempts.collect();

        let Some(&most) = attempts.last() else {
            return Err(Error::new(ErrorKind::Input, "a worker needs at least one handler"));
        };

        // A crash would cost a task that is claimed ahead its only attempt.
        let builder = if attempts.contains(&1) { builder.prefetch(1) } else { builder };
        let consumer = builder.attempts(most).start().await?;
        consumer.set_known_tasks(KnownTasks {
            names: self.tasks.keys().cloned().collect(),
            name_in: |body| {
                Some(serde_json::from_slice::<UndecodedTask<'_>>(body).ok()?.task.into())
            },
        });
        Ok(consumer)
    }

    /// Runs the known tasks of each queue with `handler`, and leaves the others to other workers.
    pub async fn run<F>(
        by_queue: BTreeMap<String, Self>,
        consuming: Consuming,
        handler: impl Fn(T, Attempt) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let admit =
            move |delivery: &mut Delivery| by_queue[delivery.source().queue()].admit(delivery);

        let client = consuming.client().clone();
        let handler = Arc::new(handler);
        let run = move |task, attempt| {
            let handler = handler.clone();
            step::run_and_reply(&client, attempt, move |attempt| handler(task, attempt))
        };
        consuming.run_with_admission(admit, run).await
    }

    fn admit(&self, delivery: &mut Delivery) -> Result<T, Failure> {
        let call: UndecodedTask<'_> = serde_json::from_slice(delivery.body())
            .map_err(|_| Failure::reject("the message is no task"))?;

        let Some((name, task)) = self.tasks.get_key_value(&*call.task) else {
            let name: Arc<str> = call.task[..call.task.floor_char_boundary(255)].into();
            delivery.label_with_task(name.clone());
            return Err(self.postpone_unknown(&name));
        };

        delivery.label_with_task(name.clone());
        delivery.set_fallback_policy(task.rules);
        // The engine counts crashes only against the most attempts that any task has.
        if delivery.is_only_attempt() && delivery.attempt() > 1 {
            return Err(Failure::reject("a worker has crashed during the only attempt"));
        }
        Ok(task.value.clone())
    }

    /// During a deploy, a newer worker knows the task.
    fn postpone_unknown(&self, name: &str) -> Failure {
        let near = most_similar_name(name, self.tasks.keys().map(|known| &**known));
        let hint = near.map(|near| format!(" (it has `{near}`)")).unwrap_or_default();
        let reason = format!("{UNKNOWN_TASK_REASON} `{}`{hint}", name.escape_debug());

        let mut unknown = self.unknown.lock();
        if unknown.logged.len() < WARNED_NAMES_MAX && unknown.logged.insert(name.to_owned()) {
            logging::warn!("{reason}; such tasks wait for another worker");
        }

        let now = clock::now();
        let spaced = (unknown.last_return + UNKNOWN_TASK_SPACING).saturating_sub(now);
        let delay = spaced.clamp(UNKNOWN_TASK_DELAYS.0, UNKNOWN_TASK_DELAYS.1);
        unknown.last_return = now + delay;
        Failure::postpone(delay, reason)
    }
}
