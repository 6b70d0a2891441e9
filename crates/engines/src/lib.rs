//! The engines behind the `althing` crate. Each has a cargo feature, except the in-memory engine.
//!
//! This crate is an implementation detail: programs depend on `althing`. [`open`] returns an engine
//! for a URL. The public modules hold the connections and stores that transactions use.
//!
//! # Reading this crate
//!
//! - Redis and ZooKeeper are here. An engine that a subject of the library needs has a crate of its
//!   own, so that the subject waits for no other driver.
//! - An engine stores wait queues and messages. One shared rule decides which member holds a
//!   resource, except for PostgreSQL's advisory locks.
//! - `redis/server.rs` repeats a script after a failover only if no node has executed it.

#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "zookeeper")]
mod zookeeper;

use std::sync::Arc;

use althing_engine_api::EngineUrl;
use althing_engine_api::engine::Engine;
use althing_engine_api::support::schemes::scheme_with_driver;
use althing_engine_api::{Error, ErrorKind, PasswordSource};
use althing_macros::compile_once;

#[cfg(feature = "etcd")]
pub use althing_engines_etcd::etcd;
pub use althing_engines_memory::private_memory;
#[cfg(feature = "mysql")]
pub use althing_engines_sql::mysql;
#[cfg(feature = "postgres")]
pub use althing_engines_sql::postgres;
#[cfg(feature = "sqlite")]
pub use althing_engines_sql::sqlite;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub use althing_engines_sql::{migrations, outbox};

/// Connects to the engine that the URL's scheme selects.
#[compile_once]
pub async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    // Refuses a source that the engine would take for an unknown option.
    PasswordSource::take(&mut url.clone())?;
    match url.scheme() {
        "mem" => url.finish().map(|()| althing_engines_memory::open(url)),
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
        "mysql" => althing_engines_sql::open(url).await,
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => althing_engines_sql::open(url).await,
        #[cfg(feature = "sqlite")]
        "sqlite" => althing_engines_sql::open(url).await,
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
