//! The engine `postgres://`, on PostgreSQL 12 or newer.
//!
//! Every call is one statement, `SELECT * FROM althing_enter(...)`, and so one round trip and one
//! transaction; `schema.sql` has the functions. They are made when the engine is opened, if they
//! are missing. A line is locked by an advisory lock of the transaction that changes it, and tokens
//! come from a sequence: it never goes back, so that nothing has to be kept for the names of lines
//! that are empty.
//!
//! Who waits is told by `NOTIFY`, on one connection for the whole process, which is open only while
//! somebody waits. Since commits that notify come one after the other, a lock notifies only where
//! somebody stands behind. Behind a pooler that hands connections around there is nothing to listen
//! to: there whoever waits asks again.
//!
//! To be held is worth a write to the disk that is waited for, and to be free is not:
//! [`departures`] says why that is safe. Who needs no more than the server's memory gives has
//! [`advisory`].
//!
//! Everything runs on connections of its own, and depends on no setting of a session.

mod advisory;
mod checks;
mod config;
mod departures;
mod driver;
mod failure;
mod listener;
mod schema;
mod tls;

use std::sync::Arc;

use async_trait::async_trait;

use super::sql::{Database, Pool, Row, Server, Subscription, Topic, Value, prefix};
use crate::engine::{Engine, Guarantees, Wakes};
use crate::url::EngineUrl;
use crate::{Error, ErrorKind};
use advisory::Advisory;
use departures::Departures;
use listener::Listener;
use schema::Schema;

/// The functions of one prefix in one database.
#[derive(Debug)]
struct Functions {
    pool: Arc<Pool<driver::Postgres>>,
    schema: Arc<Schema>,
    listener: Listener,
    departures: Departures,
    guarantees: Guarantees,
}

/// Opens the database of a URL, and makes what is missing there.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let prefix = prefix(url)?;
    let is_advisory = is_advisory(url)?;
    let (server, place) = server(url)?;
    let pool = Pool::new(server);
    let guarantees = checks::examine(&pool, &place, is_advisory).await?;
    let schema = Arc::new(Schema::open(pool.clone(), prefix).await?);
    let channel = (guarantees.wakes == Wakes::Told).then_some(schema.prefix());
    let listener = Listener::new(pool.clone(), channel);
    let departures = Departures::new(schema.clone());
    let functions = Functions { pool, schema, listener, departures, guarantees };
    if is_advisory {
        return Ok(Arc::new(Advisory::new(functions)?));
    }
    Ok(Arc::new(Database(functions)))
}

/// The server of a URL, and where it is. Nobody is connected yet.
pub(crate) fn server(url: &mut EngineUrl) -> Result<(driver::Postgres, String), Error> {
    let config = config::read(url)?;
    let tls = tls::Tls::read(url, &config)?;
    url.finish()?;
    let place = config::servers(&config);
    Ok((driver::Postgres::new(config, tls, &place), place))
}

/// Whether the option `mode` of the URL asks for advisory locks.
fn is_advisory(url: &mut EngineUrl) -> Result<bool, Error> {
    match url.take("mode").as_deref() {
        None => Ok(false),
        Some("advisory") => Ok(true),
        Some(other) => {
            let message = format!("invalid value `{other}` for the URL option `mode`");
            Err(Error::new(ErrorKind::Input, message)
                .hint("use `mode=advisory`, or omit the option"))
        }
    }
}

#[async_trait]
impl Server for Functions {
    type ChangeWaiter = Subscription;

    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn breaks(&self) -> u64 {
        self.pool.breaks()
    }

    async fn call(&self, routine: &'static str, arguments: &[Value]) -> Result<Vec<Row>, Error> {
        let rows = self.schema.call(routine, arguments).await?;
        if let ("leave", [_, _, Value::Text(claim)]) = (routine, arguments)
            && !rows.is_empty()
        {
            self.departures.note(claim.clone());
        }
        Ok(rows)
    }

    fn listen(&self, topic: Topic) -> Subscription {
        self.listener.subscribe(topic)
    }
}
