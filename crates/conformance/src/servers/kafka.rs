//! Starts brokers of the Kafka protocol. Apache Kafka has no package in Debian or conda-forge.

use std::process::Command;

use rdkafka::mocking::MockCluster;

use crate::servers::skip;
use crate::{Deployment, Node, free_port};

/// Starts librdkafka's mock cluster of three brokers on loopback. It runs in this process until
/// the exit, and keeps the last 5 MiB of each topic in memory.
pub fn kafka_mock() -> Option<Deployment> {
    let cluster = Box::leak(Box::new(MockCluster::new(3).expect("the mock cluster starts")));
    // The mock has no request that creates topics, and does not end a waiting fetch early.
    let options = "allow.auto.create.topics=true&fetch.wait.max.ms=10";
    Some(Deployment::local(format!("kafka://{}?{options}", cluster.bootstrap_servers())))
}

/// Starts one Tansu broker on SQLite. Returns `None` if `tansu` is not in `PATH`.
pub fn kafka_tansu() -> Option<Deployment> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut programs = std::env::split_paths(&path).map(|folder| folder.join("tansu"));
    let Some(program) = programs.find(|file| file.is_file()) else {
        skip(
            "tansu is not installed (cargo install tansu --debug --locked --version 0.6.0 \
             --features dynostore,libsql; that takes about 25 minutes)",
        );
        return None;
    };
    let folder = tempfile::tempdir().expect("a temporary folder");
    let address = format!("127.0.0.1:{}", free_port());
    let (listener, mut command) = (format!("tcp://{address}"), Command::new(program));
    command.current_dir(folder.path()).args(["broker", "--storage-engine", "sqlite://tansu.db"]);
    command.args(["--listener-url", &listener, "--advertised-listener-url", &listener]);
    let node = Node::new(folder.path(), "tansu", address, command);
    Some(Deployment::start(folder, vec![node], |addresses| format!("kafka://{}", addresses[0])))
}
