//! Runs the suite of locks and keys on every engine.

use althing_conformance::queue::Engine;
use althing_conformance::{Deployment, run_on_each, servers};

fn main() -> std::process::ExitCode {
    let mut engines: Vec<Engine> = vec![
        ("memory", || Some(Deployment::local("mem:"))),
        ("sqlite", servers::sqlite),
        ("postgres", servers::postgres),
        ("postgres_advisory", servers::postgres_advisory),
        ("mariadb", servers::mysql),
        ("redis", servers::redis),
        ("zookeeper", servers::zookeeper),
        ("etcd", servers::etcd),
        ("etcd_3_7", servers::etcd_3_7),
        ("althing_raft", || Some(servers::althing("raft"))),
        ("althing_paxos", || Some(servers::althing("paxos"))),
    ];
    if std::env::var_os("ALTHING_SOAK").is_some() {
        engines.extend(servers::VARIANTS);
    }
    run_on_each(&engines)
}
