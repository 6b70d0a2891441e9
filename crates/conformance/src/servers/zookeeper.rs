//! Starts a ZooKeeper ensemble.

use std::process::Command;

use crate::operator::Product;
use crate::{Deployment, Node, free_port};

use super::need;

/// Starts three servers. Returns `None` if ZooKeeper is not installed.
pub fn zookeeper() -> Option<Deployment> {
    zookeeper_with(3, "")
}

/// Starts `count` servers with extra configuration lines.
pub fn zookeeper_with(count: usize, settings: &str) -> Option<Deployment> {
    let java = need("java").find("java")?;
    let jars = need("zookeeper").find_folder()?;
    // Debian keeps all jars in one folder, and lists the dependencies in the manifest.
    let class_path = jars.join(if jars.ends_with("share/java") { "zookeeper.jar" } else { "*" });
    let folder = tempfile::tempdir().expect("a temporary folder");
    let ports: Vec<[u16; 3]> =
        (0..count).map(|_| [free_port(), free_port(), free_port()]).collect();
    let members: String = (1..)
        .zip(&ports)
        .map(|(id, [client, peer, election])| {
            format!("server.{id}=127.0.0.1:{peer}:{election}:participant;127.0.0.1:{client}\n")
        })
        .collect();
    let nodes = (1..).zip(&ports).map(|(id, [client, ..])| {
        let data = folder.path().join(format!("n{id}"));
        std::fs::create_dir(&data).expect("a folder");
        std::fs::write(data.join("myid"), format!("{id}\n")).expect("a file");
        let config = format!(
            "dataDir={}\ntickTime=500\ninitLimit=20\nsyncLimit=10\nmaxSessionTimeout=60000\n\
             maxClientCnxns=0\nadmin.enableServer=false\n4lw.commands.whitelist=srvr\n{members}\
             standaloneEnabled=false\n{settings}\n",
            data.display()
        );
        let file = folder.path().join(format!("n{id}.cfg"));
        std::fs::write(&file, config).expect("a file");
        let mut command = Command::new(&java);
        command
            .args(["-Xmx128m", "-Xshare:auto", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
            .arg("-cp")
            .arg(&class_path)
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(file);
        Node::new(folder.path(), &format!("n{id}"), format!("127.0.0.1:{client}"), command)
    });
    let nodes = nodes.collect();
    let url = |addresses: &[String]| format!("zookeeper://{}", addresses.join(","));
    Some(Deployment::start(folder, nodes, url).of(Product::Quorum))
}
