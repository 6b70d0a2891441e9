//! Prepared transactions, which hold their locks until somebody resolves them.

use std::cmp::Reverse;

use althing_macros::compile_once;
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::{Age, Finding, Health, Metric, Part, Problem, Report, within};
use crate::transaction::{AnyDatabase, Prepared};
use crate::{Error, ErrorKind};

impl Health {
    /// Lists the prepared transactions of one of the scope's databases, with the oldest first.
    ///
    /// # Errors
    /// The database cannot be read.
    ///
    /// # Panics
    /// If the scope has no database at this index.
    #[compile_once]
    pub async fn prepared(&self, index: usize) -> Result<Vec<(Prepared, Age)>, Error> {
        let (name, url) = &self.scope.databases[index];
        let database = self.databases[index]
            .get_or_try_init(|| AnyDatabase::connect(name, url).boxed())
            .await?;
        let failed = |error| Error::new(ErrorKind::Server, format!("{name}: {error}"));

        let with_age = |prepared: Prepared| {
            // MySQL reports no age.
            let seen = || {
                self.memory.record_sighting(Problem::InDoubt, format!("{name} {}", prepared.name()))
            };
            let age = prepared.age.map_or_else(seen, Age::Exactly);
            (prepared, age)
        };

        let mut prepared =
            Vec::from_iter(database.prepared().await.map_err(failed)?.into_iter().map(with_age));
        prepared.sort_by_key(|(_, age)| Reverse(age.duration()));
        Ok(prepared)
    }
}

pub(super) async fn check(health: &Health) -> Result<Report, Error> {
    let mut report = Report::default();
    let scope = &health.scope;
    if scope.databases.is_empty() {
        return Err(Error::new(ErrorKind::Unsupported, "no database is named"));
    }

    // One that is silent must hide no other.
    let reads = (0..scope.databases.len())
        .map(|index| within(scope.timeout / 5 * 4, health.prepared(index)));
    for ((name, _), prepared) in scope.databases.iter().zip(join_all(reads).await) {
        let prepared = match prepared {
            Ok(prepared) => prepared,
            Err(error) => {
                report.findings.push(Finding::unreadable(Part::InDoubt, name, &error));
                continue;
            }
        };

        report.add_gauge(Metric::Prepared, &[("database", name)], prepared.len());
        let overdue =
            prepared.partition_point(|(_, age)| age.duration() >= scope.thresholds.short_wait());
        match prepared.first() {
            Some((oldest, age)) if overdue > 0 => {
                let finding =
                    Finding::new(Problem::InDoubt, name).with_count(overdue).with_age(*age);
                report
                    .findings
                    .push(finding.with_cause(format!("the oldest is {}", oldest.name())));
            }
            oldest => report.is_provisional |= matches!(oldest, Some((_, Age::AtLeast(_)))),
        }
    }
    Ok(report)
}
