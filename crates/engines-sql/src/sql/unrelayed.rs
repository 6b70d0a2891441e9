//! Reads the outbox in the engine's own database, through the engine's connections.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_engine_api::queue::{Message, Rows, Unrelayed};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::outbox::{Dialect, Selection, Statements, Table};
use super::outbox_row::{encode_headers, store_header_of_prefix};
use super::{Row, Value};

/// How long a sender believes that there is no outbox.
const ABSENCE_LIFETIME: Duration = Duration::from_secs(10);
/// Maximum number of rows that one query returns.
const ROWS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct OwnOutbox {
    table: Table,
    /// When it was last found missing or unreadable.
    absent_at: Mutex<Option<Instant>>,
}

impl Table {
    /// Returns an engine's outbox, with only the rows for that engine and on its connections.
    #[doc(hidden)]
    pub fn of_engine(outbox: &dyn Unrelayed) -> Option<Self> {
        (outbox as &dyn Any).downcast_ref().map(|own: &OwnOutbox| own.table.clone())
    }
}

impl OwnOutbox {
    pub(crate) fn new(database: Arc<dyn Statements>, dialect: Dialect, prefix: &str) -> Self {
        let store_header = Some(store_header_of_prefix(prefix));
        Self { table: Table { database, dialect, store_header }, absent_at: Mutex::default() }
    }

    /// Returns the number, the queue and the body of the oldest rows.
    async fn select(
        &self,
        queue: Option<&str>,
        rows: Rows<'_>,
        limit: usize,
    ) -> Result<Vec<Row>, Error> {
        let Table { dialect, store_header, .. } = &self.table;
        let selection = queue.map_or(Selection::Except(&[]), |name| Selection::Only(name, 0));
        let (is_pending, _) = dialect.condition(selection, store_header.as_deref());
        // MySQL returns numbers as text unless the query has an argument.
        let (comparison, argument) = match rows {
            Rows::All => ("queue <>", ""),
            Rows::Id(id) => ("id =", id),
            Rows::Key(key) => ("order_key =", key),
        };
        let query = format!(
            "SELECT seq, queue, body FROM althing_outbox
              WHERE {is_pending} AND {comparison} {} ORDER BY seq LIMIT {limit}",
            dialect.placeholder()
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
    async fn find(
        &self,
        queue: Option<&str>,
        rows: Rows<'_>,
    ) -> Result<Vec<(String, Vec<u8>)>, Error> {
        let read = |mut row: Row| Ok((row.text(1)?, row.take_bytes(2)?));
        self.select(queue, rows, ROWS_MAX).await?.into_iter().map(read).collect()
    }

    async fn has(&self, queue: &str, rows: Rows<'_>) -> Result<bool, Error> {
        let is_absent = self.absent_at.lock().is_some_and(|at| at.elapsed() < ABSENCE_LIFETIME);
        Ok(!is_absent && !self.select(Some(queue), rows, 1).await?.is_empty())
    }

    async fn append(&self, queue: &str, mut message: Message) -> Result<(), Error> {
        message.headers.extend(self.table.store_header.clone().map(|name| (name, String::new())));
        let headers = encode_headers(&message);
        let Message { body, id, key, delay, .. } = message;

        // A relay takes an empty text for none.
        let [id, key] = [id, key].map(|text| Value::from(text.unwrap_or_default()));
        let delay_ms =
            Value::Number(delay.as_micros().div_ceil(1000).try_into().unwrap_or(i64::MAX));
        let row = vec![queue.into(), body.into(), id, key, headers.into(), delay_ms];
        self.table.run(self.table.dialect.insertion().to_owned(), row).await.map(drop)
    }

    async fn withdraw(&self, queue: &str, id: &str) -> Result<bool, Error> {
        let mut has_found = false;
        loop {
            let rows = self.select(Some(queue), Rows::Id(id), ROWS_MAX).await?;
            let numbers = rows.iter().map(|row| row.number(0)).collect::<Result<Vec<_>, _>>()?;
            self.table.delete(&numbers).await?;

            has_found |= !numbers.is_empty();
            if numbers.len() < ROWS_MAX {
                return Ok(has_found);
            }
        }
    }
}
