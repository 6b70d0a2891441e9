//! The nodes of an Althing or etcd cluster.

use std::time::Duration;

use super::{Finding, Health, Metric, Problem, Report};
use crate::Error;
use crate::cluster::Node;

/// The number of unapplied entries from which a node is behind.
const LAG_ENTRIES_MAX: u64 = 1000;
/// How long a node must lag. A single sample can be large because the nodes were asked at different
/// moments.
const LAG_TIME_BEFORE_FINDING: Duration = Duration::from_secs(1);

pub(super) async fn check(health: &Health) -> Result<Report, Error> {
    let mut report = Report::default();
    let status = health.cluster()?.status().await?;

    if status.leader.is_none() {
        report.findings.push(Finding::new(Problem::NoLeader, ""));
    }
    for (name, kind) in &status.alarms {
        let problem = if kind == "NOSPACE" { Problem::NoSpace } else { Problem::Corrupt };
        report.findings.push(Finding::new(problem, name));
    }

    let mut commit = 0;
    for Node { id, name, report: answer, .. } in &status.nodes {
        report.add_gauge(Metric::NodeUp, &[("node", name)], answer.is_ok());
        report.add_gauge(Metric::NodeLeads, &[("node", name)], status.leader == Some(*id));
        let down =
            health.memory.track_problem_age(Problem::NodeDown, name.clone(), answer.is_err());
        let node = match answer {
            Ok(node) => node,
            Err(error) => {
                report.findings.push(
                    Finding::new(Problem::NodeDown, name)
                        .with_cause(error.message().to_owned())
                        .with_age(down),
                );
                continue;
            }
        };

        commit = commit.max(node.commit);
        if node.quota.is_some_and(|quota| node.bytes > quota / 5 * 4) {
            report.findings.push(Finding::new(Problem::LowSpace, name));
        }
        match health.memory.track_problem_age(
            Problem::NodeBehind,
            name.clone(),
            node.lag > LAG_ENTRIES_MAX,
        ) {
            Some(age) if age.duration() >= LAG_TIME_BEFORE_FINDING => {
                report.findings.push(
                    Finding::new(Problem::NodeBehind, name).with_count(node.lag).with_age(age),
                );
            }
            behind => report.is_provisional |= behind.is_some(),
        }
    }

    report.add_gauge(Metric::Commit, &[], commit);
    Ok(report)
}
