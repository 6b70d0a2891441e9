//! The engine `mysql://`, on MySQL 8.0 and MariaDB 10.5 or newer.
//!
//! Every call is one `CALL althing_enter(...)`, and so one round trip, and every change one
//! transaction; `schema.sql` has the procedures. They are made when the engine is opened, if they
//! are missing. A line is locked by the row of a small table on which its name falls, which also
//! has the last number that was drawn: as nothing but rows decides, it holds on a cluster of Galera
//! too, where whoever loses a conflict tries again.
//!
//! There is no way to be told anything by MySQL, so whoever waits asks again: at first after a few
//! milliseconds, later less often, sooner again when the line has moved and few are before them,
//! and when the lease of whom they wait for would end. Of those in one process who wait for their
//! turn in the same line, the first one asks, and when it has had it the next.
//!
//! Everything runs on connections of its own. No lock of a session is used.

mod checks;
mod driver;
mod failure;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::sql::{
    Backoff, Database, Pool, Row, Server, Subscription, Subscriptions, Topic, Value, prefix,
};
use crate::Error;
use crate::engine::{Engine, Guarantees};
use crate::url::EngineUrl;
pub(crate) use driver::MySql;

/// The first and the longest pause of whoever waits.
const ASKS: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(200));

/// The procedures of one prefix in one database.
#[derive(Debug)]
struct Procedures {
    pool: Arc<Pool<MySql>>,
    prefix: String,
    guarantees: Guarantees,
    subscriptions: Arc<Subscriptions>,
}

/// Opens the database of a URL, and makes what is missing there.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let prefix = prefix(url)?;
    let pool = Pool::new(MySql::new(url)?);
    let guarantees = checks::examine(&pool).await?;
    checks::install(&pool, &prefix).await?;
    let subscriptions = Arc::default();
    Ok(Arc::new(Database(Procedures { pool, prefix, guarantees, subscriptions })))
}

#[async_trait]
impl Server for Procedures {
    type ChangeWaiter = Subscription;

    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn breaks(&self) -> u64 {
        self.pool.breaks()
    }

    async fn call(&self, routine: &'static str, arguments: &[Value]) -> Result<Vec<Row>, Error> {
        let places = vec!["?"; arguments.len()].join(",");
        let query = format!("CALL {}_{routine}({places})", self.prefix);
        self.pool.query(query, arguments.to_vec(), routine == "renew").await
    }

    fn listen(&self, topic: Topic) -> Subscription {
        self.subscriptions.subscribe(topic, Backoff::new(ASKS.0, ASKS.1))
    }
}
