//! The transactions that a manager has in progress, and what it tells other managers about them.

#![cfg_attr(
    not(any(feature = "mysql", feature = "postgres")),
    allow(dead_code, reason = "only a SQL log has several managers")
)]

use std::collections::BTreeMap;
use std::fmt;

use super::id::TransactionId;

/// Assigns transaction IDs, and tracks each transaction until it ends.
pub(super) struct ActiveTransactions {
    /// The run of new transactions. A manager that was fenced out of a SQL log starts another.
    pub(super) run: u64,
    next: u64,
    /// Whether each transaction is already committed.
    pub(super) by_id: BTreeMap<TransactionId, bool>,
}

/// The transaction numbers of one run that may be in progress: those listed, and all after the
/// last. An outdated value is safe to use, because a transaction that has ended never resumes.
pub(super) struct ActiveNumbers(Vec<u64>);

impl ActiveTransactions {
    pub(super) fn new() -> Self {
        Self { run: rand::random(), next: 1, by_id: BTreeMap::new() }
    }

    pub(super) fn begin(&mut self, log_id: u64) -> TransactionId {
        let id = TransactionId { log_id, run: self.run, number: self.next };
        self.next += 1;
        self.by_id.insert(id, false);
        id
    }

    pub(super) fn active_numbers(&self, run: u64) -> ActiveNumbers {
        let active = self.by_id.keys().filter(|id| id.run == run).map(|id| id.number);
        ActiveNumbers(active.chain([self.next]).take(ActiveNumbers::NUMBERS_MAX).collect())
    }
}

impl ActiveNumbers {
    const NUMBERS_MAX: usize = 256;

    pub(super) fn parse(text: &str) -> Option<Self> {
        text.split(',').map(|number| number.parse().ok()).collect::<Option<_>>().map(Self)
    }

    pub(super) fn may_be_active(&self, number: u64) -> bool {
        self.0.contains(&number) || self.0.last().is_none_or(|last| number > *last)
    }
}

impl fmt::Display for ActiveNumbers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(u64::to_string)).join(","))
    }
}
