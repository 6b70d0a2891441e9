//! Spares an idle relay its reads, if those are slow. They pass over all rows that are refused,
//! stuck or not vacuumed.
//!
//! The relay then only probes for a row above the newest that it knows, and seldom reads
//! everything. No read starts at that mark, so a row that commits late below it is only delayed,
//! and keeps its place in the order.

use std::time::Duration;

use althing_engine_api::{Error, clock};
use althing_engines_sql::outbox::{Pending, Table};

/// A read is slow if it takes this much longer than the probe for a new row.
const SLOW_READ_EXCESS: Duration = Duration::from_millis(3);
/// The pause between two slow reads: as a multiple of that extra time, and at most.
const SLOW_READ_PAUSE: (u32, Duration) = (200, Duration::from_secs(5));

#[derive(Default)]
pub(super) struct IdleReadThrottle {
    newest: i64,
    /// When the last read has ended, and how long it took, if it found nothing.
    empty_read: Option<(Duration, Duration)>,
    /// A single slow read can be chance, so the faster of the last two counts.
    earlier_took: Duration,
    probe_took: Duration,
}

impl IdleReadThrottle {
    pub(super) fn note_rows(&mut self, rows: &[Pending]) {
        // After a failover, the numbers can start lower.
        self.newest = rows.last().map_or(self.newest, |row| row.sequence);
    }

    pub(super) fn note_read(&mut self, rows: &[Pending], start: Duration) {
        self.empty_read = rows.is_empty().then(|| {
            let took = clock::since(start);
            (clock::now(), took.min(std::mem::replace(&mut self.earlier_took, took)))
        });
    }

    /// Makes the relay read everything next.
    pub(super) const fn force_next_read(&mut self) {
        self.empty_read = None;
    }

    pub(super) async fn may_skip_read(&mut self, table: &Table) -> Result<bool, Error> {
        let Some((end, took)) = self.empty_read else { return Ok(false) };
        let extra = took.saturating_sub(self.probe_took);

        if extra < SLOW_READ_EXCESS
            || clock::since(end) > (extra * SLOW_READ_PAUSE.0).min(SLOW_READ_PAUSE.1)
        {
            // A probe can be slow by chance too.
            self.probe_took = self.probe_took.mul_f64(0.9);
            return Ok(false);
        }

        let start = clock::now();
        let newer = table.newest_after(self.newest).await?;
        self.probe_took = clock::since(start);
        self.newest = newer.unwrap_or(self.newest);
        Ok(newer.is_none())
    }
}
