//! Jobs that have failed, or cannot go on.

use std::time::Duration;

use althing_macros::compile_once;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::Value;

use super::{Finding, Health, Metric, Part, Problem, Report, Severity, all};
use crate::jobs::{Phase, Status};
use crate::queue::Cause;
use crate::work::roster;
use crate::{Error, Page};

const CHECKED_JOBS_MAX: usize = 200;
/// The number of failed tasks whose reasons are compared.
const COMPARED_FAILURES_MAX: usize = 200;
/// The time without progress from which a job with open tasks has no worker.
const STALL_TIME: Duration = Duration::from_secs(3);

impl Health {
    /// Returns why no task of a job runs. It is a notice if that needs nobody yet.
    ///
    /// # Errors
    /// The engine fails the request.
    #[compile_once]
    pub async fn obstacle_of(&self, job: &Status) -> Result<Option<Finding>, Error> {
        if job.phase.has_stopped() {
            return Ok(None);
        }
        if let Some(name) = &job.after {
            let earlier = self.althing().await?.jobs::<Value, Value>(name).status().await?;
            if !earlier.as_ref().is_some_and(Status::has_succeeded) {
                let finding = Finding::new(Problem::JobBlocked, &job.name)
                    .with_cause(format!("it comes after `{name}`"));
                return Ok(Some(finding.downgrade_to_notice_if(
                    earlier.is_some_and(|status| !status.phase.has_stopped()),
                )));
            }
        }

        let progress = format!("{} {} {}", job.id, job.done, job.failed);
        let idle = self.memory.track_problem_age(
            Problem::JobStalled,
            progress,
            job.open > 0 && job.running == 0,
        );
        if idle.is_some() && waits_for_a_slot(self, job).await? {
            return Ok(None);
        }

        let finding = Finding::new(Problem::JobStalled, &job.name).with_count(job.open);
        Ok(idle
            .map(|age| finding.with_age(age).downgrade_to_notice_if(age.duration() < STALL_TIME)))
    }
}

pub(super) async fn check(health: &Health) -> Result<Report, Error> {
    let mut report = Report::default();
    let mut names =
        health.althing().await?.list_jobs_page(&Page::new("", CHECKED_JOBS_MAX + 1)).await?;
    report.truncate_with_notice(Part::Jobs, &mut names, CHECKED_JOBS_MAX);
    for found in all(names.iter().map(|(name, _)| check_job(health, name)).collect()).await? {
        report.extend(found);
    }
    Ok(report)
}

async fn check_job(health: &Health, name: &str) -> Result<Report, Error> {
    let mut report = Report::default();
    let job = health.althing().await?.jobs::<Value, Value>(name);
    let Some(status) = job.status().await? else { return Ok(report) };
    let Status { phase, open, running, done, failed, .. } = status;

    report.add_gauge(
        Metric::Jobs,
        &[("state", if phase.has_stopped() { "ended" } else { "running" })],
        1,
    );
    if !phase.has_stopped() {
        for (state, count) in
            [("open", open), ("running", running), ("done", done), ("failed", failed)]
        {
            report.add_gauge(Metric::JobTasks, &[("name", name), ("state", state)], count);
        }
    }

    if failed > 0 && phase != Phase::Cancelled {
        let read = async {
            let tasks = job.failed().take(COMPARED_FAILURES_MAX.min(failed as usize));
            let causes =
                tasks.map_ok(|task| (Cause::new(None, &task.failure.unwrap_or_default()), ()));
            Ok(Cause::group(causes.try_collect::<Vec<_>>().await?))
        };
        let causes = health
            .memory
            .job_failures
            .get_or_fetch(
                format!("{} {failed}", status.id),
                health.scope.thresholds.short_wait(),
                read,
            )
            .await?;
        let problem = if phase == Phase::Halted { Problem::JobHalted } else { Problem::JobFailed };
        report
            .findings
            .push(Finding::new(problem, name).with_count(failed).with_commonest_cause(&causes));
    }

    if status.missing() > 0 {
        report
            .findings
            .push(Finding::new(Problem::MissingResults, name).with_count(status.missing()));
    }

    match health.obstacle_of(&status).await? {
        Some(obstacle) if obstacle.severity == Severity::Notice => {
            report.is_provisional = obstacle.problem == Problem::JobStalled
        }
        obstacle => report.findings.extend(obstacle),
    }
    Ok(report)
}

async fn waits_for_a_slot(health: &Health, job: &Status) -> Result<bool, Error> {
    let workers = roster::list(health.althing().await?).await?;
    let mut own = workers
        .iter()
        .filter(|worker| worker.sources.iter().any(|source| source.id == Some(job.id)));
    Ok(own.any(|worker| {
        !worker.is_draining && worker.sources.iter().any(|source| source.running > 0)
    }))
}
