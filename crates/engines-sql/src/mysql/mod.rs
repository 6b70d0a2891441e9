//! The `mysql://` engine, for MySQL 8.0 and MariaDB 10.5 or newer.
//!
//! Every operation is one procedure call, such as `CALL althing_enter(...)`: one round trip and one
//! transaction. Connecting installs the procedures from `locks/routines.sql` if they are missing.
//! Each resource name maps to a row of a small table, which serializes changes to the queue and
//! stores the last token. Only rows decide, so locks work on every node of Galera, where a
//! transaction that loses a conflict is retried. Queues use one node, which `galera` elects.
//!
//! MySQL has no notifications, so waiters poll. The interval starts at a few milliseconds and
//! grows. It shrinks again when the queue advances and few members are ahead, and a waiter also
//! polls when its blocker's lease would expire. Of a process's waiters in one queue, only the first
//! polls.
//!
//! The engine opens dedicated connections and uses a session-level lock only for migrations.

mod checks;
mod driver;
mod failure;
mod galera;
mod messages;
pub(crate) mod migrations;
mod role;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::Error;
use althing_engine_api::engine::{Engine, Guarantees, Obstruction};
use althing_engine_api::queue::MessageQueues;
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use mysql_async::Conn;

use super::sql::migrations::{Part, Series};
use super::sql::outbox::Statements;
use super::sql::primary::Purpose;
use super::sql::{
    Database, Polling, Pool, Request, Row, Server, Subscription, Subscriptions, Topic, take_prefix,
};
use crate::sql::Driver as _;
use driver::MySql;

/// The initial and maximum polling interval of a waiter.
const POLL_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(2), Duration::from_millis(200));

/// The stored procedures with one prefix in one database.
#[derive(Debug)]
struct StoredProcedures {
    pool: Arc<Pool<MySql>>,
    prefix: String,
    guarantees: Guarantees,
    subscriptions: Arc<Subscriptions>,
}

/// Connects to the database and installs the schema if necessary.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let prefix = take_prefix(url)?;
    let pool = Pool::new(MySql::new(url, Purpose::Engine)?);
    pool.driver().login.password().await?;
    let guarantees = checks::check_server(&pool).await?;
    migrations::run(&pool, &prefix, &migrations::series(Part::Locks)).await?;
    let subscriptions = Arc::default();
    Ok(Arc::new(Database(StoredProcedures { pool, prefix, guarantees, subscriptions })))
}

/// Returns a function that opens a connection with the server's default session settings, for
/// distributed transactions. Does not connect.
pub fn connector(
    url: &mut EngineUrl,
) -> Result<impl Fn() -> BoxFuture<'static, Result<Conn, Error>> + use<>, Error> {
    let server = Arc::new(MySql::new(url, Purpose::Application)?.without_session_setup());
    Ok(move || {
        let server = server.clone();
        async move { Ok(server.connect().await?.0) }.boxed()
    })
}

/// Runs the missing migrations of `series` in the database of a URL.
pub(crate) async fn migrate(url: &mut EngineUrl, series: &Series) -> Result<(), Error> {
    let prefix = take_prefix(url)?;
    migrations::run(&Pool::new(MySql::new(url, Purpose::Engine)?), &prefix, series).await
}

/// Returns a pool for the statements of an outbox. Does not connect.
pub(crate) fn statements(url: &mut EngineUrl) -> Result<Arc<dyn Statements>, Error> {
    Ok(Arc::new(Pool::new(MySql::new(url, Purpose::Application)?)))
}

#[async_trait]
#[prove_send_once]
impl Server for StoredProcedures {
    type ChangeWaiter = Subscription;

    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn breaks(&self) -> u64 {
        self.pool.breaks()
    }

    async fn call(&self, request: Request) -> Result<Vec<Row>, Error> {
        let (routine, arguments) = request.encode();
        let prefix = &self.prefix;
        let placeholders = vec!["?"; arguments.len()].join(",");
        let query = match routine {
            "claims" => {
                format!("SELECT kind, name, claim, is_shared FROM {prefix}_places WHERE lease = ?")
            }
            "counts" => format!(
                "SELECT place.kind, place.name, COUNT(*)
                   FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
                  WHERE lease.ends > UTC_TIMESTAMP(6) GROUP BY 1, 2 HAVING COUNT(*) > ?"
            ),
            "keys" => format!(
                "SELECT name, revision, IF(ends IS NULL, NULL, revision) FROM {prefix}_entries
                  WHERE name BETWEEN CAST(? AS BINARY) AND CAST(? AS BINARY)
                    AND (ends IS NULL OR ends > UTC_TIMESTAMP(6)) ORDER BY name LIMIT ?"
            ),
            "enter" | "write" => {
                format!("CALL {prefix}_{routine}_3({placeholders})")
            }
            _ => format!("CALL {prefix}_{routine}({placeholders})"),
        };
        self.pool.query(query, arguments, crate::sql::Lane::of(routine)).await
    }

    async fn obstruction(&self) -> Result<Option<Obstruction>, Error> {
        let rows = self.pool.run("SHOW GLOBAL VARIABLES LIKE 'read_only'").await?;
        let value = rows.first().map(|row| row.text(1)).transpose()?;
        if value.is_some_and(|it| role::is_on(&it)) {
            return Ok(Some(Obstruction::ReadOnly(
                "it is read-only, because `read_only` is on".to_owned(),
            )));
        }
        // It waits as a write does, and locks no row. A user who may not ask gets an error at once.
        let probe =
            self.pool.run(format!("SELECT 1 FROM {}_leases LIMIT 0 FOR UPDATE", self.prefix));
        let is_blocked =
            tokio::time::timeout(super::sql::WRITE_PROBE_TIMEOUT, probe).await.is_err();
        Ok(is_blocked.then(|| {
            Obstruction::Blocked(
                "writes wait for a lock, as under FLUSH TABLES WITH READ LOCK".to_owned(),
            )
        }))
    }

    async fn queues(&self) -> Result<Arc<dyn MessageQueues>, Error> {
        messages::open(self).await
    }

    fn listen(&self, topic: Topic) -> Subscription {
        self.subscriptions
            .subscribe(topic, Polling::new(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1))
    }
}
