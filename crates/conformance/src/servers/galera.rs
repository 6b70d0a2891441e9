//! Starts a Galera cluster from Debian's packages.

use std::process::Command;

use mysql_async::Conn;
use rustix::process::Signal;

use super::{mysql_with, need};
use crate::{Deployment, free_port, retry};

/// Starts two nodes, and waits until they take logins. Returns `None` if Galera is not installed.
pub async fn galera() -> Option<[Deployment; 2]> {
    let port = free_port();
    let mut first = start_node(port, "")?;
    wait_for_login(&first).await;
    let node = &mut first.nodes()[0];
    node.process().signal(Signal::TERM);
    node.process_mut().wait().expect("the server stops");
    node.kill();

    // With a copy of the data, the second node needs no state transfer.
    let mut second = start_node(free_port(), &format!("127.0.0.1:{port}"))?;
    second.nodes()[0].kill();
    std::fs::remove_dir_all(second.folder().join("data")).expect("the files are removed");
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(first.folder().join("data")).arg(second.folder());
    assert!(copy.status().expect("cp runs").success());

    let mut nodes = [first, second];
    for node in &mut nodes {
        std::fs::write(node.folder().join("first.sql"), "").expect("the file is written");
        node.nodes()[0].start();
        wait_for_login(node).await;
    }
    Some(nodes)
}

fn start_node(port: u16, peer: &str) -> Option<Deployment> {
    let provider = need("galera").find("libgalera_smm.so")?;
    mysql_with(&[
        "--binlog-format=ROW",
        "--innodb-autoinc-lock-mode=2",
        "--wsrep-on=ON",
        &format!("--wsrep-provider={}", provider.display()),
        &format!("--wsrep-node-address=127.0.0.1:{port}"),
        &format!("--wsrep-sst-receive-address=127.0.0.1:{}", free_port()),
        &format!("--wsrep-cluster-address=gcomm://{peer}"),
        &format!(
            "--wsrep-provider-options=gmcast.listen_addr=tcp://127.0.0.1:{port};\
             ist.recv_addr=127.0.0.1:{};gcache.size=16M",
            free_port()
        ),
    ])
}

async fn wait_for_login(node: &Deployment) {
    retry(async || Conn::from_url(node.url()).await?.disconnect().await).await;
}
