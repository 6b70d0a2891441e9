//! Tells a backlog that needs a person from one that advances as its limits allow.

use std::time::Duration;

use althing_work::queue::Mark;

use super::progress::Change;
use super::queues::SampledGroup;
use super::{Age, Finding, Health, Problem, Thresholds, failures};
use crate::queue::Counts;
use crate::queue::engine::Pace;
use crate::work::roster::Entry;

/// Why messages wait.
struct Explanation {
    cause: String,
    is_healthy: bool,
}

pub(super) fn find(group: &SampledGroup<'_>, health: &Health) -> Option<Finding> {
    let thresholds = &health.scope.thresholds;
    let Counts { ready, leased, oldest, .. } = group.counts;
    let is_unknown = ready > 0 && oldest.is_none() && !group.can_peek;
    let seen =
        health.memory.track_problem_age(Problem::Backlog, group.name.to_string(), is_unknown);
    let age = oldest.map(Age::Exactly).or(seen);
    let finding = |problem| group.finding(problem, None).with_count(ready).with_age(age);

    if group.status.control.is_paused {
        return Some(finding(Problem::QueuePaused));
    }
    let stated_limit = group.status.control.policy.max_wait;
    let wait = age?.duration();
    if wait < stated_limit.unwrap_or(thresholds.wait) {
        let cause = "this engine does not tell for how long".to_owned();
        return is_unknown
            .then(|| finding(Problem::Backlog).with_cause(cause).downgrade_to_notice_if(true));
    }

    let blocked =
        group.ready.first().filter(|_| group.ready.iter().all(|peeked| peeked.is_blocked));
    if blocked.is_none() && leased == 0 && group.workers.as_ref().is_some_and(Vec::is_empty) {
        return Some(finding(Problem::NoWorker));
    }

    let Explanation { cause, is_healthy } = explain(group, wait, thresholds);
    let cause = blocked.map_or(cause, |peeked| failures::describe_blocker(group, peeked));
    let finding = finding(Problem::Backlog).with_cause(cause);
    Some(finding.downgrade_to_notice_if(is_healthy && stated_limit.is_none()))
}

fn explain(group: &SampledGroup<'_>, wait: Duration, thresholds: &Thresholds) -> Explanation {
    let leased = group.counts.leased;
    let advance = recent_advance(group, thresholds);
    let explanation = |cause, is_healthy| Explanation { cause, is_healthy };

    if advance.is_none() && failures::has_crashes(group) {
        let cause = "attempts end without an outcome, so its workers crash or lose their leases";
        return explanation(cause.to_owned(), false);
    }
    if let Some(rest) = group.status.paused_for {
        let has_worked = idle_time(group).unwrap_or(wait) < thresholds.attempt;
        return explanation(format!("it is paused for another {}", rounded(rest)), has_worked);
    }
    if let Some(rate @ (count, period)) = group.rate()
        && let Some(is_healthy) = judge_rate(group, Pace::new(rate, None), wait, thresholds)
    {
        return explanation(format!("it has a rate of {count} in {period:?}"), is_healthy);
    }
    if let Some(limit) = group.max_running().filter(|limit| leased >= (*limit).into()) {
        let mut cause = format!("it may run only {limit} at a time");
        cause.extend(describe_long_attempt(group).map(|text| format!(", and {text}")));
        return explanation(cause, advance.is_some());
    }

    let Some(Change { time, totals }) = advance else {
        return explanation(describe_standstill(group), false);
    };
    let arrived = totals.sent.saturating_sub(totals.replaced);
    let finished = totals.finished();
    let is_shrinking = finished > arrived;
    let verdict = if is_shrinking { "work it off" } else { "do not keep up" };
    let time = rounded(time);
    let cause = format!("its consumers {verdict}: in {time}, {arrived} came and {finished} ended");
    explanation(cause, is_shrinking)
}

/// Returns `None` if something else than the rate holds the group back.
fn judge_rate(
    group: &SampledGroup<'_>,
    pace: Pace,
    wait: Duration,
    thresholds: &Thresholds,
) -> Option<bool> {
    // A group has no marks on a broker, or before a consumer has stored one.
    let Some(progress) = &group.progress else { return Some(wait < thresholds.attempt) };
    let Change { time, totals } = progress.within(thresholds.wait / 2);
    let turns = time.min(wait).div_duration_f64(pace.interval) as u64;
    (totals.finished() >= turns / 2).then_some(true)
}

/// Returns the latest change that has a finished message, unless that is too long ago.
fn recent_advance(group: &SampledGroup<'_>, thresholds: &Thresholds) -> Option<Change> {
    let progress = group.progress.as_ref()?;
    let (idle_time, before) = progress.last_finish()?;

    let is_slow_work = describe_long_attempt(group).is_some();
    let patience = if is_slow_work { thresholds.attempt } else { thresholds.wait };
    let is_recent = idle_time < patience + Mark::DELAY_MAX;
    is_recent.then(|| progress.within(before.max(thresholds.wait / 2)))
}

fn idle_time(group: &SampledGroup<'_>) -> Option<Duration> {
    Some(group.progress.as_ref()?.last_finish()?.0)
}

/// Names the longest attempt, if all held messages have run long enough to leave a record.
fn describe_long_attempt(group: &SampledGroup<'_>) -> Option<String> {
    let running = Vec::from_iter(group.running_attempts());
    let (peeked, record, age) = running.iter().max_by_key(|(.., age)| *age)?;
    let what = record.task.as_deref().or(peeked.message.id.as_deref()).unwrap_or("a message");
    (running.len() == group.leased.len())
        .then(|| format!("{what} has run for {} on {}", rounded(*age), record.worker))
}

fn describe_standstill(group: &SampledGroup<'_>) -> String {
    let leased = group.counts.leased;
    let workers = group.workers.as_deref().unwrap_or_default();
    let is_busy = |worker: &&Entry| worker.sources.iter().any(|source| source.running > 0);

    match (describe_long_attempt(group), workers.first()) {
        (Some(attempt), _) => format!("they wait behind running attempts: {attempt}"),
        _ if leased > 0 => format!("its consumers hold {leased}, and do not keep up"),
        (_, Some(_)) if workers.iter().all(is_busy) => {
            "its workers are busy with other work".to_owned()
        }
        (_, Some(worker)) => {
            format!("the worker {} is listed, but holds no message", worker.name())
        }
        _ => "no consumer holds a message".to_owned(),
    }
}

fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}
