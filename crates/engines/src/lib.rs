//! The engines behind the `althing` crate. Each has a cargo feature, except the in-memory engine.
//!
//! This crate is an implementation detail: programs depend on `althing`. [`open`] returns an engine
//! for a URL. The public modules hold the connections and stores that transactions use.
//!
//! # Reading this crate
//!
//! - An engine stores wait queues and messages, and `memory` is the plainest. One shared rule
//!   decides which member holds a resource, except for PostgreSQL's advisory locks. `idle.rs`
//!   decides when an idle consumer asks again.
//! - `redis/server.rs` repeats a script after a failover only if no node has executed it.
//! - `sql/pool.rs` and `slots.rs` bound the connections. `primary.rs` beside them chooses the
//!   server, from what each driver's `role.rs` finds.
//! - `sql/migrations.rs` has the rules for changing a table or routine in a user's database.
//!   `requests.rs` and `message_requests.rs` list the calls.

#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(any(
    feature = "etcd",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite"
))]
mod idle;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod member_names;
mod memory;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub mod migrations;
#[cfg(feature = "mysql")]
pub mod mysql;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub mod outbox;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
#[cfg_attr(
    not(all(feature = "mysql", feature = "postgres", feature = "sqlite")),
    allow(dead_code, unused_imports, reason = "each SQL engine uses only a part of this module")
)]
mod sql;
#[cfg(feature = "sqlite")]
pub mod sqlite;
#[cfg(any(
    feature = "etcd",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite",
    feature = "zookeeper"
))]
mod stored_claim;
#[cfg(feature = "zookeeper")]
mod zookeeper;

use std::sync::Arc;

use althing_engine_api::EngineUrl;
use althing_engine_api::engine::Engine;
use althing_engine_api::{Error, ErrorKind, PasswordSource};
use althing_macros::compile_once;

pub use memory::private_memory;

/// Connects to the engine that the URL's scheme selects.
#[compile_once]
pub async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    // Refuses a source that the engine would take for an unknown option.
    PasswordSource::take(&mut url.clone())?;
    match url.scheme() {
        "mem" => url.finish().map(|()| memory::open(url)),
        #[cfg(feature = "embedded")]
        "althing" => althing_embedded::open(url, etcd::open_embedded).await,
        #[cfg(feature = "etcd")]
        "etcd" | "etcds" => etcd::open(url).await,
        #[cfg(feature = "zookeeper")]
        "zookeeper" => zookeeper::open(url).await,
        #[cfg(feature = "redis")]
        "redis" | "rediss" | "redis+sentinel" | "rediss+sentinel" | "redis+cluster"
        | "rediss+cluster" | "valkey" | "valkeys" | "valkey+sentinel" | "valkeys+sentinel"
        | "valkey+cluster" | "valkeys+cluster" => redis::open(url).await,
        #[cfg(feature = "mysql")]
        "mysql" => mysql::open(url).await,
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => postgres::open(url).await,
        #[cfg(feature = "sqlite")]
        "sqlite" => sqlite::open(url).await,
        #[cfg(feature = "amqp")]
        "amqp" | "amqps" => althing_brokers::open_amqp(url).await,
        #[cfg(feature = "nats")]
        "nats" => althing_brokers::open_nats(url).await,
        #[cfg(feature = "kafka")]
        "kafka" => althing_brokers::open_kafka(url).await,
        other => Err(unknown_scheme(other)),
    }
}

/// Every URL scheme with its cargo feature.
const SCHEMES: [(&str, Option<&str>); 21] = [
    ("mem", None),
    ("althing", Some("embedded")),
    ("sqlite", Some("sqlite")),
    ("etcd", Some("etcd")),
    ("etcds", Some("etcd")),
    ("zookeeper", Some("zookeeper")),
    ("redis", Some("redis")),
    ("rediss", Some("redis")),
    ("redis+sentinel", Some("redis")),
    ("rediss+sentinel", Some("redis")),
    ("redis+cluster", Some("redis")),
    ("rediss+cluster", Some("redis")),
    ("valkey", Some("redis")),
    ("valkeys", Some("redis")),
    ("postgres", Some("postgres")),
    ("postgresql", Some("postgres")),
    ("mysql", Some("mysql")),
    ("amqp", Some("amqp")),
    ("amqps", Some("amqp")),
    ("nats", Some("nats")),
    ("kafka", Some("kafka")),
];

/// Explains a scheme of SQLAlchemy, such as `postgresql+psycopg`.
fn scheme_with_driver(scheme: &str) -> Option<Error> {
    let own = match scheme.split('+').next()? {
        "mariadb" => "mysql",
        database @ ("mysql" | "postgres" | "postgresql" | "sqlite") => database,
        _ => return None,
    };
    let error = Error::new(ErrorKind::Input, format!("unknown engine `{scheme}:`"));
    (own != scheme).then(|| error.with_hint(format!("write `{own}:` instead")))
}

fn unknown_scheme(scheme: &str) -> Error {
    if let Some(error) = scheme_with_driver(scheme) {
        return error;
    }
    if scheme == "redis+quorum" {
        let message =
            "Redlock is not supported: independent Redis servers cannot order waiters or tokens";
        let hint =
            "use one Redis server, or a replicated store: `etcd://a,b,c` or `zookeeper://a,b,c`";
        return Error::new(ErrorKind::Unsupported, message).with_hint(hint);
    }
    if let Some((_, Some(feature))) = SCHEMES.iter().find(|(known, _)| *known == scheme) {
        let message = format!("this build does not include the `{scheme}:` engine");
        return Error::new(ErrorKind::Unsupported, message)
            .with_hint(format!("enable the feature `{feature}` of `althing` or `althing-cli`"));
    }
    let known: Vec<&str> = SCHEMES.iter().map(|(known, _)| *known).collect();
    Error::new(ErrorKind::Input, format!("unknown engine `{scheme}:`"))
        .with_hint(format!("use one of {}", known.join(", ")))
}
