//! The tests of the `althing` command. They are one program, because each would compile the same
//! clients again.

#![cfg_attr(
    not(feature = "servers"),
    allow(dead_code, unused_imports, reason = "some helpers serve only tests on servers")
)]

mod abuse;
mod audit;
mod bootstrap;
mod catch_up;
#[cfg(feature = "servers")]
mod clients;
mod commands;
#[cfg(feature = "servers")]
mod compatibility;
mod console;
#[cfg(feature = "servers")]
mod coordination;
mod corruption;
mod cron;
mod crontab;
#[cfg(feature = "servers")]
mod deploy;
mod dev;
mod elect;
#[cfg(feature = "servers")]
mod endurance;
mod etcd_command;
mod etcd_consumers;
mod etcd_engine;
#[cfg(feature = "servers")]
mod etcdctl;
#[cfg(feature = "servers")]
mod existing;
#[cfg(feature = "servers")]
mod go_client;
mod gossip;
mod grammar;
mod identity;
#[cfg(feature = "servers")]
mod import;
mod job_bulk;
mod job_data;
mod job_history;
mod job_placement;
mod job_unnamed;
mod jobs;
mod keys;
#[cfg(feature = "servers")]
mod kill;
#[cfg(feature = "servers")]
mod kubernetes;
mod lab;
mod lease;
#[cfg(feature = "servers")]
mod like_etcd;
mod limits;
mod lock;
#[cfg(feature = "servers")]
mod machines;
mod maintenance;
mod members;
mod misuse;
mod named_engines;
mod operation;
mod parallel;
#[cfg(feature = "servers")]
mod patroni;
#[cfg(feature = "servers")]
mod peer_addresses;
mod protocols;
mod queue;
mod read_lease;
mod released;
#[cfg(feature = "servers")]
mod ring_nginx;
mod ring_owner;
mod ring_plan;
#[cfg(feature = "servers")]
mod rolling_upgrade;
mod sagas;
mod send;
mod share;
mod share_disks;
mod share_selection;
mod share_streams;
mod share_versions;
mod snapshot;
mod stores;
mod support;
#[cfg(feature = "servers")]
mod switch_guide;
mod tasks;
mod text;
mod tls;
mod traces;
mod txn;
mod users;
mod watch;
mod witness;
mod write_quorum;
#[cfg(feature = "servers")]
mod zookeeper;
