//! Starts an etcd cluster.

use std::path::Path;

use althing_testbed::Member;

use super::need;
use crate::Deployment;
use crate::operator::Product;

/// Starts three etcd members. Returns `None` if etcd is not installed.
pub fn etcd() -> Option<Deployment> {
    need("etcd").find("etcd").map(|program| start(&program))
}

/// Like [`etcd`], for etcd 3.7.
pub fn etcd_3_7() -> Option<Deployment> {
    need("etcd-3.7").find("etcd").map(|program| start(&program))
}

fn start(program: &Path) -> Deployment {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let members = Member::uniquely_named(3, folder.path());
    let nodes = members.iter().map(|member| {
        let mut command = member.etcd_command(program, &members, "http");
        command.args(["--log-level", "warn"]);
        member.node(command)
    });
    let nodes = nodes.collect();
    Deployment::start(folder, nodes, |addresses| format!("etcd://{}", addresses.join(",")))
        .of(Product::Quorum)
}
