//! Sagas and TCC transactions that do not end.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{Age, Finding, Health, Metric, Part, Problem, Report};
use crate::Error;
use crate::queue::Cause;
use crate::services::{Census, Status};

pub(super) struct SagaSummary {
    state: &'static str,
    /// `None` if its record cannot be decoded.
    began: Option<SystemTime>,
    failure: Option<String>,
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
    let failing = open
        .iter()
        .filter_map(|entry @ (_, saga)| Some((Cause::new(None, saga.failure.as_ref()?), entry)));

    for (cause, alike) in Cause::group(failing) {
        let is_young = is_younger(alike[0].1, thresholds.short_wait());
        report.findings.push(
            finding(Problem::SagaFailing, &alike)
                .with_cause(cause.headline)
                .downgrade_to_notice_if(is_young),
        );
    }

    let is_long = |saga: &SagaSummary| {
        saga.state == "running" && saga.failure.is_none() && !is_younger(saga, thresholds.attempt)
    };
    let long = Vec::from_iter(open.iter().filter(|(_, saga)| is_long(saga)));

    if !open.is_empty() && !coordinator.is_running().await? {
        report.findings.push(Finding::new(Problem::NoCoordinator, "").with_count(open.len()));
    } else if !long.is_empty() {
        report.findings.push(finding(Problem::LongSaga, &long));
    }
    Ok(report)
}

fn summarize(_: &str, status: Result<Status, Error>) -> SagaSummary {
    match status {
        Ok(Status { state, transaction, .. }) => SagaSummary {
            state,
            began: SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(transaction.began)),
            failure: transaction
                .trouble
                .first()
                .map(|failing| format!("{:?}: {}", failing.operation, failing.error)),
        },
        Err(error) => {
            SagaSummary { state: "open", began: None, failure: Some(error.message().to_owned()) }
        }
    }
}
