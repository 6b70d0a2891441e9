//! Reads the outbox in the engine's own database, through the engine's connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_engine_api::queue::Unrelayed;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::Row;
use super::outbox::{Dialect, Selection, Statements, Table};
use super::outbox_row::store_header_of_prefix;

/// How long a sender believes that there is no outbox.
const ABSENCE_LIFETIME: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct OwnOutbox {
    table: Table,
    /// When it was last found missing or unreadable.
    absent_at: Mutex<Option<Instant>>,
}

impl OwnOutbox {
    pub(crate) fn new(database: Arc<dyn Statements>, dialect: Dialect, prefix: &str) -> Self {
        let store_header = Some(store_header_of_prefix(prefix));
        Self { table: Table { database, dialect, store_header }, absent_at: Mutex::default() }
    }

    /// Returns the number and the body of the oldest rows. Without an ID, any row fits.
    async fn select(&self, queue: &str, id: Option<&str>, limit: usize) -> Result<Vec<Row>, Error> {
        let Table { dialect, store_header, .. } = &self.table;
        let (is_pending, _) = dialect.condition(Selection::Only(queue, 0), store_header.as_deref());
        let placeholder = dialect.placeholder();
        // MySQL returns numbers as text unless the query has an argument.
        let (fits, argument) = match id {
            Some(id) => (format!("id = {placeholder}"), id),
            None => (format!("queue = {placeholder}"), queue),
        };
        let query = format!(
            "SELECT seq, body FROM althing_outbox
              WHERE {is_pending} AND {fits} ORDER BY seq LIMIT {limit}"
        );

        let rows = match self.table.exists().await? {
            true => match self.table.run(query, vec![argument.into()]).await {
                Err(error) if error.kind() == ErrorKind::Denied => None,
                rows => Some(rows?),
            },
            false => None,
        };
        *self.absent_at.lock() = rows.is_none().then(Instant::now);
        Ok(rows.unwrap_or_default())
    }
}

#[async_trait]
#[prove_send_once]
impl Unrelayed for OwnOutbox {
    async fn find(&self, queue: &str, id: &str) -> Result<Option<Vec<u8>>, Error> {
        self.select(queue, Some(id), 1).await?.pop().map(|mut row| row.take_bytes(1)).transpose()
    }

    async fn has_id(&self, queue: &str, id: &str) -> Result<bool, Error> {
        let is_absent = self.absent_at.lock().is_some_and(|at| at.elapsed() < ABSENCE_LIFETIME);
        Ok(!is_absent && self.find(queue, id).await?.is_some())
    }

    async fn has_any(&self, queue: &str) -> Result<bool, Error> {
        Ok(!self.select(queue, None, 1).await?.is_empty())
    }

    async fn withdraw(&self, queue: &str, id: &str) -> Result<bool, Error> {
        const ROWS_PER_ROUND: usize = 16;

        let mut has_found = false;
        loop {
            let rows = self.select(queue, Some(id), ROWS_PER_ROUND).await?;
            let numbers = rows.iter().map(|row| row.number(0)).collect::<Result<Vec<_>, _>>()?;
            self.table.delete(&numbers).await?;

            has_found |= !numbers.is_empty();
            if numbers.len() < ROWS_PER_ROUND {
                return Ok(has_found);
            }
        }
    }
}
