//! Sagas and TCC transactions that do not end.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{Age, Finding, Health, Metric, Part, Problem, Report};
use crate::queue::{Cause, Stage};
use crate::services::{Awaited, Census, Status, TURNS_QUEUE};
use crate::{Error, ErrorKind};

const PARKED_CAUSE: &str = "it waits behind calls that its service has not answered";
/// The number of ready turns among which it looks for the oldest.
const SAMPLED_TURNS: usize = 100;

pub(super) struct SagaSummary {
    state: &'static str,
    /// `None` if its record cannot be decoded.
    began: Option<SystemTime>,
    failure: Option<String>,
    /// Whether it waits for a time or a callback, as its plan says.
    is_resting: bool,
    is_parked: bool,
}

pub(super) async fn check(health: &Health) -> Result<Report, Error> {
    let mut report = Report::default();
    let coordinator = health.coordinator().await?;
    let last = health.memory.sagas.lock().clone();
    let census = Arc::new(Census::take(coordinator, None, last.as_deref(), summarize).await?);
    *health.memory.sagas.lock() = Some(census.clone());

    let mut open = Vec::from_iter(census.all().map(|(id, saga)| (id, &**saga)));
    open.retain(|(_, saga)| !matches!(saga.state, "done" | "undone"));
    open.sort_by_key(|(_, saga)| saga.began);

    report.add_gauge(Metric::Sagas, &[("state", "running")], open.len());
    report.is_provisional = census.has_unread;
    if census.has_unread || census.has_unlisted {
        report.findings.push(Finding::incomplete(Part::Sagas, census.all().count()));
    }

    let thresholds = &health.scope.thresholds;
    let is_younger = |saga: &SagaSummary, limit| {
        saga.began.is_some_and(|began| Age::since(began).duration() < limit)
    };

    // The oldest stands for those that are alike.
    let finding = |problem, alike: &[&(&String, &SagaSummary)]| {
        Finding::new(problem, alike[0].0)
            .with_count(alike.len())
            .with_age(alike[0].1.began.map(Age::since))
    };

    // While no call fails, a parked saga only waits for a slow service.
    let has_failures = open.iter().any(|(_, saga)| saga.failure.is_some());
    let failing = open.iter().filter_map(|entry @ (_, saga)| {
        let parked = (saga.is_parked && has_failures).then_some(PARKED_CAUSE);
        Some((Cause::new(None, saga.failure.as_deref().or(parked)?), entry))
    });

    for (cause, alike) in Cause::group(failing) {
        let is_young = is_younger(alike[0].1, thresholds.short_wait());
        report.findings.push(
            finding(Problem::SagaFailing, &alike)
                .with_cause(cause.headline)
                .downgrade_to_notice_if(is_young),
        );
    }

    let is_long = |saga: &SagaSummary| {
        saga.state == "running"
            && saga.failure.is_none()
            && !saga.is_resting
            && !is_younger(saga, thresholds.attempt)
    };
    let long = Vec::from_iter(open.iter().filter(|(_, saga)| is_long(saga)));

    if !open.is_empty() && !coordinator.is_running().await? {
        report.findings.push(Finding::new(Problem::NoCoordinator, "").with_count(open.len()));
    } else if let Some(stop) = find_stop(health).await? {
        report.findings.push(stop.with_count(open.len()).downgrade_to_notice_if(open.is_empty()));
    } else if !long.is_empty() {
        report.findings.push(finding(Problem::LongSaga, &long));
    }

    for address in unless_unavailable(coordinator.open_apis().await)? {
        let cause = "it listens beyond loopback without --token-file".to_owned();
        report.findings.push(Finding::new(Problem::OpenApi, &address).with_cause(cause));
    }
    Ok(report)
}

/// Finds why the coordinators that run take no turns.
async fn find_stop(health: &Health) -> Result<Option<Finding>, Error> {
    let turns = health.althing().await?.queue(TURNS_QUEUE);
    let Some(status) = unless_unavailable(turns.status().await.map(Some))? else { return Ok(None) };
    if status.control.is_paused || status.paused_for.is_some() {
        let cause = format!("`althing queue resume {TURNS_QUEUE}` ends the pause");
        return Ok(Some(Finding::new(Problem::CoordinatorPaused, "").with_cause(cause)));
    }

    // A turn with a key waits for its service.
    let ready = unless_unavailable(turns.peek_page(Stage::Ready, None, SAMPLED_TURNS).await)?;
    let times = ready.iter().filter(|turn| turn.message.key.is_none()).filter_map(|turn| turn.time);
    let wait =
        times.min().map(Age::since).filter(|age| age.duration() >= health.scope.thresholds.wait);
    let cause = "their slots are taken, or the engine fails their requests".to_owned();
    Ok(wait
        .map(|age| Finding::new(Problem::CoordinatorStalled, "").with_age(age).with_cause(cause)))
}

/// Sagas also run without queues, and the login can have rights only for their keys.
fn unless_unavailable<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    use ErrorKind::{Denied, NotFound, Unsafe, Unsupported};
    match result {
        Err(error) if matches!(error.kind(), Denied | NotFound | Unsafe | Unsupported) => {
            Ok(T::default())
        }
        result => result,
    }
}

fn summarize(_: &str, status: Result<Status, Error>) -> SagaSummary {
    match status {
        Ok(Status { state, transaction, .. }) => SagaSummary {
            state,
            is_parked: transaction.waiting.iter().any(|call| call.awaits == Awaited::Service),
            is_resting: transaction.waiting.iter().any(|call| call.awaits != Awaited::Service),
            began: SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(transaction.began)),
            failure: transaction
                .trouble
                .first()
                .map(|failing| format!("{:?}: {}", failing.operation, failing.error)),
        },
        Err(error) => SagaSummary {
            state: "open",
            began: None,
            is_resting: false,
            is_parked: false,
            failure: Some(error.message().to_owned()),
        },
    }
}
