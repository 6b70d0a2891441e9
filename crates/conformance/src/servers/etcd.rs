//! Starts an etcd cluster.

use std::path::Path;

use althing_testbed::{Member, test_binary_name};

use super::tool;
use crate::Deployment;
use crate::operator::Product;

/// Starts three etcd members. Returns `None` if etcd is not installed.
pub fn etcd() -> Option<Deployment> {
    tool("etcd", "etcd-server").map(|program| start(&program))
}

/// Like [`etcd`], for etcd 3.7.
pub fn etcd_3_7() -> Option<Deployment> {
    althing_testbed::etcd_3_7(&test_binary_name(), "etcd").map(|program| start(&program))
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
