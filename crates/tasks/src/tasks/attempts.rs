//! The way of each attempt at a task: its start, its handler, and the one place that learns how it
//! has ended. That place replies to a saga, writes a record, moves a flow on, and reports a death.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use althing_client::{Client, logging};
use althing_engine_api::Error;
use althing_work::queue::engine::LEASE_EXPIRED_REASON;
use althing_work::queue::retry::retry_transient_or_full;
use althing_work::queue::{Delivery, Found, Message, Queue};
use althing_work::work::{Attempt, Concluder, Conclusion, Failure, Outputs, Verdict};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::flow::{Joins, Plans, send_parcels};
use super::followed::{Followed, Start, Try};
use super::step::{self, KEY_HEADER, TICKET_HEADER};

/// How long the hook for the dead can hold a message.
const HOOK_TIME_MAX: Duration = Duration::from_secs(30);

/// What a handler does in one attempt.
pub(super) type Work = BoxFuture<'static, Result<(), Failure>>;

/// Learns of each dead task.
pub type DeathHook = Arc<dyn Fn(DeadTask) -> BoxFuture<'static, ()> + Send + Sync>;

/// A task that is rejected, or has used all its attempts.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DeadTask {
    /// The name of the task.
    pub task: String,
    /// The name of its queue.
    pub queue: String,
    /// Its message, with the ID and the headers.
    pub message: Message,
    /// Why it is dead.
    pub failure: Failure,
}

/// What all attempts of one worker share.
pub(super) struct Attempts {
    client: Client,
    plans: Plans,
    joins: Joins,
    on_death: Option<DeathHook>,
}

/// What the admission has found out about a delivery.
pub(super) struct Admission {
    pub(super) task: Arc<str>,
    pub(super) is_followed: bool,
    pub(super) obstacle: Option<Obstacle>,
}

/// Why the handler of a delivery may not start.
#[derive(Clone, Copy, Debug)]
pub(super) enum Obstacle {
    Expired,
    /// It has had its attempts, or the limit was lowered.
    Exhausted,
    CrashInOnlyAttempt,
}

/// One attempt that is more than a call of its handler.
pub(super) struct Special {
    shared: Arc<Attempts>,
    admission: Admission,
    attempt: Try,
    /// Set for the step of a saga.
    saga: Option<(String, Arc<Outputs>)>,
    /// Set at the start of the attempt.
    followed: OnceLock<Followed>,
}

impl Attempts {
    pub(super) fn new(client: &Client, on_death: Option<DeathHook>) -> Arc<Self> {
        let joins = Joins::new();
        Arc::new(Self { client: client.clone(), plans: Plans::default(), joins, on_death })
    }

    /// Returns neither of the two for a plain task whose end nobody waits for.
    pub(super) fn prepare(
        self: &Arc<Self>,
        delivery: &Delivery,
        admission: Admission,
    ) -> (Option<Arc<Special>>, Option<Concluder>) {
        let ticket = delivery.message().headers.get(TICKET_HEADER).cloned();
        let report = self.on_death.clone().map(|hook| (hook, unborn_report(delivery, &admission)));

        let is_awaited = ticket.is_some() || admission.is_followed;
        let special = (is_awaited || admission.obstacle.is_some()).then(|| {
            let attempt = Try {
                queue: delivery.source().queue().to_owned(),
                number: delivery.attempt(),
                fence: Some(delivery.token().number()),
                worker: delivery.worker_name(),
            };
            let outputs = || Arc::new(Outputs { takes_result: true, ..Outputs::default() });
            let saga = ticket.map(|ticket| (ticket, outputs()));
            Arc::new(Special {
                shared: self.clone(),
                admission,
                attempt,
                saga,
                followed: OnceLock::new(),
            })
        });

        let concluder = (is_awaited || report.is_some()).then(|| {
            let special = special.clone();
            let conclude = Box::new(move |verdict| conclusion(special, report, verdict));
            Concluder { is_only_for_death: !is_awaited, conclude }
        });
        (special, concluder)
    }
}

/// Returns the report of a death, which has yet to get its failure.
fn unborn_report(delivery: &Delivery, admission: &Admission) -> DeadTask {
    DeadTask {
        task: admission.task.to_string(),
        queue: delivery.source().queue().to_owned(),
        message: delivery.message().clone(),
        failure: Failure::release(""),
    }
}

fn conclusion(
    special: Option<Arc<Special>>,
    report: Option<(DeathHook, DeadTask)>,
    verdict: Verdict,
) -> Conclusion {
    let followed = special.as_ref().and_then(|special| special.followed.get());
    let is_batched = verdict.result.is_ok() && followed.is_some_and(|task| task.outputs.is_batched);

    let work = async move {
        let mourn = async |verdict: &Verdict| {
            if let (Some((hook, report)), Err(failure), true) =
                (report, &verdict.result, verdict.is_death)
            {
                report_death(hook, DeadTask { failure: failure.clone(), ..report }).await;
            }
        };
        let is_saga = special.as_ref().is_some_and(|special| special.saga.is_some());
        let end = async |verdict| match &special {
            Some(special) => special.end(verdict).await,
            None => verdict,
        };

        // The engine can hold the record up until the worker stops, and the task is dead even then.
        if verdict.is_death && !is_saga {
            return tokio::join!(end(verdict.clone()), mourn(&verdict)).0;
        }
        let verdict = end(verdict).await;
        mourn(&verdict).await;
        verdict
    };
    Conclusion { work: work.boxed(), is_batched }
}

async fn report_death(hook: DeathHook, dead: DeadTask) {
    let call = AssertUnwindSafe(async { hook(dead).await }).catch_unwind();
    if !matches!(timeout(HOOK_TIME_MAX, call).await, Ok(Ok(()))) {
        logging::warn!("the hook for dead tasks has panicked, or has not returned in time");
    }
}

impl Special {
    /// Runs `handler`, unless the task may not start or needs no work.
    pub(super) async fn run(
        &self,
        mut attempt: Attempt,
        handler: impl FnOnce(Attempt) -> Work,
    ) -> Result<(), Failure> {
        let Attempts { client, plans, .. } = &*self.shared;
        if self.admission.is_followed {
            let open = || Followed::open(client, plans, attempt.message(), self.attempt.clone());
            let Some(followed) = retry_transient_or_full(open).await.map_err(start_failure)? else {
                return Ok(());
            };
            self.followed.get_or_init(|| followed);
        }
        let followed = self.followed.get();

        if let Some(failure) = self.find_obstacle(&attempt).await {
            let is_over = async || followed?.is_over().await.ok();
            return if is_over().await == Some(true) { Ok(()) } else { Err(failure) };
        }
        if let Some((_, outputs)) = &self.saga {
            attempt.mark_as_saga_step();
            attempt.set_outputs(outputs.clone());
            if let Some(key) = attempt.message().headers.get(KEY_HEADER) {
                attempt.set_id(key.clone());
            }
        }
        let Some(followed) = followed else { return handler(attempt).await };

        let start = retry_transient_or_full(|| followed.start(attempt.message())).await;
        let Start::Run(body) = start.map_err(start_failure)? else { return Ok(()) };
        body.into_iter().for_each(|body| attempt.set_body(body));
        attempt.set_outputs(followed.outputs.clone());
        tokio::select! {
            biased;
            result = handler(attempt) => result,
            never = followed.keep_progress_stored() => match never {},
        }
    }

    async fn find_obstacle(&self, attempt: &Attempt) -> Option<Failure> {
        let reason = match self.admission.obstacle? {
            Obstacle::Expired => return Some(Failure::expiry()),
            Obstacle::CrashInOnlyAttempt if self.saga.is_some() => "its worker has crashed",
            Obstacle::CrashInOnlyAttempt => "a worker has crashed during the only attempt",
            Obstacle::Exhausted if self.has_failed_just_before(attempt).await => return None,
            Obstacle::Exhausted => LEASE_EXPIRED_REASON,
        };
        // A crash proves no refusal.
        Some(if self.saga.is_some() { Failure::retry(reason) } else { Failure::reject(reason) })
    }

    /// A task that was to be retried gets that attempt, also if its limit is lower by now.
    async fn has_failed_just_before(&self, attempt: &Attempt) -> bool {
        let queue = Queue::new(&self.shared.client, &self.attempt.queue);
        let id = attempt.message().id.as_deref().unwrap_or_default();
        let Ok(Some(Found::Stored(_, found))) = queue.find(id).await else { return false };
        found
            .attempt
            .is_some_and(|last| last.error.is_some() && last.number + 1 == attempt.number())
    }

    async fn end(&self, verdict: Verdict) -> Verdict {
        if let Some((ticket, outputs)) = &self.saga {
            return step::reply(&self.shared.client, ticket, outputs, verdict).await;
        }
        let Some(followed) = self.followed.get() else { return verdict };

        let Err(error) = self.record(followed, &verdict).await else { return verdict };
        if verdict.result.is_err() {
            logging::warn!(%error, "cannot record the failure of a task");
            return verdict;
        }

        // Another attempt would repeat the work, and fail in the same way.
        let failure = Failure::reject(format!("cannot pass the result on: {error}"));
        let verdict = Verdict { result: Err(failure), is_death: true };
        let _ = self.record(followed, &verdict).await;
        verdict
    }

    async fn record(&self, followed: &Followed, verdict: &Verdict) -> Result<(), Error> {
        let Attempts { client, joins, .. } = &*self.shared;
        let parcels = retry_transient_or_full(|| followed.end(verdict, Some(joins))).await?;
        retry_transient_or_full(|| send_parcels(client, &parcels)).await
    }
}

/// What has expired or was deleted does not come back.
fn start_failure(error: Error) -> Failure {
    if error.is_lost() { Failure::reject_error(error) } else { error.into() }
}
