//! Starts NATS 2.10 with JetStream from the package of Debian 13.

use std::process::Command;

use crate::servers::suite_name;
use crate::{Deployment, Node, free_port};

/// Starts one server. Returns `None` if NATS is not installed.
pub fn nats() -> Option<Deployment> {
    let mut command = Command::new(althing_testbed::nats(&suite_name())?);
    let (folder, port) = (tempfile::tempdir().expect("a temporary folder"), free_port());
    command.args(["--addr", "127.0.0.1", "--port", &port.to_string(), "--jetstream"]);
    command.arg("--store_dir").arg(folder.path());
    let node = Node::new(folder.path(), "nats", format!("127.0.0.1:{port}"), command);
    let url = |addresses: &[String]| format!("nats://{}?accept=fsync", addresses[0]);
    Some(Deployment::start(folder, vec![node], url))
}
