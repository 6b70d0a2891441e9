//! Starts real servers on loopback, with their data in a temporary folder.

mod account;
mod cluster;
mod etcd;
mod galera;
mod kafka;
mod mysql;
mod nats;
mod postgres;
mod rabbitmq;
mod redis;
mod redis_failover;
mod sqlite;
mod template;
mod zookeeper;

pub use althing_testbed::SmallDisk;
pub use cluster::althing;
pub use etcd::{etcd, etcd_3_7, etcd_proxy};
pub use galera::galera;
pub use kafka::{SecuredKafka, kafka, kafka_cluster};
pub use mysql::{mysql, mysql_on, mysql_with, oracle_mysql};
pub use nats::{nats, nats_cluster, nats_current_cluster, nats_current_with, nats_with};
pub use postgres::{
    pgbouncer, pgpool, postgres, postgres_advisory, postgres_on, postgres_standby,
    postgres_standby_on, postgres_with,
};
pub use rabbitmq::{RabbitMqCluster, rabbitmq, rabbitmq_cluster};
pub use redis::{RedisSetup, redis, redis_with, redis_with_tls};
pub use sqlite::sqlite;
pub use zookeeper::{zookeeper, zookeeper_with};

use std::process::Command;

use althing_testbed::need;
use tempfile::TempDir;

use crate::queue::Engine;
use crate::suite::Setup;

/// The other products and topologies of the MySQL and Redis engines, for a soak.
pub const VARIANTS: [Engine; 6] = [
    ("mysql", oracle_mysql),
    ("redis_sentinel", || Some(RedisSetup::redis()?.sentinel())),
    ("redis_cluster", || Some(RedisSetup::redis()?.cluster())),
    ("valkey", || Some(RedisSetup::valkey()?.single())),
    ("valkey_sentinel", || Some(RedisSetup::valkey()?.sentinel())),
    ("valkey_cluster", || Some(RedisSetup::valkey()?.cluster())),
];

/// Returns [`VARIANTS`] with their needs.
pub fn variants() -> impl Iterator<Item = Setup> {
    VARIANTS.into_iter().map(|(name, start)| match name.split('_').next() {
        Some("mysql") => Setup::new(name, "mysql, soak", start).documented(),
        Some("redis") => Setup::new(name, "redis, soak", start),
        _ => Setup::new(name, "valkey, soak", start),
    })
}

/// Returns a folder with a self-signed `certificate.pem` for 127.0.0.1, and its `key.pem`.
fn certificate() -> Option<TempDir> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let made = Command::new(need("openssl").find("openssl")?)
        .current_dir(folder.path())
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-keyout", "key.pem", "-out", "certificate.pem", "-days", "2"])
        .args(["-subj", "/CN=server", "-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .output();
    assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
    Some(folder)
}
