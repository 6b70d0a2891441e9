//! The `postgres://` engine, for PostgreSQL 12 or newer.
//!
//! Every operation is one call of a function in `locks/routines.sql`, such as
//! `SELECT * FROM althing_enter(...)`, so it takes one round trip and one transaction. Opening the
//! engine creates missing tables and functions. A transaction-level advisory lock serializes
//! changes to a wait queue. Fencing tokens come from one sequence, so empty queues need no rows.
//!
//! `NOTIFY` wakes waiters through one connection of the pool, which listens only while there are
//! waiters. PostgreSQL serializes commits that notify, so a lock release notifies only if the lock
//! has a waiter. `LISTEN` does not work behind a connection pooler; waiters poll there.
//!
//! Acquiring a lock waits for the disk. Releasing does not: `release_batch` explains why that is
//! safe. `advisory` provides faster locks that exist only in the server's memory.
//!
//! The engine uses separate connections and depends on no session settings.

mod advisory;
mod batches;
mod checks;
mod client_certificate;
mod config;
mod driver;
mod errors;
mod line;
mod listener;
mod messages;
pub(crate) mod migrations;
mod notifier;
mod obstruction;
mod passfile;
mod pgpool;
mod receiver;
mod release_batch;
mod role;
mod schema;
mod tls;

use std::sync::Arc;

use althing_engine_api::EngineUrl;
use althing_engine_api::engine::{Engine, Guarantees, Obstruction, Wakes};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio_postgres::Client;

use super::sql::migrations::Series;
use super::sql::outbox::{CHANNEL, Statements};
use super::sql::primary::Purpose;
use super::sql::{
    Batches, Database, Pool, Request, Row, Server, Subscription, Topic, Value, take_prefix,
};
use advisory::Advisory;
use listener::Listener;
use notifier::Notifier;
use release_batch::ReleaseBatch;
use schema::Schema;

/// Calls the stored functions of one table prefix in one database.
#[derive(Debug)]
struct StoredFunctions {
    pool: Arc<Pool<driver::Postgres>>,
    schema: Arc<Schema>,
    listener: Arc<Listener>,
    releases: ReleaseBatch,
    guarantees: Guarantees,
    disk: obstruction::DiskProbe,
}

/// Connects to the database of a URL and creates missing tables and functions.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let prefix = take_prefix(url)?;
    let is_advisory = take_advisory_mode(url)?;
    let pool = engine_pool(url, &prefix)?;
    pool.driver().login.password().await?;
    let guarantees = checks::check_server(&pool, is_advisory).await?;
    if is_advisory {
        pgpool::refuse_advisory_locks(&pool).await?;
    }
    let schema = Arc::new(Schema::open(pool.clone(), prefix).await?);
    let channel = (guarantees.wakes == Wakes::Told).then_some(schema.prefix());
    let listener = Arc::new(Listener::new(pool.clone(), channel));
    let releases = ReleaseBatch::new(schema.clone());
    let disk = obstruction::DiskProbe::default();
    let functions = StoredFunctions { pool, schema, listener, releases, guarantees, disk };
    if is_advisory {
        return Ok(Arc::new(Advisory::new(functions)?));
    }
    Ok(Arc::new(Database(functions)))
}

/// Returns a function that opens a session for distributed transactions. Does not connect.
pub fn connector(
    url: &mut EngineUrl,
) -> Result<impl Fn() -> BoxFuture<'static, Result<Client, Error>> + use<>, Error> {
    let server = Arc::new(application_driver(url, "althing_transactions")?);
    Ok(move || {
        let server = server.clone();
        async move { server.connect_for_transactions().await }.boxed()
    })
}

/// Runs the missing migrations of `series` in the database of a URL.
pub(crate) async fn migrate(url: &mut EngineUrl, series: &Series) -> Result<(), Error> {
    let prefix = take_prefix(url)?;
    Schema::open(engine_pool(url, &prefix)?, prefix).await?.migrate(series).await
}

/// Returns a pool for the statements of an outbox. Does not connect.
pub(crate) fn statements(url: &mut EngineUrl) -> Result<Arc<dyn Statements>, Error> {
    let pool = Pool::new(application_driver(url, "althing_outbox")?);
    let listener = Arc::new(Listener::new(pool.clone(), Some(CHANNEL)));
    Ok(Arc::new(OutboxConnections { pool, listener }))
}

#[derive(Debug)]
struct OutboxConnections {
    pool: Arc<Pool<driver::Postgres>>,
    listener: Arc<Listener>,
}

#[async_trait]
#[prove_send_once]
impl Statements for OutboxConnections {
    async fn run(&self, statement: String, arguments: Vec<Value>) -> Result<Vec<Row>, Error> {
        Statements::run(&self.pool, statement, arguments).await
    }

    fn listen(&self) -> Option<Subscription> {
        Some(self.listener.subscribe(Topic::Outbox))
    }
}

fn engine_pool(url: &mut EngineUrl, prefix: &str) -> Result<Arc<Pool<driver::Postgres>>, Error> {
    driver::Postgres::new(url, Purpose::Engine, tables(prefix)).map(Pool::new)
}

fn tables(prefix: &str) -> Vec<String> {
    let tables = ["leases", "places", "entries", "queue_groups", "queue_messages"];
    tables.map(|table| format!("{prefix}_{table}")).into()
}

fn application_driver(url: &mut EngineUrl, table: &str) -> Result<driver::Postgres, Error> {
    driver::Postgres::new(url, Purpose::Application, vec![table.to_owned()])
}

/// Returns whether the URL has `mode=advisory`.
fn take_advisory_mode(url: &mut EngineUrl) -> Result<bool, Error> {
    match url.take("mode").as_deref() {
        None => Ok(false),
        Some("advisory") => Ok(true),
        Some(other) => {
            let message = format!("invalid value `{other}` for the URL option `mode`");
            Err(Error::new(ErrorKind::Input, message)
                .with_hint("use `mode=advisory`, or omit the option"))
        }
    }
}

#[async_trait]
#[prove_send_once]
impl Server for StoredFunctions {
    type ChangeWaiter = Subscription;

    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn breaks(&self) -> u64 {
        self.pool.breaks()
    }

    async fn call(&self, request: Request) -> Result<Vec<Row>, Error> {
        let left = if let Request::Leave(claim) = &request { Some(claim.id) } else { None };
        let (routine, arguments) = request.encode();
        let rows = self.schema.call(routine, arguments).await?;
        if let Some(claim) = left.filter(|_| !rows.is_empty()) {
            self.releases.push(claim.to_string());
        }
        Ok(rows)
    }

    fn batches(&self) -> Option<&dyn Batches> {
        Some(&*self.schema)
    }

    async fn obstruction(&self) -> Result<Option<Obstruction>, Error> {
        match obstruction::find(&self.pool, &tables(self.schema.prefix())).await? {
            found @ (None | Some(Obstruction::Hidden(_))) => {
                Ok(self.disk.find(&self.pool).await.or(found))
            }
            found => Ok(found),
        }
    }

    async fn queues(&self) -> Result<Arc<dyn MessageQueues>, Error> {
        let notifier = Notifier::new(&self.pool, self.schema.prefix(), &self.listener);
        let outbox = OutboxConnections { pool: self.pool.clone(), listener: self.listener.clone() };
        messages::open(self.schema.clone(), notifier, Arc::new(outbox)).await
    }

    fn listen(&self, topic: Topic) -> Subscription {
        self.listener.subscribe(topic)
    }
}
