//! The one among the coordinators that calls the services.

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

/// The pause after a first call that was not answered, and the longest one.
const PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(60));
/// What the engine did not take is written again after this long.
const REWRITING: Duration = Duration::from_secs(1);
/// So many answers are written together: each has the whole transaction gone through.
const ANSWERS_MAX: usize = 32;
/// What has ended is kept for so long after its beginning, in seconds: a week.
const KEPT: u64 = 7 * 24 * 3_600;
/// How often it is looked for.
const CLEARING: Duration = Duration::from_secs(3_600);
/// After so many failures, which is more than a second, a call is trouble that others should see.
const TROUBLE: u32 = 4;
/// So many calls are made at a time for the first time, and as many again.
const CALLS_MAX: usize = 256;

/// Whose turn it is to call a service. One that hangs is called again and again, each time until
/// nobody has patience any more, and must not keep the others from their first turn.
struct Turns {
    first: Semaphore,
    again: Semaphore,
}

/// The transaction that a task drives. A client can forget it and reuse its name at any time.
#[derive(Clone)]
struct Subject {
    id: String,
    generation: Generation,
}

impl Subject {
    /// Changes this transaction. Does nothing if another one has its name.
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

/// Waits until it leads, and leads until it does not.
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

/// Takes care of every transaction that there is and that comes in.
async fn look_on(shared: Arc<Shared>) -> Result<(), Error> {
    let _leads = GaugeGuard::new(GaugeGuard::LEADS);
    let [first, again] = [(); 2].map(|()| Semaphore::new(CALLS_MAX));
    let turns = Arc::new(Turns { first, again });
    let mut tasks: BTreeMap<String, (Generation, Arc<Notify>, AbortHandle)> = BTreeMap::new();
    // Dropped when the leadership is lost, it ends all of them.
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
                // The task of an earlier generation wakes up and ends.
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

/// Forgets what ended long ago, for ever.
async fn clear(shared: Arc<Shared>) {
    loop {
        // What stays for whatever reason is found the next time.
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

/// Makes the calls of one transaction until it has ended.
async fn drive(shared: Arc<Shared>, subject: Subject, changed: Arc<Notify>, turns: Arc<Turns>) {
    let _counted = GaugeGuard::new(GaugeGuard::TRANSACTIONS);
    let id = &subject.id;
    let mut calls = JoinSet::new();
    // Those that are not written down as answered, and their answers.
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
        // What is undone need not be done any more.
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
                // Those without an answer were given up.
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

/// Writes down what services have answered.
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

/// Calls a service until it answers; whether it refused.
async fn insist(
    (shared, turns): (Arc<Shared>, Arc<Turns>),
    (subject, name): (Subject, String),
    call: Call,
    url: String,
    body: String,
) -> bool {
    let id = &subject.id;
    let mut pause = PAUSES.0;
    // What is wrong for so long that others should see it.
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
            // Whoever changes the transaction at the same time may have ended it.
            let note = |it: &mut Transaction| {
                it.note(call, &error);
                Ok(())
            };
            let _ = subject.change(&shared, note).await;
            trouble = Some((error, GaugeGuard::new(GaugeGuard::FAILING)));
        }
        let wait = pause.mul_f64(rand::random_range(0.5..1.0));
        // Somebody may know that the service is back.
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

/// Where a service is. The rest of a URL may hold passwords, which do not belong into logs.
fn host(url: &str) -> String {
    reqwest::Url::parse(url).map_or_else(|_| String::new(), |it| it.origin().ascii_serialization())
}

/// What a service makes of a call.
enum Answer {
    Done,
    Refused,
    /// Whether it did anything is not known.
    Failed(String),
}

impl Answer {
    /// The word for it in metrics.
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

/// Why nothing was answered: the last cause, which tells more than that a request has failed.
pub(super) fn reason(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}
