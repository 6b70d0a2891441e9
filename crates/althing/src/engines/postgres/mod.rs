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
mod departures;
mod driver;
mod failure;
mod listener;
mod schema;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio_postgres::Config;
use tokio_postgres::config::TargetSessionAttrs;

use super::sql::{Database, PATIENCE, Pool, Row, Server, Subscription, Topic, Value, prefix};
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
    // Who names no host may name the folder of a socket, as with PostgreSQL's own programs.
    let local = if url.hosts().is_empty() { url.take("host") } else { None };
    let local = local.unwrap_or_else(|| "localhost".to_owned());
    let mut config = config(url, &local);
    let tls = tls::configure(url, &mut config)?;
    url.finish()?;
    let hosts: Vec<String> = url.hosts().iter().map(ToString::to_string).collect();
    let place = if hosts.is_empty() { local } else { hosts.join(",") };
    Ok((driver::Postgres::new(config, tls, &place), place))
}

/// Whether the option `mode` of the URL asks for advisory locks.
fn is_advisory(url: &mut EngineUrl) -> Result<bool, Error> {
    match url.take("mode").as_deref() {
        None => Ok(false),
        Some("advisory") => Ok(true),
        Some(other) => {
            let message = format!("the option `mode` of the URL cannot be `{other}`");
            Err(Error::new(ErrorKind::Input, message).hint("it is `advisory`, or left out"))
        }
    }
}

fn config(url: &EngineUrl, local: &str) -> Config {
    const PORT: u16 = 5432;
    let mut config = Config::new();
    for host in url.hosts() {
        config.host(&host.name).port(host.port.unwrap_or(PORT));
    }
    if url.hosts().len() > 1 {
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    if url.hosts().is_empty() {
        config.host(local);
    }
    if let Some(user) = url.user() {
        config.user(user);
    }
    let password = url.password().map(str::to_owned).or_else(|| std::env::var("PGPASSWORD").ok());
    if let Some(password) = password {
        config.password(password);
    }
    let database = url.path().trim_start_matches('/');
    if !database.is_empty() {
        config.dbname(database);
    }
    // One that says nothing leaves time for the next.
    let hosts = u32::try_from(url.hosts().len()).unwrap_or(u32::MAX).max(1);
    let connect_timeout = Duration::from_secs(3).min(PATIENCE / hosts);
    config
        .application_name("althing")
        .connect_timeout(connect_timeout)
        .keepalives_idle(Duration::from_secs(10))
        .keepalives_interval(Duration::from_secs(5))
        .keepalives_retries(3)
        .tcp_user_timeout(Duration::from_secs(20));
    config
}

#[async_trait]
impl Server for Functions {
    type News = Subscription;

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
