//! Executes transactions on the elected coordinator: calls services, retries, and saves responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use reqwest::{Client, StatusCode};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{AbortHandle, JoinSet};

use super::coordinator::{PREFIX, Shared, now};
use super::document::{Call, Generation, Transaction};
use crate::observe::{self, GaugeGuard};
use crate::{Change, Error, Write};

/// Initial and maximum backoff between attempts of a call.
const PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(60));
/// Delay before retrying a failed write to the engine.
const REWRITING: Duration = Duration::from_secs(1);
/// Maximum responses saved in one write. Each one replays the whole transaction.
const ANSWERS_MAX: usize = 32;
/// Time for which a finished transaction is kept, in seconds from its creation: one week.
const KEPT: u64 = 7 * 24 * 3_600;
/// Interval between scans for expired transactions.
const CLEARING: Duration = Duration::from_secs(3_600);
/// Failures after which a call is logged and recorded as failing. They take about a second.
const TROUBLE: u32 = 4;
/// Maximum concurrent first attempts. Retries have a separate limit of the same size.
const CALLS_MAX: usize = 256;

/// Concurrency limits for service calls. Retries have a separate limit, so that calls to a hung
/// service, which each run into the timeout, cannot starve first attempts.
struct Turns {
    first: Semaphore,
    again: Semaphore,
}

/// Identifies the transaction of a task. A client can delete it and reuse its ID at any time.
#[derive(Clone)]
struct Subject {
    id: String,
    generation: Generation,
}

impl Subject {
    /// Updates this transaction. Does nothing if its ID has been reused.
    async fn change(
        &self,
        shared: &Shared,
        change: impl Fn(&mut Transaction) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let guarded = |it: &mut Transaction| {
            if it.generation() == self.generation { change(it) } else { Ok(()) }
        };
        shared.change(&self.id, guarded).await
    }
}

/// Campaigns for leadership and executes transactions while leading. Repeats after any error.
pub(super) async fn lead(shared: Arc<Shared>) {
    GaugeGuard::begin();
    loop {
        let led = async {
            let leadership = shared.althing.election(PREFIX).campaign("").await?;
            let led = leadership.run(look_on(shared.clone())).await;
            led.and_then(|ended| ended)
        };
        if let Err(error) = led.await {
            tracing::warn!(
                %error,
                "the coordinator is not calling services; retrying the leader election"
            );
            tokio::time::sleep(PAUSES.0).await;
        }
    }
}

/// Watches all transactions and spawns a task for each unfinished one.
async fn look_on(shared: Arc<Shared>) -> Result<(), Error> {
    let _leads = GaugeGuard::new(GaugeGuard::LEADS);
    let [first, again] = [(); 2].map(|()| Semaphore::new(CALLS_MAX));
    let turns = Arc::new(Turns { first, again });
    let mut tasks: BTreeMap<String, (Generation, Arc<Notify>, AbortHandle)> = BTreeMap::new();
    // Losing leadership drops this set, which aborts all tasks.
    let mut running = JoinSet::new();
    running.spawn(clear(shared.clone()));
    let mut watch = shared.althing.kv().watch(PREFIX);
    loop {
        for change in watch.next().await? {
            let Change::Set(entry) = change else { continue };
            let Some(id) = entry.key.strip_prefix(PREFIX) else { continue };
            let Ok(generation) = serde_json::from_slice::<Generation>(&entry.value) else {
                tracing::warn!(transaction = id, "the entry is not a transaction; delete it");
                continue;
            };
            tasks.retain(|_, (.., task)| !task.is_finished());
            if let Some((driven, changed, _)) = tasks.get(id) {
                // A task of an earlier generation wakes up and exits.
                changed.notify_one();
                if *driven == generation {
                    continue;
                }
            }
            let is_over = serde_json::from_slice::<Transaction>(&entry.value)
                .is_ok_and(|transaction| transaction.work.ending().is_some());
            if !is_over {
                let changed = Arc::new(Notify::new());
                let subject = Subject { id: id.to_owned(), generation: generation.clone() };
                let drive = drive(shared.clone(), subject, changed.clone(), turns.clone());
                tasks.insert(id.to_owned(), (generation, changed, running.spawn(drive)));
            }
        }
        while running.try_join_next().is_some() {}
    }
}

/// Periodically deletes finished transactions that are past their retention time.
async fn clear(shared: Arc<Shared>) {
    loop {
        // Errors are ignored, because the next scan tries again.
        for entry in shared.althing.kv().list(PREFIX).await.unwrap_or_default() {
            let is_old = serde_json::from_slice::<Transaction>(&entry.value).is_ok_and(|it| {
                it.work.ending().is_some() && it.began.saturating_add(KEPT) < now()
            });
            if is_old {
                let delete = Write::delete(&entry.key).if_revision(entry.revision);
                let _ = shared.althing.kv().write(delete).await;
            }
        }
        tokio::time::sleep(CLEARING).await;
    }
}

/// Makes the calls of one transaction until it finishes.
async fn drive(shared: Arc<Shared>, subject: Subject, changed: Arc<Notify>, turns: Arc<Turns>) {
    let _counted = GaugeGuard::new(GaugeGuard::TRANSACTIONS);
    let id = &subject.id;
    let mut calls = JoinSet::new();
    // Calls whose responses are not saved yet, and the responses received for them.
    let mut made: BTreeMap<Call, AbortHandle> = BTreeMap::new();
    let mut answers = Vec::new();
    loop {
        let transaction = match shared.read(id).await {
            Ok(Some((other, _))) if other.generation() != subject.generation => return,
            Ok(Some((transaction, _))) if transaction.work.ending().is_none() => transaction,
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(%error, transaction = id, "cannot read the transaction; retrying");
                tokio::time::sleep(PAUSES.0).await;
                continue;
            }
        };
        let due = transaction.work.due();
        // Aborts calls that are no longer due, such as a `do` after cancellation.
        for (_, task) in made.extract_if(.., |call, _| !due.contains(call)) {
            task.abort();
        }
        for call in due {
            let Some(url) = transaction.work.target(call) else { continue };
            let make = || {
                let request = insist(
                    (shared.clone(), turns.clone()),
                    (subject.clone(), transaction.name(id)),
                    call,
                    url.to_owned(),
                    transaction.bodies[call.1].clone(),
                );
                calls.spawn(async move { (call, request.await) })
            };
            made.entry(call).or_insert_with(make);
        }
        let left = transaction.deadline.map(|deadline| deadline.saturating_sub(now()));
        let is_late = left == Some(0);
        let look = Duration::from_secs(left.unwrap_or(3_600));
        let decided = tokio::select! {
            Some(answered) = calls.join_next() => {
                // Aborted tasks yield no response.
                answers.extend(answered);
                answers.extend(std::iter::from_fn(|| calls.try_join_next()).flatten());
                Ok(())
            }
            () = std::future::ready(()), if !answers.is_empty() => Ok(()),
            () = changed.notified() => Ok(()),
            () = tokio::time::sleep(look), if !is_late => Ok(()),
            () = std::future::ready(()), if is_late && transaction.work.can_expire() => {
                subject.change(&shared, |it| it.work.decide(false)).await
            }
        };
        let together = answers.len().min(ANSWERS_MAX);
        let written = match decided {
            Ok(()) if together > 0 => write_down(&shared, &subject, &answers[..together]).await,
            other => other,
        };
        if let Err(error) = written {
            tracing::warn!(
                %error,
                transaction = id,
                "cannot save the progress of the transaction; retrying"
            );
            tokio::time::sleep(REWRITING).await;
            continue;
        }
        for (call, _) in answers.drain(..together) {
            made.remove(&call);
        }
    }
}

/// Saves responses in the transaction's stored state.
async fn write_down(
    shared: &Shared,
    subject: &Subject,
    answers: &[(Call, bool)],
) -> Result<(), Error> {
    let write = |it: &mut Transaction| {
        for (call, is_refused) in answers {
            it.work.answered(*call, *is_refused);
        }
        Ok(())
    };
    subject.change(shared, write).await
}

/// Calls a service until it succeeds or refuses. Returns `true` if it refused.
async fn insist(
    (shared, turns): (Arc<Shared>, Arc<Turns>),
    (subject, name): (Subject, String),
    call: Call,
    url: String,
    body: String,
) -> bool {
    let id = &subject.id;
    let mut pause = PAUSES.0;
    // The last recorded error, and the guard that counts this call as failing.
    let mut trouble: Option<(String, GaugeGuard)> = None;
    for failures in 1_u32.. {
        let answer = {
            let turns = if failures == 1 { &turns.first } else { &turns.again };
            let _turn = turns.acquire().await;
            let began = Instant::now();
            let answer = ask(&shared.client, &name, call, &url, &body).await;
            observe::record_service_call(answer.word(), began.elapsed());
            answer
        };
        let error = match answer {
            Answer::Done => break,
            Answer::Refused => return true,
            Answer::Failed(error) => error,
        };
        let is_known = trouble.as_ref().is_some_and(|(noted, _)| *noted == error);
        if failures >= TROUBLE && !is_known {
            let service = host(&url);
            tracing::warn!(
                transaction = id,
                service,
                error,
                "service call keeps failing; retrying"
            );
            // Best effort: the transaction may have finished or been deleted in the meantime.
            let note = |it: &mut Transaction| {
                it.note(call, &error);
                Ok(())
            };
            let _ = subject.change(&shared, note).await;
            trouble = Some((error, GaugeGuard::new(GaugeGuard::FAILING)));
        }
        let wait = pause.mul_f64(rand::random_range(0.5..1.0));
        // `Coordinator::retry` cuts the backoff short.
        let _ = tokio::time::timeout(wait, shared.hurry.notified()).await;
        pause = (pause * 2).min(PAUSES.1);
    }
    if trouble.is_some() {
        tracing::info!(
            transaction = id,
            service = host(&url),
            "service call succeeded after retries"
        );
    }
    false
}

/// Returns the origin of a URL for logging. The rest of the URL may contain passwords.
fn host(url: &str) -> String {
    reqwest::Url::parse(url).map_or_else(|_| String::new(), |it| it.origin().ascii_serialization())
}

/// The result of one attempt to call a service.
enum Answer {
    Done,
    Refused,
    /// The call may or may not have taken effect.
    Failed(String),
}

impl Answer {
    /// Returns the metric label value.
    const fn word(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Failed(_) => "failed",
        }
    }
}

/// Calls a service once.
async fn ask(client: &Client, name: &str, call: Call, url: &str, body: &str) -> Answer {
    let (operation, number) = call;
    let request = client
        .post(url)
        .header("content-type", "application/json")
        .body(body.to_owned())
        .header("althing-transaction", name)
        .header("althing-branch", number)
        .header("althing-operation", operation.word());
    match request.send().await.map(|answer| answer.status()) {
        Ok(status) if status.is_success() => Answer::Done,
        Ok(StatusCode::CONFLICT) if operation.can_be_refused() => Answer::Refused,
        Ok(status) => Answer::Failed(format!("HTTP status {status}")),
        Err(error) => Answer::Failed(reason(error)),
    }
}

/// Returns the innermost cause of an HTTP error, which is more specific than the error itself.
pub(super) fn reason(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}
