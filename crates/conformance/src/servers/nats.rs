//! Starts NATS with JetStream: 2.10 from the package of Debian 13, or a current version.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::runner::runtime;
use crate::servers::need;
use crate::{Deployment, Node, TEST_TIMEOUT, connect, free_port};

/// Starts one server of NATS 2.10. Returns `None` if NATS is not installed.
pub fn nats() -> Option<Deployment> {
    nats_with("")
}

/// Like [`nats`], with this configuration file.
pub fn nats_with(configuration: &str) -> Option<Deployment> {
    Some(single(&need("nats").find("nats-server")?, configuration))
}

/// Like [`nats_with`], with a current version.
pub fn nats_current_with(configuration: &str) -> Option<Deployment> {
    Some(single(&need("nats-current").find("nats-server")?, configuration))
}

fn single(program: &Path, configuration: &str) -> Deployment {
    let mut command = Command::new(program);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let port = free_port();
    command.args(["--addr", "127.0.0.1", "--port", &port.to_string(), "--jetstream"]);
    command.arg("--store_dir").arg(folder.path());
    if !configuration.is_empty() {
        let file = folder.path().join("nats.conf");
        std::fs::write(&file, configuration).expect("the file is written");
        command.arg("--config").arg(file);
    }
    let node = Node::new(folder.path(), "nats", format!("127.0.0.1:{port}"), command);
    let url = |addresses: &[String]| format!("nats://{}?accept=fsync", addresses[0]);
    Deployment::start(folder, vec![node], url)
}

/// Starts three servers of NATS 2.10, and waits until they can store three replicas. Returns `None`
/// if NATS is not installed.
pub fn nats_cluster() -> Option<Deployment> {
    Some(cluster(&need("nats").find("nats-server")?))
}

/// Like [`nats_cluster`], with a current version.
pub fn nats_current_cluster() -> Option<Deployment> {
    Some(cluster(&need("nats-current").find("nats-server")?))
}

fn cluster(program: &Path) -> Deployment {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let routes = [(); 3].map(|()| format!("nats://127.0.0.1:{}", free_port()));
    let nodes = routes.iter().enumerate().map(|(index, route)| {
        let name = format!("n{index}");
        let port = free_port();
        let mut command = Command::new(program);
        command.args(["--addr", "127.0.0.1", "--port", &port.to_string(), "--jetstream"]);
        command.args(["--server_name", &name, "--cluster_name", "test", "--cluster", route]);
        command.args(["--routes", &routes.join(",")]);
        command.arg("--store_dir").arg(folder.path().join(&name));
        Node::new(folder.path(), &name, format!("127.0.0.1:{port}"), command)
    });
    let nodes = nodes.collect();
    let url = |it: &[String]| format!("nats://{}?accept=fsync&replicas=3", it.join(","));
    let mut deployment = Deployment::start(folder, nodes, url);
    // The first leader of NATS 2.10 can miss a server that starts with it, for over a minute.
    for _ in 0..5 {
        match runtime().block_on(create_queue(&deployment.url())) {
            Ok(()) => return deployment,
            Err(error) => eprintln!("restarting the NATS cluster: {error}"),
        }
        deployment.nodes().iter_mut().for_each(Node::kill);
        deployment.nodes().iter_mut().for_each(Node::start);
    }
    panic!("the NATS cluster does not start");
}

/// Succeeds once the cluster can store a queue.
pub(super) async fn create_queue(url: &str) -> Result<(), althing::Error> {
    let queue = connect(url).await.queue("ready");
    let start = Instant::now();
    loop {
        match queue.create().await {
            Err(_) if start.elapsed() < TEST_TIMEOUT / 2 => sleep(Duration::from_millis(200)).await,
            result => return result,
        }
    }
}
