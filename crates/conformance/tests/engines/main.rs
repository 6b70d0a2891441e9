//! What is particular to each engine, beyond the suite that all of them pass.

#![cfg_attr(
    not(feature = "servers"),
    allow(dead_code, unused_imports, reason = "some helpers serve only tests on servers")
)]

mod access;
mod embedded;
#[cfg(feature = "servers")]
mod etcd_clients;
#[cfg(feature = "servers")]
mod forgotten_names;
#[cfg(feature = "servers")]
mod full_disk;
#[cfg(feature = "servers")]
mod idle_consumers;
mod manual;
#[cfg(feature = "servers")]
mod mysql_server;
#[cfg(feature = "servers")]
mod postgres_queues;
#[cfg(feature = "servers")]
mod postgres_server;
#[cfg(feature = "servers")]
mod redis_failover;
#[cfg(feature = "servers")]
mod redis_server;
mod redis_urls;
mod sqlite_file;
