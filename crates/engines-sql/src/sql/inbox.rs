//! Finds and deletes the old rows of the inbox table.

use std::time::Duration;

use althing_engine_api::Error;

use super::Value;
use super::messages::first_count;
use super::outbox::{Dialect, Table};

/// The number of IDs that one statement deletes.
pub const FORGOTTEN_MAX: u32 = 1000;

/// Rounds up, to at most a century, so that a database can subtract it from the current time.
pub fn age_in_seconds(age: Duration) -> i64 {
    age.as_millis().div_ceil(1000).try_into().unwrap_or(i64::MAX).min(100 * 366 * 24 * 3600)
}

impl Table {
    /// Returns each `QUEUE/GROUP` of the inbox. It reads one row for each.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn inbox_consumers(&self) -> Result<Vec<String>, Error> {
        let query = format!(
            "SELECT consumer FROM althing_inbox WHERE consumer > {} ORDER BY consumer LIMIT 1",
            self.dialect.placeholder()
        );
        let mut consumers = Vec::new();
        let mut last = String::new();
        while let Some(row) = self.run(query.clone(), vec![last.into()]).await?.first() {
            last = row.text(0)?;
            consumers.push(last.clone());
        }
        Ok(consumers)
    }

    /// Counts the IDs of a consumer that are older than `age`, up to `limit`.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn count_old_ids(
        &self,
        consumer: &str,
        age: Duration,
        limit: u32,
    ) -> Result<u64, Error> {
        let query = format!("SELECT COUNT(*) FROM (SELECT 1 {}) aged", self.dialect.old_ids());
        first_count(&self.run(query, arguments(consumer, age, limit)).await?)
    }

    /// Deletes them in batches, and returns their number.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn forget_old_ids(&self, consumer: &str, age: Duration) -> Result<u64, Error> {
        let mut total = 0;
        loop {
            // MySQL has no RETURNING.
            let count = self.count_old_ids(consumer, age, FORGOTTEN_MAX).await?;
            let limit = count.try_into().unwrap_or(FORGOTTEN_MAX);
            self.run(self.dialect.forget().to_owned(), arguments(consumer, age, limit)).await?;
            total += count;
            if limit < FORGOTTEN_MAX {
                return Ok(total);
            }
        }
    }
}

fn arguments(consumer: &str, age: Duration, limit: u32) -> Vec<Value> {
    vec![consumer.into(), age_in_seconds(age).into(), i64::from(limit).into()]
}

/// Selects old IDs. The arguments are the consumer, the age in seconds, and a limit.
macro_rules! old_ids {
    (postgres) => {
        "FROM althing_inbox WHERE consumer = $1 AND received_at <= now() - $2 * interval '1 second'
         ORDER BY received_at LIMIT $3"
    };
    (mysql) => {
        "FROM althing_inbox
         WHERE consumer = ? AND received_at <= UTC_TIMESTAMP(6) - INTERVAL ? SECOND
         ORDER BY received_at LIMIT ?"
    };
    (sqlite) => {
        "FROM althing_inbox WHERE consumer = ?1
          AND received_at <= strftime('%Y-%m-%d %H:%M:%f', 'now', -?2 || ' seconds') LIMIT ?3"
    };
}

impl Dialect {
    /// Returns the statement that deletes old IDs.
    #[doc(hidden)]
    pub const fn forget(self) -> &'static str {
        match self {
            Self::Postgres => concat!(
                "DELETE FROM althing_inbox WHERE ctid = ANY (ARRAY(SELECT ctid ",
                old_ids!(postgres),
                "))"
            ),
            Self::MySql => concat!("DELETE ", old_ids!(mysql)),
            Self::Sqlite => concat!(
                "DELETE FROM althing_inbox WHERE consumer = ?1 AND id IN (SELECT id ",
                old_ids!(sqlite),
                ")"
            ),
        }
    }

    const fn old_ids(self) -> &'static str {
        match self {
            Self::Postgres => old_ids!(postgres),
            Self::MySql => old_ids!(mysql),
            Self::Sqlite => old_ids!(sqlite),
        }
    }
}
