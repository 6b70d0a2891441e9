//! Tells a failing queue from one with ordinary retries.
//!
//! A busy queue always has some, so their number alone says little. Failures by chance seldom
//! repeat for one message, and are a small share of the attempts at their task.

use super::queues::SampledGroup;
use super::{Age, Finding, Problem, Thresholds};
use crate::queue::engine::EXPIRED_REASON;
use crate::queue::{Cause, Peeked};
use crate::work::roster::{Entry, Recent};

/// From this many failures of one message on, the cause is systematic.
const SYSTEMATIC_FAILURE_STREAK: u32 = 5;
/// From this many failures on, a failure rate of one half is systematic.
const FAILURES_MIN_FOR_RATE: usize = 10;
/// Like [`SYSTEMATIC_FAILURE_STREAK`], for a message whose last attempt has crashed.
const SYSTEMATIC_CRASH_STREAK: u32 = 2;

/// A message, and how many of its attempts have failed.
type FailedMessage<'a> = (&'a Peeked, u32);

pub(super) fn findings(
    group: &SampledGroup<'_>,
    thresholds: &Thresholds,
) -> impl Iterator<Item = Finding> {
    [
        find_failing(group, thresholds),
        find_unknown_tasks(group),
        find_postponed(group),
        find_dead(group),
    ]
    .into_iter()
    .flatten()
}

/// Says what a message that is behind its key waits for.
pub(super) fn describe_blocker(group: &SampledGroup<'_>, blocked: &Peeked) -> String {
    let key = &blocked.message.key;
    let mut text = format!(
        "they are behind an earlier message with the key `{}`",
        key.as_deref().unwrap_or_default()
    );
    let failed =
        group.delayed.iter().find(|peeked| peeked.message.key == *key && peeked.is_retrying());
    text.extend(failed.map(|peeked| format!(", which is retrying: {}", Cause::of(peeked))));
    text
}

/// Returns whether the last attempt at an unfinished message has ended in a crash.
pub(super) fn has_crashes(group: &SampledGroup<'_>) -> bool {
    failed_messages(group).iter().any(|failed| has_crashed(group, failed))
}

pub(super) fn commonest_reason_of_workers(group: &SampledGroup<'_>) -> Option<String> {
    let worst =
        recent_outcomes(group).map(|(_, recent)| recent).max_by_key(|recent| recent.failed)?;
    Some(Cause::new(worst.task.clone(), worst.reason.as_ref()?).to_string())
}

fn failed_messages<'a>(group: &'a SampledGroup<'_>) -> Vec<FailedMessage<'a>> {
    let waiting = group.delayed.iter().chain(&group.ready).map(|peeked| (peeked, peeked.attempts));
    let running = group.leased.iter().map(|peeked| (peeked, peeked.attempts.saturating_sub(1)));
    waiting.chain(running).filter(|(_, failures)| *failures > 0).collect()
}

fn find_failing(group: &SampledGroup<'_>, thresholds: &Thresholds) -> Option<Finding> {
    let failed = failed_messages(group);

    let mut causes = Cause::group(failed.iter().map(|failed| (Cause::of(failed.0), *failed)));
    let is_systematic = |(cause, alike): &(Cause, Vec<FailedMessage<'_>>)| {
        let repeated = alike.iter().filter(|(_, failures)| *failures > 1).count();
        let has_lasted = alike.len() as u64 > group.counts.done
            || age_of_failures(alike).is_some_and(|age| age.duration() >= thresholds.wait);
        let is_stuck = |failed @ (_, failures): &FailedMessage<'_>| {
            *failures >= SYSTEMATIC_FAILURE_STREAK
                || *failures >= SYSTEMATIC_CRASH_STREAK && has_crashed(group, failed)
        };
        alike.iter().any(is_stuck)
            || repeated >= FAILURES_MIN_FOR_RATE && 2 * repeated >= alike.len()
            || match task_health(group, cause.task.as_deref()) {
                TaskHealth::Fails(_) => true,
                TaskHealth::Works => false,
                TaskHealth::None => alike.len() >= FAILURES_MIN_FOR_RATE && has_lasted,
            }
    };

    causes.sort_by_cached_key(|cause| !is_systematic(cause));
    let example = causes.first().filter(|cause| is_systematic(cause));
    let finding = group.finding(Problem::QueueFailing, example.map(|(_, alike)| alike[0].0));
    let (task, mut finding) = match example {
        Some((cause, _)) => (
            cause.task.clone(),
            finding
                .with_count(failed.len())
                .with_commonest_cause(&causes)
                .with_age(age_of_failures(&failed)),
        ),
        // A retry that is due waits behind the whole backlog.
        None if group.counts.ready > group.ready.len() as u64 => {
            let fails = |recent: &&Recent| {
                matches!(task_health(group, recent.task.as_deref()), TaskHealth::Fails(_))
            };
            let worst = recent_outcomes(group)
                .map(|(_, recent)| recent)
                .filter(|recent| recent.failed > 0)
                .filter(fails)
                .max_by_key(|recent| recent.failed)?;
            let cause = Cause::new(worst.task.clone(), worst.reason.as_ref()?);
            (worst.task.clone(), finding.with_count(worst.failed).with_cause(cause.to_string()))
        }
        None => return None,
    };

    if let (TaskHealth::Fails(Some(worker)), Some(cause)) =
        (task_health(group, task.as_deref()), &mut finding.cause)
    {
        *cause += &format!("; it fails on {worker}, and works on others");
    }
    Some(finding)
}

/// What the live workers say of a task.
enum TaskHealth {
    /// With one of the workers, if only some fail.
    Fails(Option<String>),
    Works,
    /// They have not run it often enough, as after a restart.
    None,
}

fn task_health(group: &SampledGroup<'_>, task: Option<&str>) -> TaskHealth {
    let is_of_task = |recent: &Recent| recent.task.is_none() || recent.task.as_deref() == task;
    let all = Vec::from_iter(recent_outcomes(group).filter(|(_, recent)| is_of_task(recent)));
    let sum = |count: fn(&Recent) -> u32| {
        all.iter().map(|(_, recent)| count(recent) as usize).sum::<usize>()
    };

    let works = |recent: &Recent| recent.done > recent.failed && recent.streak == 0;
    let fails = |recent: &Recent| {
        recent.streak as usize >= FAILURES_MIN_FOR_RATE
            || recent.failed as usize >= FAILURES_MIN_FOR_RATE && recent.failed >= recent.done
    };

    if let Some((worker, _)) = all.iter().find(|(_, recent)| fails(recent)) {
        TaskHealth::Fails(all.iter().any(|(_, recent)| works(recent)).then(|| worker.name()))
    } else if sum(|recent| recent.streak) >= FAILURES_MIN_FOR_RATE
        && 2 * sum(|recent| recent.streak.min(1)) > all.len()
    {
        TaskHealth::Fails(None)
    } else if sum(|recent| recent.done) > sum(|recent| recent.failed) {
        TaskHealth::Works
    } else {
        TaskHealth::None
    }
}

fn recent_outcomes<'a>(
    group: &'a SampledGroup<'_>,
) -> impl Iterator<Item = (&'a Entry, &'a Recent)> {
    let name = group.name.to_string();
    let of_worker = |worker: &'a Entry| {
        worker.sources.iter().flat_map(|source| &source.recent).map(move |recent| (worker, recent))
    };
    group
        .workers
        .iter()
        .flatten()
        .copied()
        .flat_map(of_worker)
        .filter(move |(_, recent)| recent.group == name)
}

/// Returns whether the last failure of a message was a crash. A crash records no error, and
/// delays no retry.
fn has_crashed(group: &SampledGroup<'_>, &(peeked, failures): &FailedMessage<'_>) -> bool {
    peeked.attempt.as_ref().is_none_or(|record| {
        record.number < failures || record.number == failures && record.error.is_none()
    }) && !group.delayed.contains(peeked)
}

/// Returns a lower bound for the age of the failures. Only the last attempt of each message has a
/// record.
fn age_of_failures(failed: &[FailedMessage<'_>]) -> Option<Age> {
    let start =
        failed.iter().filter_map(|(peeked, _)| Some(peeked.attempt.as_ref()?.start)).min()?;
    Some(Age::AtLeast(Age::since(start).duration()))
}

fn find_unknown_tasks(group: &SampledGroup<'_>) -> Option<Finding> {
    let postponed =
        group.delayed.iter().chain(&group.ready).filter(|peeked| peeked.attempt.is_some());
    let causes = postponed.map(|peeked| (Cause::of(peeked), peeked));
    let causes = Cause::group(causes.filter(|(cause, _)| cause.is_unknown_task()));
    let (cause, alike) = causes.first()?;
    let count: usize = causes.iter().map(|(_, alike)| alike.len()).sum();
    Some(
        group
            .finding(Problem::UnknownTask, Some(alike[0]))
            .with_count(count)
            .with_cause(cause.headline.clone()),
    )
}

fn find_postponed(group: &SampledGroup<'_>) -> Option<Finding> {
    let postponed = group.delayed.iter().filter(|peeked| {
        peeked.attempt.as_ref().is_some_and(|record| record.number > peeked.attempts)
    });
    let causes = postponed.map(|peeked| (Cause::of(peeked), peeked));
    let causes = Cause::group(causes.filter(|(cause, _)| !cause.is_unknown_task()));
    let (cause, alike) =
        causes.first().filter(|(_, alike)| alike.len() >= FAILURES_MIN_FOR_RATE)?;
    Some(
        group
            .finding(Problem::Postponed, Some(alike[0]))
            .with_count(alike.len())
            .with_cause(cause.to_string()),
    )
}

fn find_dead(group: &SampledGroup<'_>) -> Option<Finding> {
    let causes = Cause::group(group.dead.iter().map(|peeked| (Cause::of(peeked), peeked)));
    let finding = group.finding(Problem::DeadMessages, causes.first().map(|(_, alike)| alike[0]));
    let age = group.dead.iter().filter_map(|peeked| peeked.time).min().map(Age::since);
    let finding = finding.with_count(group.counts.dead).with_commonest_cause(&causes).with_age(age);

    // Brokers keep expired messages among the dead.
    let expired =
        group.dead.iter().filter(|peeked| peeked.reason.as_deref() == Some(EXPIRED_REASON));
    let have_all_expired = expired.count() as u64 == group.counts.dead;
    (group.counts.dead > 0).then(|| finding.downgrade_to_notice_if(have_all_expired))
}
