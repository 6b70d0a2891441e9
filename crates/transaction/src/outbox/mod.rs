//! The transactional outbox and inbox: a message takes effect once if its transaction commits.
//!
//! `althing::outbox` has the documentation for users.

mod executor;
mod inbox;
mod mark;
mod obstacles;
mod relay;

use std::collections::BTreeMap;
use std::time::Duration;

use althing_client::{AsClient, Client};
use althing_engine_api::{EngineUrl, Error, ErrorKind};
#[doc(hidden)]
pub use althing_engines_sql::outbox::store_header;
pub use althing_engines_sql::outbox::{Backlog, Dialect};
use althing_engines_sql::outbox::{Table, bytes_max, encode_headers};
use althing_macros::compile_once;
use althing_work::queue::{GroupName, Message, Queue, telemetry};
pub use executor::{Executor, Parameter};
pub use inbox::Inbox;
pub use relay::Relay;

/// Writes a message for `queue` into the outbox, as part of the open transaction of `transaction`.
/// A message without an ID gets a random one.
///
/// # Errors
/// The queue's name or the message is invalid, or the statement fails. The error's source is then
/// that of the driver. Roll the transaction back.
pub async fn send<E: Executor>(
    mut transaction: E,
    queue: &str,
    message: impl Into<Message>,
) -> Result<(), Error> {
    send_borrowing(&mut transaction, queue, message.into()).await
}

/// Like [`send`], for one of several messages.
#[doc(hidden)]
pub async fn send_borrowing<E: Executor>(
    transaction: &mut E,
    queue: &str,
    message: Message,
) -> Result<(), Error> {
    let row = NewRow::new(queue, message)?;
    transaction.execute(E::DIALECT.insertion(), &row.parameters()).await.map(drop)
}

/// Wakes the relays of an outbox in PostgreSQL, and does nothing on other databases.
///
/// Call it after the commit. Inside a transaction it takes effect with the commit, which then holds
/// a lock of the whole server while the disk syncs.
///
/// # Errors
/// The statement fails.
pub async fn notify<E: Executor>(mut connection: E) -> Result<(), Error> {
    if E::DIALECT == Dialect::Postgres {
        connection.execute("NOTIFY althing_outbox", &[]).await?;
    }
    Ok(())
}

/// Like [`send`], for `rusqlite`.
///
/// # Errors
/// See [`send`].
#[cfg(feature = "sqlite")]
pub fn send_blocking(
    transaction: &rusqlite::Connection,
    queue: &str,
    message: impl Into<Message>,
) -> Result<(), Error> {
    let row = NewRow::new(queue, message.into())?;
    let insert = Dialect::Sqlite.insertion();
    executor::execute_blocking(transaction, insert, &row.parameters()).map(drop)
}

/// The outbox of one database, for relays and operators.
#[derive(Clone, Debug)]
pub struct Outbox {
    table: Table,
    url: EngineUrl,
}

impl Outbox {
    /// Opens the outbox in the database of a `postgres://`, `mysql://` or `sqlite:` URL. A server
    /// is first contacted by the next call.
    ///
    /// # Errors
    /// The URL is invalid, or names another kind of engine.
    #[compile_once]
    pub async fn open(url: &str) -> Result<Self, Error> {
        let url: EngineUrl = url.parse()?;
        Ok(Self { table: Table::open(url.clone()).await?, url })
    }

    /// Creates the tables of the outbox and the inbox if they are missing. [`Dialect::schema`]
    /// returns the statements, for a migration.
    ///
    /// # Errors
    /// The database is unreachable, or fails the request.
    #[compile_once]
    pub async fn create_tables(&self) -> Result<(), Error> {
        self.table.create().await
    }

    /// Creates a trigger that [notifies](notify) the relays inside every transaction that writes a
    /// row. [`Dialect::trigger`] returns the statements.
    ///
    /// # Errors
    /// The database is not PostgreSQL. See also [`Self::create_tables`].
    #[compile_once]
    pub async fn create_trigger(&self) -> Result<(), Error> {
        self.table.create_trigger().await
    }

    /// Like [`Inbox::forget`], for all groups of one `queue`, or of all queues.
    ///
    /// # Errors
    /// See [`Self::create_tables`].
    #[compile_once]
    pub async fn prune_inbox(&self, queue: Option<&str>, age: Duration) -> Result<u64, Error> {
        let mut total = 0;
        for consumer in self.inbox_consumers(queue).await? {
            total += self.table.forget_old_ids(&consumer, age).await?;
        }
        Ok(total)
    }

    /// Returns the number of IDs that [`Self::prune_inbox`] would delete.
    ///
    /// # Errors
    /// See [`Self::create_tables`].
    #[compile_once]
    pub async fn count_inbox(&self, queue: Option<&str>, age: Duration) -> Result<u64, Error> {
        let mut total = 0;
        for consumer in self.inbox_consumers(queue).await? {
            total += self.table.count_old_ids(&consumer, age, u32::MAX).await?;
        }
        Ok(total)
    }

    async fn inbox_consumers(&self, queue: Option<&str>) -> Result<Vec<String>, Error> {
        queue.map(|name| GroupName::new(name, GroupName::DEFAULT)).transpose()?;
        let mut consumers = self.table.inbox_consumers().await?;
        consumers.retain(|consumer| queue.is_none() || consumer.split('/').next() == queue);
        Ok(consumers)
    }

    /// Asks the running relays which queues do not take their rows, and why. Returns `None` if no
    /// relay runs. Like a relay, it uses the database as an engine.
    ///
    /// # Errors
    /// See [`Self::backlogs`] and `Althing::connect`.
    #[compile_once]
    pub async fn obstacles(&self) -> Result<Option<BTreeMap<String, String>>, Error> {
        let name = self.table.identify().await?;
        let client = connect_as_engine(self.url.clone().only_looking()).await?;
        let mut relays = client.group(&name).members().await?;

        for Backlog { queue, .. } in self.backlogs().await? {
            if GroupName::new(&queue, GroupName::DEFAULT).is_ok() {
                relays.extend(client.group(&relay_group_name(&name, &queue)).members().await?);
            }
        }

        let reported = relays.iter().flat_map(|relay| obstacles::decode(&relay.payload));
        Ok((!relays.is_empty()).then(|| reported.collect()))
    }

    /// Counts the rows of each queue that has any.
    ///
    /// # Errors
    /// The table is missing, or the database is unreachable or fails the request.
    #[compile_once]
    pub async fn backlogs(&self) -> Result<Vec<Backlog>, Error> {
        self.table.backlogs().await
    }

    /// Offers the rows that were set aside to the relays again.
    ///
    /// # Errors
    /// See [`Self::backlogs`].
    #[compile_once]
    pub async fn retry_refused(&self) -> Result<(), Error> {
        self.table.retry().await
    }

    /// Returns a relay from this outbox to the queues of `destination`. Relays find each other
    /// through a group in the outbox's database.
    ///
    /// # Errors
    /// See [`Self::backlogs`] and `Althing::connect`. It also fails if the destination has no
    /// queues.
    pub async fn relay(&self, destination: &impl AsClient) -> Result<Relay, Error> {
        self.relay_to(destination.as_client()).await
    }

    #[compile_once]
    async fn relay_to(&self, destination: &Client) -> Result<Relay, Error> {
        let name = self.table.identify().await?;
        let guarantees = Queue::new(destination, "outbox").guarantees().await?.clone();
        let source = connect_as_engine(self.url.clone()).await?;
        let relays = source.group(&name);
        Ok(Relay::new(self.table.clone(), source, relays, destination.clone(), guarantees))
    }

    /// Opens the outbox in the database of an engine.
    #[doc(hidden)]
    pub async fn of(client: &Client) -> Result<Self, Error> {
        let url = client.url().cloned().ok_or_else(|| {
            Error::new(ErrorKind::Unsupported, "this engine cannot hold an outbox")
                .with_hint("connect to the application's database")
        })?;
        Ok(Self { table: Table::open(url.clone()).await?, url })
    }

    #[doc(hidden)]
    pub async fn exists(&self) -> Result<bool, Error> {
        self.table.exists().await
    }

    /// Returns a relay of one queue that is in the outbox's database, if the outbox exists.
    #[doc(hidden)]
    pub async fn relay_of_queue(
        &self,
        client: &Client,
        queue: &str,
    ) -> Result<Option<Relay>, Error> {
        // Each worker has such a relay, which therefore opens no connection of its own.
        let shared = client.queues().await?.unrelayed().and_then(Table::of_engine);
        let table = shared.unwrap_or_else(|| self.table.clone().for_store(&self.url));
        if !table.exists().await? {
            return Ok(None);
        }

        let relays = client.group(&relay_group_name(&table.identify().await?, queue));
        let guarantees = Queue::new(client, queue).guarantees().await?.clone();
        let relay = Relay::new(table, client.clone(), relays, client.clone(), guarantees);
        Ok(Some(relay.only_for_queue(queue)))
    }
}

/// Returns the group of the workers that relay the tasks of their own queue.
fn relay_group_name(outbox: &str, queue: &str) -> String {
    format!("{outbox}/{queue}")
}

/// A validated message on its way into the outbox.
struct NewRow<'a> {
    queue: &'a str,
    message: Message,
    headers: String,
}

impl<'a> NewRow<'a> {
    fn new(queue: &'a str, message: Message) -> Result<Self, Error> {
        let name = GroupName::new(queue, GroupName::DEFAULT)?;

        let mut batch = [message];
        // The consumer's span then continues this trace, and not the relay's.
        drop(telemetry::send_span(&name, &mut batch));
        let [mut message] = batch;

        message.id.take_if(|id| Message::is_generated_id(id));
        message.id.get_or_insert_with(|| format!("{:032x}", rand::random::<u128>()));

        message.validate(bytes_max(&message))?;
        Ok(Self { queue, headers: encode_headers(&message), message })
    }

    fn parameters(&self) -> [Parameter<'_>; 6] {
        let delay_ms = self.message.delay.as_micros().div_ceil(1000);
        [
            Parameter::Text(Some(self.queue)),
            Parameter::Bytes(&self.message.body),
            Parameter::Text(self.message.id.as_deref()),
            Parameter::Text(self.message.key.as_deref()),
            Parameter::Text(Some(&self.headers)),
            Parameter::Number(delay_ms.try_into().expect("the delay is validated")),
        ]
    }
}

/// Uses the database of an outbox as an engine.
async fn connect_as_engine(url: EngineUrl) -> Result<Client, Error> {
    Client::connect(url, althing_engines_sql::open).await
}
