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
use futures_util::FutureExt as _;

use super::attempts::{Admission, Attempts, DeathHook, Obstacle, Special, Work};
use super::envelope::{Envelope, FIRST_VERSION, FORMAT};
use super::followed::Followed;
use super::format::UndecodedTask;
use super::step::TICKET_HEADER;

/// The name of the handler for each task of a framework that has none under its own name.
pub const FRAMEWORK_TASK: &str = "*";
/// The start of the reason for which a worker leaves a task to others.
pub const UNKNOWN_TASK_REASON: &str = "the worker has no task";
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
    version: u32,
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
        self.add_version(name, rules, FIRST_VERSION, value)
    }

    /// Like [`Self::add`], for a handler that knows the task up to `version`.
    pub fn add_version(
        &mut self,
        name: &str,
        rules: Policy,
        version: u32,
        value: T,
    ) -> Result<(), Error> {
        let version = version.max(FIRST_VERSION);
        let fault = if rules.attempts == Some(0) {
            "needs at least one attempt"
        } else if self.tasks.insert(name.into(), RegisteredTask { rules, version, value }).is_some()
        {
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
        let has_framework = self.tasks.contains_key(FRAMEWORK_TASK);
        consumer.set_known_tasks(KnownTasks {
            names: self.tasks.keys().cloned().collect(),
            name_in: if has_framework { framework_or_name_in } else { name_in },
            records_expiry: Followed::is_followed,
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
        let handler = move |task, attempt| handler(task, attempt).boxed();
        Self::run_with_hook(by_queue, consuming, handler, None).await
    }

    /// Like [`Self::run`], and tells `on_death` of each dead task.
    pub async fn run_with_hook(
        by_queue: BTreeMap<String, Self>,
        consuming: Consuming,
        handler: impl Fn(T, Attempt) -> Work + Send + Sync + 'static,
        on_death: Option<DeathHook>,
    ) -> Result<(), Error> {
        let attempts = Attempts::new(consuming.client(), on_death);
        let admit = move |delivery: &mut Delivery| {
            let (task, admission) = by_queue[delivery.source().queue()].admit(delivery)?;
            let (special, concluder) = attempts.prepare(delivery, admission);
            Ok(((task, special), concluder))
        };

        let demand = consuming.demand();
        let handler = Arc::new(handler);
        let run = move |(task, special): (Option<T>, Option<Arc<Special>>), attempt| {
            let Some(special) = special else { return start(&*handler, task, attempt) };

            // The caller has asked for an attempt, and still waits if this one has no handler.
            let demand = demand.clone();
            let unused = scopeguard::guard((), move |()| {
                demand.iter().for_each(|demand| demand.add_permits(1))
            });
            let handler = handler.clone();
            let start = move |attempt| {
                scopeguard::ScopeGuard::into_inner(unused);
                start(&*handler, task, attempt)
            };
            async move { special.run(attempt, start).await }.boxed()
        };
        consuming.run_with_admission(admit, run).await
    }

    /// Returns the value of the task's handler, unless the delivery needs none.
    fn admit(&self, delivery: &mut Delivery) -> Result<(Option<T>, Admission), Failure> {
        let envelope = match Envelope::parse(delivery.body()) {
            Ok(envelope) => envelope,
            Err(error) => return Err(self.refuse_unreadable(delivery, &error)),
        };
        let is_followed = envelope.is_followed();
        let version = envelope.version();
        let has_expired = is_followed && delivery.message().has_expired();

        let own = self.tasks.get_key_value(envelope.name());
        let known = own.map(|(name, task)| (name.clone(), task)).or_else(|| {
            let task = self.tasks.get(FRAMEWORK_TASK).filter(|_| envelope.is_of_framework())?;
            Some((bounded_name(envelope.name()), task))
        });
        let is_known = known.is_some();
        let Some((name, task)) = known.filter(|(_, task)| task.version >= version) else {
            let name = bounded_name(envelope.name());
            if envelope.start.is_some() || has_expired {
                let obstacle = has_expired.then_some(Obstacle::Expired);
                return Ok((None, Admission { task: name, is_followed, obstacle }));
            }
            let lack = is_known.then(|| format!(" in version {version}"));
            return Err(self.postpone_unknown(delivery, name, lack));
        };

        delivery.label_with_task(name.clone());
        delivery.set_fallback_policy(task.rules);
        // The engine counts crashes only against the most attempts that any task has.
        // A saga has its own rule, and sends a message for each attempt.
        let is_only_attempt =
            delivery.is_only_attempt() || delivery.message().headers.contains_key(TICKET_HEADER);
        let obstacle = if is_only_attempt && delivery.attempt() > 1 {
            Some(Obstacle::CrashInOnlyAttempt)
        } else if has_expired {
            Some(Obstacle::Expired)
        } else {
            delivery.is_exhausted().then_some(Obstacle::Exhausted)
        };
        Ok((Some(task.value.clone()), Admission { task: name, is_followed, obstacle }))
    }

    /// A newer worker may know a part of a task that this one does not.
    fn refuse_unreadable(&self, delivery: &mut Delivery, error: &serde_json::Error) -> Failure {
        let call = serde_json::from_slice::<UndecodedTask<'_>>(delivery.body());
        let name = bounded_name(call.as_ref().map_or("", UndecodedTask::name));
        let lack = match FORMAT.check_json(&name, delivery.body()) {
            Ok(_) if call.is_err() => return Failure::reject("the message is no task"),
            Err(refusal) => format!(": {}", refusal.message()),
            Ok(_) => {
                let error = error.to_string();
                let part = error.split(", expected").next().unwrap_or_default();
                format!(" with this part: {}", bounded_name(part))
            }
        };
        self.postpone_unknown(delivery, name, Some(lack))
    }

    /// During a deploy, a newer worker knows the task. `lack` says what this one misses of it.
    fn postpone_unknown(
        &self,
        delivery: &mut Delivery,
        name: Arc<str>,
        lack: Option<String>,
    ) -> Failure {
        let hint = lack.unwrap_or_else(|| {
            let near = most_similar_name(&name, self.tasks.keys().map(|known| &**known));
            near.map(|near| format!(" (it has `{near}`)")).unwrap_or_default()
        });
        let reason = format!("{UNKNOWN_TASK_REASON} `{}`{hint}", name.escape_debug());
        delivery.label_with_task(name.clone());

        let mut unknown = self.unknown.lock();
        if unknown.logged.len() < WARNED_NAMES_MAX && unknown.logged.insert(name.to_string()) {
            logging::warn!("{reason}; such tasks wait for another worker");
        }

        let now = clock::now();
        let spaced = (unknown.last_return + UNKNOWN_TASK_SPACING).saturating_sub(now);
        let delay = spaced.clamp(UNKNOWN_TASK_DELAYS.0, UNKNOWN_TASK_DELAYS.1);
        unknown.last_return = now + delay;
        Failure::postpone(delay, reason)
    }
}

fn start<T>(handler: &impl Fn(T, Attempt) -> Work, task: Option<T>, attempt: Attempt) -> Work {
    handler(task.expect("only a delivery that starts no handler lacks one"), attempt)
}

fn name_in(body: &[u8]) -> Option<Arc<str>> {
    Some(serde_json::from_slice::<UndecodedTask<'_>>(body).ok()?.name().into())
}

fn framework_or_name_in(body: &[u8]) -> Option<Arc<str>> {
    let is_of_framework = Envelope::parse(body).is_ok_and(|task| task.is_of_framework());
    if is_of_framework { Some(FRAMEWORK_TASK.into()) } else { name_in(body) }
}

fn bounded_name(name: &str) -> Arc<str> {
    name[..name.floor_char_boundary(255)].into()
}
