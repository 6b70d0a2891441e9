//! Runs the queue suite on every engine.

use althing_conformance::{Deployment, queue, servers};

fn main() -> std::process::ExitCode {
    queue::run(&[
        ("memory", || Some(Deployment::local("mem:"))),
        ("sqlite", servers::sqlite),
        ("postgres", servers::postgres),
        ("mysql", servers::mysql),
        ("redis", servers::redis),
        ("etcd", servers::etcd),
        ("althing", || Some(servers::althing("raft"))),
    ])
}
