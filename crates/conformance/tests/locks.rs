//! Runs the suite of locks and keys on every engine.

use althing_conformance::{Deployment, run_on_each, servers};

fn main() -> std::process::ExitCode {
    run_on_each(&[
        ("memory", || Some(Deployment::local("mem:"))),
        ("sqlite", servers::sqlite),
        ("postgres", servers::postgres),
        ("postgres_advisory", servers::postgres_advisory),
        ("mysql", servers::mysql),
        ("redis", servers::redis),
        ("zookeeper", servers::zookeeper),
        ("etcd", servers::etcd),
        ("althing_raft", || Some(servers::althing("raft"))),
        ("althing_paxos", || Some(servers::althing("paxos"))),
    ])
}
