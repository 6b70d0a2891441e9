//! The inbox, which drops duplicates in the consumer's own transaction.

use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_engines_sql::outbox::{FORGOTTEN_MAX, age_in_seconds};
use althing_work::queue::telemetry::Series;
use althing_work::queue::{GroupName, Message};

use super::{Dialect, Executor, Parameter};

/// The IDs of the messages that one group of one queue has applied, in the table `althing_inbox`.
#[derive(Clone, Debug)]
pub struct Inbox {
    /// An invalid name is reported on first use.
    name: Result<GroupName, Error>,
}

impl Inbox {
    /// Returns the inbox of the default group of `queue`.
    pub fn new(queue: &str) -> Self {
        Self { name: GroupName::new(queue, GroupName::DEFAULT) }
    }

    /// Returns the inbox of another group of the same queue.
    #[must_use]
    pub fn group(&self, group: &str) -> Self {
        Self { name: self.name.clone().and_then(|name| GroupName::new(name.queue(), group)) }
    }

    /// Records the ID of `message` in the open transaction of `transaction`. Returns `true` if the
    /// message is new: apply it in that transaction. Complete the delivery after the commit.
    ///
    /// If another open transaction has recorded the ID, this waits until that one ends.
    ///
    /// # Errors
    /// A name is invalid, the message has no ID, or the statement fails. The error's source is then
    /// that of the driver. Roll the transaction back.
    pub async fn accept<E: Executor>(
        &self,
        mut transaction: E,
        message: &Message,
    ) -> Result<bool, Error> {
        let consumer = self.consumer_name()?;
        let id = require_message_id(message)?;
        let parameters = [Parameter::Text(Some(&consumer)), Parameter::Text(Some(id))];
        transaction.check_in_sync().await?;

        Ok(self.is_new_or_count_duplicate(
            transaction.execute(insert_sql(E::DIALECT), &parameters).await?,
        ))
    }

    /// Like [`Self::accept`], for `rusqlite`.
    ///
    /// # Errors
    /// See [`Self::accept`].
    #[cfg(feature = "sqlite")]
    pub fn accept_blocking(
        &self,
        transaction: &rusqlite::Connection,
        message: &Message,
    ) -> Result<bool, Error> {
        let consumer = self.consumer_name()?;
        let id = require_message_id(message)?;
        let parameters = [Parameter::Text(Some(&consumer)), Parameter::Text(Some(id))];
        let insert = insert_sql(Dialect::Sqlite);
        Ok(self.is_new_or_count_duplicate(super::executor::execute_blocking(
            transaction,
            insert,
            &parameters,
        )?))
    }

    /// Deletes the IDs that are older than `age`, in batches, and returns their number. A duplicate
    /// that arrives later is applied again. Call it outside a transaction.
    ///
    /// # Errors
    /// A name is invalid, or a statement fails.
    pub async fn forget<E: Executor>(
        &self,
        mut connection: E,
        age: Duration,
    ) -> Result<u64, Error> {
        let consumer = self.consumer_name()?;
        let mut total = 0;
        let parameters = forget_parameters(&consumer, age);
        loop {
            let count = connection.execute(E::DIALECT.forget(), &parameters).await?;
            total += count;
            if count < FORGOTTEN_MAX.into() {
                return Ok(total);
            }
        }
    }

    /// Like [`Self::forget`], for `rusqlite`.
    ///
    /// # Errors
    /// See [`Self::forget`].
    #[cfg(feature = "sqlite")]
    pub fn forget_blocking(
        &self,
        connection: &rusqlite::Connection,
        age: Duration,
    ) -> Result<u64, Error> {
        let consumer = self.consumer_name()?;
        let mut total = 0;
        let delete = Dialect::Sqlite.forget();
        let parameters = forget_parameters(&consumer, age);
        loop {
            let count = super::executor::execute_blocking(connection, delete, &parameters)?;
            total += count;
            if count < FORGOTTEN_MAX.into() {
                return Ok(total);
            }
        }
    }

    fn consumer_name(&self) -> Result<String, Error> {
        self.name.as_ref().map(GroupName::to_string).map_err(Clone::clone)
    }

    fn is_new_or_count_duplicate(&self, inserted: u64) -> bool {
        if let (0, Ok(name)) = (inserted, &self.name) {
            let queue = name.queue();
            let group = Some(name.group());
            let series = Series { queue, group, operation: None, error: None };
            series.increment_counter("messaging.althing.inbox.duplicates", 1);
        }
        inserted > 0
    }
}

fn require_message_id(message: &Message) -> Result<&str, Error> {
    // MySQL would cut a longer ID, and then take another message for a duplicate.
    message.id.as_deref().filter(|id| id.len() <= Message::NAME_BYTES_MAX).ok_or_else(|| {
        Error::new(ErrorKind::Input, "the inbox needs a message with an ID of at most 255 bytes")
            .with_hint("send it through an outbox, or give it an ID")
    })
}

const fn insert_sql(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Postgres => {
            "INSERT INTO althing_inbox (consumer, id) VALUES ($1, $2) ON CONFLICT DO NOTHING"
        }
        Dialect::MySql => "INSERT IGNORE INTO althing_inbox (consumer, id) VALUES (?, ?)",
        Dialect::Sqlite => "INSERT OR IGNORE INTO althing_inbox (consumer, id) VALUES (?, ?)",
    }
}

fn forget_parameters(consumer: &str, age: Duration) -> [Parameter<'_>; 3] {
    let seconds = Parameter::Number(age_in_seconds(age));
    [Parameter::Text(Some(consumer)), seconds, Parameter::Number(FORGOTTEN_MAX.into())]
}
