//! Runs the queue suite on every engine, and the tests of the brokers and the outbox.

mod brokers;
mod outbox;

use std::process::ExitCode;

use althing_conformance::{Deployment, orders, queue, servers};

fn main() -> ExitCode {
    if let Some(code) = queue::run_if_child().or_else(orders::run_if_child) {
        return code;
    }
    let mut engines: Vec<queue::Engine> = vec![
        ("memory", || Some(Deployment::local("mem:"))),
        ("sqlite", servers::sqlite),
        ("postgres", servers::postgres),
        ("mariadb", servers::mysql),
        ("redis", servers::redis),
        ("etcd", servers::etcd),
        ("althing", || Some(servers::althing("raft"))),
        ("nats", servers::nats),
        ("rabbitmq", servers::rabbitmq),
        ("kafka", servers::kafka),
    ];
    if std::env::var_os("ALTHING_SOAK").is_some() {
        engines.extend(servers::VARIANTS);
        engines.push(("etcd_3_7", servers::etcd_3_7));
        engines.push(("nats_cluster", servers::nats_current_cluster));
        engines.push(("nats_2_10_cluster", servers::nats_cluster));
        engines.push(("rabbitmq_cluster", servers::rabbitmq_cluster));
        engines.push(("kafka_cluster", servers::kafka_cluster));
    }
    let code = queue::run(&engines);
    if brokers::run() & outbox::run() { code } else { ExitCode::FAILURE }
}
