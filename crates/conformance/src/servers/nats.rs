//! Starts NATS with JetStream from Debian's package.

use std::process::Command;

use crate::servers::tool;
use crate::{Deployment, Node, free_port};

/// Starts one server. Returns `None` if NATS is not installed.
pub fn nats() -> Option<Deployment> {
    let mut command = Command::new(tool("nats-server", "nats-server")?);
    let (folder, port) = (tempfile::tempdir().expect("a temporary folder"), free_port());
    command.args(["--addr", "127.0.0.1", "--port", &port.to_string(), "--jetstream"]);
    command.arg("--store_dir").arg(folder.path());
    let node = Node::new(folder.path(), "nats", format!("127.0.0.1:{port}"), command);
    let url = |addresses: &[String]| format!("nats://{}?accept=fsync", addresses[0]);
    Some(Deployment::start(folder, vec![node], url))
}
