//! The waiters of locks and barriers.

use super::{Age, Finding, Health, Metric, Part, Problem, Report, all};
use crate::kv::is_reserved;
use crate::{Error, Kind, Member, Resource};

const CHECKED_LOCKS_MAX: usize = 200;

impl Health {
    /// Returns for how long a member has held or waited.
    pub fn age_of(&self, resource: &Resource, member: &Member) -> Age {
        let seen = || {
            self.memory.record_sighting(Problem::LongWait, format!("{resource} {}", member.token))
        };
        member.age.map_or_else(seen, Age::Exactly)
    }

    /// Returns whether so many members can mean a wait. An election's candidates wait on purpose.
    pub const fn may_be_stuck(kind: Kind, members: usize) -> bool {
        matches!(kind, Kind::Barrier)
            || members > 1 && matches!(kind, Kind::Lock | Kind::ReadWriteLock)
    }
}

pub(super) async fn check(health: &Health) -> Result<Report, Error> {
    let mut report = Report::default();
    let mut resources = Vec::from_iter(health.althing().await?.count_members().await?);
    resources.retain(|(resource, _)| !is_reserved(resource.name()));
    report.add_gauge(Metric::Locks, &[("state", "all")], resources.len());
    resources.retain(|(resource, count)| Health::may_be_stuck(resource.kind(), *count));

    let unread = resources.len().saturating_sub(CHECKED_LOCKS_MAX);
    report.truncate_with_notice(Part::Locks, &mut resources, CHECKED_LOCKS_MAX);
    let waits =
        all(resources.iter().map(|(resource, _)| find_wait(health, resource)).collect()).await?;
    let waits = Vec::from_iter(waits.into_iter().flatten());

    let longest = waits.iter().filter_map(|wait| wait.age).map(Age::duration).max();
    report.add_gauge(Metric::Locks, &[("state", "contended")], waits.len() + unread);
    report.add_gauge(Metric::LongestWait, &[], longest.unwrap_or_default().as_secs());
    report.findings.extend(waits);
    Ok(report)
}

async fn find_wait(health: &Health, resource: &Resource) -> Result<Option<Finding>, Error> {
    let members = health.althing().await?.list_members(resource.kind(), resource.name()).await?;
    let (holders, waiters) = members.split_at(resource.kind().holders(&members).unwrap_or(0));
    let Some(first) = waiters.first() else { return Ok(None) };
    let age = health.age_of(resource, first);

    let cause = match holders.first().map(|holder| String::from_utf8_lossy(&holder.payload)) {
        Some(owner) if owner.is_empty() => "held by a client without a name".to_owned(),
        Some(owner) => format!("held by {owner:.200}"),
        None => "the other parties have not arrived".to_owned(),
    };

    let finding = Finding::new(Problem::LongWait, resource.name())
        .with_count(waiters.len())
        .with_cause(cause);
    let is_short = age.duration() < health.scope.thresholds.wait;
    Ok(Some(Finding {
        kind: Some(resource.kind()),
        ..finding.with_age(age).downgrade_to_notice_if(is_short)
    }))
}
