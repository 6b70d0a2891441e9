//! Runs the queue suite on every engine, and the tests of the brokers and the outbox.

mod brokers;
mod outbox;

use std::process::ExitCode;

use althing_conformance::{Deployment, orders, queue, servers};

fn main() -> ExitCode {
    if let Some(code) = queue::run_if_child().or_else(orders::run_if_child) {
        return code;
    }
    let code = queue::run(&[
        ("memory", || Some(Deployment::local("mem:"))),
        ("sqlite", servers::sqlite),
        ("postgres", servers::postgres),
        ("mysql", servers::mysql),
        ("redis", servers::redis),
        ("etcd", servers::etcd),
        ("althing", || Some(servers::althing("raft"))),
        ("nats", servers::nats),
        ("nats_cluster", || {
            std::env::var_os("ALTHING_SOAK").and_then(|_| servers::nats_current_cluster())
        }),
        ("rabbitmq", servers::rabbitmq),
        ("kafka_mock", servers::kafka_mock),
        ("kafka_tansu", || std::env::var_os("ALTHING_SOAK").and_then(|_| servers::kafka_tansu())),
    ]);
    if brokers::run() & outbox::run() { code } else { ExitCode::FAILURE }
}
