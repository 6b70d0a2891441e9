//! Executes transactions on the elected coordinator: calls services, retries, and saves responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_engine_api::backoff::Backoff;
use reqwest::{Client, StatusCode};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{AbortHandle, JoinSet};

use super::coordinator::{CoordinatorState, KEY_PREFIX, unix_seconds};
use super::state::{Call, Generation, Transaction};
use crate::observe::{self, GaugeGuard};
use crate::{Change, Error, Write};

/// Initial and maximum backoff between attempts of a call.
const BACKOFF: Backoff = Backoff::new(RETRY_PAUSE, Duration::from_secs(60));
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Delay before retrying a failed write to the engine.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum responses saved in one write. Each one replays the whole transaction.
const RESPONSES_PER_WRITE_MAX: usize = 32;
/// Time for which a finished transaction is kept, in seconds from its creation: one week.
const RETENTION_SECONDS: u64 = 7 * 24 * 3_600;
/// Interval between scans for expired transactions.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3_600);
/// Failures after which a call is logged and recorded as failing. They take about a second.
const FAILURES_BEFORE_REPORT: u32 = 4;
/// Maximum concurrent first attempts. Retries have a separate limit of the same size.
const CONCURRENT_CALLS_MAX: usize = 256;

/// Concurrency limits for service calls. Retries have a separate limit, so that calls to a hung
/// service, which each run into the timeout, cannot starve first attempts.
struct CallLimits {
    first_attempts: Semaphore,
    retries: Semaphore,
}

/// Identifies the transaction of a task. A client can delete it and reuse its ID at any time.
#[derive(Clone)]
struct TransactionRef {
    id: String,
    generation: Generation,
}

impl TransactionRef {
    /// Reads this transaction, retrying after errors. Returns `None` if it is finished or deleted.
    async fn read_unfinished(&self, shared: &CoordinatorState) -> Option<Transaction> {
        loop {
            match shared.read(&self.id).await {
                Ok(found) => {
                    let (transaction, _) = found?;
                    let is_same = transaction.generation() == self.generation;
                    return Some(transaction).filter(|it| is_same && it.work.outcome().is_none());
                }
                Err(error) => {
                    let transaction = &self.id;
                    tracing::warn!(%error, transaction, "cannot read the transaction; retrying");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Updates this transaction. Does nothing if its ID has been reused.
    async fn update(
        &self,
        shared: &CoordinatorState,
        change: impl Fn(&mut Transaction) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let guarded = |it: &mut Transaction| {
            if it.generation() == self.generation { change(it) } else { Ok(()) }
        };
        shared.update(&self.id, guarded).await
    }
}

/// Campaigns for leadership and executes transactions while leading. Repeats after any error.
pub(super) async fn run_executor(shared: Arc<CoordinatorState>) {
    GaugeGuard::register_all();
    loop {
        let result = async {
            let leadership = shared.althing.election(KEY_PREFIX).campaign("").await?;
            let result = leadership.run(execute_all(shared.clone())).await;
            result.and_then(|ended| ended)
        };
        if let Err(error) = result.await {
            tracing::warn!(
                %error,
                "the coordinator is not calling services; retrying the leader election"
            );
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Watches all transactions and spawns a task for each unfinished one.
async fn execute_all(shared: Arc<CoordinatorState>) -> Result<(), Error> {
    let _leads = GaugeGuard::new(GaugeGuard::IS_LEADER);
    let [first_attempts, retries] = [(); 2].map(|()| Semaphore::new(CONCURRENT_CALLS_MAX));
    let limits = Arc::new(CallLimits { first_attempts, retries });
    let mut tasks: BTreeMap<String, (Generation, Arc<Notify>, AbortHandle)> = BTreeMap::new();
    // Losing leadership drops this set, which aborts all tasks.
    let mut running = JoinSet::new();
    running.spawn(delete_expired(shared.clone()));
    let mut watch = shared.althing.kv().watch(KEY_PREFIX);
    loop {
        for change in watch.changed().await? {
            let Change::Set(entry) = change else { continue };
            let Some(id) = entry.key.strip_prefix(KEY_PREFIX) else { continue };
            let Ok(generation) = serde_json::from_slice::<Generation>(&entry.value) else {
                tracing::warn!(transaction = id, "the entry is not a transaction; delete it");
                continue;
            };
            tasks.retain(|_, (.., task)| !task.is_finished());
            if let Some((executing, changed, _)) = tasks.get(id) {
                // A task of an earlier generation wakes up and exits.
                changed.notify_one();
                if *executing == generation {
                    continue;
                }
            }
            let is_finished = serde_json::from_slice::<Transaction>(&entry.value)
                .is_ok_and(|transaction| transaction.work.outcome().is_some());
            if !is_finished {
                let changed = Arc::new(Notify::new());
                let target = TransactionRef { id: id.to_owned(), generation: generation.clone() };
                let task = execute(shared.clone(), target, changed.clone(), limits.clone());
                tasks.insert(id.to_owned(), (generation, changed, running.spawn(task)));
            }
        }
        while running.try_join_next().is_some() {}
    }
}

/// Periodically deletes finished transactions that are past their retention time.
async fn delete_expired(shared: Arc<CoordinatorState>) {
    loop {
        // Errors are ignored, because the next scan tries again.
        for entry in shared.althing.kv().list(KEY_PREFIX).await.unwrap_or_default() {
            let is_old = serde_json::from_slice::<Transaction>(&entry.value).is_ok_and(|it| {
                it.work.outcome().is_some()
                    && it.began.saturating_add(RETENTION_SECONDS) < unix_seconds()
            });
            if is_old {
                let delete = Write::delete(&entry.key).if_revision(entry.revision);
                let _ = shared.althing.kv().write(delete).await;
            }
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}

/// Makes the calls of one transaction until it finishes.
async fn execute(
    shared: Arc<CoordinatorState>,
    target: TransactionRef,
    changed: Arc<Notify>,
    limits: Arc<CallLimits>,
) {
    let _gauge = GaugeGuard::new(GaugeGuard::RUNNING_TRANSACTIONS);
    let id = &target.id;
    let mut calls = JoinSet::new();
    // Calls whose responses are not saved yet, and the responses received for them.
    let mut in_flight: BTreeMap<Call, AbortHandle> = BTreeMap::new();
    let mut responses = Vec::new();
    while let Some(transaction) = target.read_unfinished(&shared).await {
        let due_calls = transaction.work.due_calls();
        // Aborts calls that are no longer due, such as a `do` after cancellation.
        for (_, task) in in_flight.extract_if(.., |call, _| !due_calls.contains(call)) {
            task.abort();
        }
        for call in due_calls {
            let Some(url) = transaction.work.url_of(call) else { continue };
            let spawn_call = || {
                let request = call_with_retries(
                    shared.clone(),
                    limits.clone(),
                    target.clone(),
                    transaction.transaction_header(id),
                    call,
                    url.to_owned(),
                    transaction.bodies[call.1].clone(),
                );
                calls.spawn(async move { (call, request.await) })
            };
            in_flight.entry(call).or_insert_with(spawn_call);
        }
        let remaining =
            transaction.deadline.map(|deadline| deadline.saturating_sub(unix_seconds()));
        let is_expired = remaining == Some(0);
        let until_deadline = Duration::from_secs(remaining.unwrap_or(3_600));
        let decided = tokio::select! {
            Some(joined) = calls.join_next() => {
                // Aborted tasks yield no response.
                responses.extend(joined);
                responses.extend(std::iter::from_fn(|| calls.try_join_next()).flatten());
                Ok(())
            }
            () = std::future::ready(()), if !responses.is_empty() => Ok(()),
            () = changed.notified() => Ok(()),
            () = tokio::time::sleep(until_deadline), if !is_expired => Ok(()),
            () = std::future::ready(()), if is_expired && transaction.work.can_expire() => {
                target.update(&shared, |it| it.work.decide(false)).await
            }
        };
        let batch_size = responses.len().min(RESPONSES_PER_WRITE_MAX);
        let written = match decided {
            Ok(()) if batch_size > 0 => {
                save_responses(&shared, &target, &responses[..batch_size]).await
            }
            other => other,
        };
        if let Err(error) = written {
            tracing::warn!(%error, transaction = id, "cannot save the transaction; retrying");
            tokio::time::sleep(WRITE_RETRY_DELAY).await;
            continue;
        }
        for (call, _) in responses.drain(..batch_size) {
            in_flight.remove(&call);
        }
    }
}

/// Saves responses in the transaction's stored state.
async fn save_responses(
    shared: &CoordinatorState,
    target: &TransactionRef,
    responses: &[(Call, bool)],
) -> Result<(), Error> {
    let write = |it: &mut Transaction| {
        for (call, is_refused) in responses {
            it.work.record_response(*call, *is_refused);
        }
        Ok(())
    };
    target.update(shared, write).await
}

/// Calls a service until it succeeds or refuses. Returns `true` if it refused.
async fn call_with_retries(
    shared: Arc<CoordinatorState>,
    limits: Arc<CallLimits>,
    target: TransactionRef,
    transaction_header: String,
    call: Call,
    url: String,
    body: String,
) -> bool {
    let id = &target.id;
    let mut backoff = BACKOFF;
    // The last recorded error, and the guard that counts this call as failing.
    let mut reported_failure: Option<(String, GaugeGuard)> = None;
    for failures in 1_u32.. {
        let response = {
            let limits = if failures == 1 { &limits.first_attempts } else { &limits.retries };
            let _permit = limits.acquire().await;
            let began = Instant::now();
            let response = call_once(&shared.client, &transaction_header, call, &url, &body).await;
            observe::record_service_call(response.label(), began.elapsed());
            response
        };
        let error = match response {
            CallResult::Done => break,
            CallResult::Refused => return true,
            CallResult::Failed(error) => error,
        };
        let is_known = reported_failure.as_ref().is_some_and(|(reported, _)| *reported == error);
        if failures >= FAILURES_BEFORE_REPORT && !is_known {
            let service = origin(&url);
            tracing::warn!(
                transaction = id,
                service,
                error,
                "service call keeps failing; retrying"
            );
            // Best effort: the transaction may have finished or been deleted in the meantime.
            let record = |it: &mut Transaction| {
                it.record_failure(call, &error);
                Ok(())
            };
            let _ = target.update(&shared, record).await;
            reported_failure = Some((error, GaugeGuard::new(GaugeGuard::FAILING_CALLS)));
        }
        // `Coordinator::retry` cuts the backoff short.
        let _ = tokio::time::timeout(backoff.next_pause(), shared.retry_now.notified()).await;
    }
    if reported_failure.is_some() {
        tracing::info!(
            transaction = id,
            service = origin(&url),
            "service call succeeded after retries"
        );
    }
    false
}

/// Returns the origin of a URL for logging. The rest of the URL may contain passwords.
fn origin(url: &str) -> String {
    reqwest::Url::parse(url).map_or_else(|_| String::new(), |it| it.origin().ascii_serialization())
}

/// The result of one attempt to call a service.
enum CallResult {
    Done,
    Refused,
    /// The call may or may not have taken effect.
    Failed(String),
}

impl CallResult {
    /// Returns the metric label value.
    const fn label(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Failed(_) => "failed",
        }
    }
}

/// Calls a service once.
async fn call_once(client: &Client, name: &str, call: Call, url: &str, body: &str) -> CallResult {
    let (operation, number) = call;
    let request = client
        .post(url)
        .header("content-type", "application/json")
        .body(body.to_owned())
        .header("althing-transaction", name)
        .header("althing-branch", number)
        .header("althing-operation", operation.as_str());
    match request.send().await.map(|response| response.status()) {
        Ok(status) if status.is_success() => CallResult::Done,
        Ok(StatusCode::CONFLICT) if operation.is_refusable() => CallResult::Refused,
        Ok(status) => CallResult::Failed(format!("HTTP status {status}")),
        Err(error) => CallResult::Failed(root_cause(error)),
    }
}

/// Returns the innermost cause of an HTTP error, which is more specific than the error itself.
pub(super) fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}
