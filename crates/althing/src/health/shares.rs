//! Shares that nobody can complete.

use super::{Finding, Health, Metric, Part, Problem, Report};
use crate::share::Role;
use crate::{Error, Page};

const CHECKED_SHARES_MAX: usize = 200;

pub(super) async fn check(health: &Health) -> Result<Report, Error> {
    let mut report = Report::default();
    let mut shares =
        health.althing().await?.list_shares(&Page::new("", CHECKED_SHARES_MAX + 1)).await?;
    report.truncate_with_notice(Part::Shares, &mut shares, CHECKED_SHARES_MAX);

    for share in &shares {
        report.add_gauge(Metric::SharePeers, &[("name", &share.name)], share.peers.len());
        if !share.peers.is_empty() && share.peers.iter().all(|(role, _)| *role == Role::Fetching) {
            let finding =
                Finding::new(Problem::NoSource, &share.name).with_count(share.peers.len());
            report.findings.push(finding.with_cause("its source has stopped".to_owned()));
        }
    }
    Ok(report)
}
