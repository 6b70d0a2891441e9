//! What is particular to each engine, beyond the suite that all of them pass.

mod access;
mod embedded;
mod etcd_clients;
mod forgotten_names;
mod full_disk;
mod idle_consumers;
mod manual;
mod mysql_server;
mod postgres_queues;
mod postgres_server;
mod redis_failover;
mod redis_server;
mod redis_urls;
mod sqlite_file;
