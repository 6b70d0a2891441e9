//! Starts an etcd cluster.

use althing_testbed::Member;

use super::tool;
use crate::Deployment;

/// Starts three etcd members. Returns `None` if etcd is not installed.
pub fn etcd() -> Option<Deployment> {
    let program = tool("etcd", "etcd-server")?;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let members = Member::uniquely_named(3, folder.path());
    let nodes = members.iter().map(|member| {
        let mut command = member.etcd_command(&program, &members, "http");
        command.args(["--log-level", "warn"]);
        member.node(command)
    });
    let nodes = nodes.collect();
    Some(Deployment::start(folder, nodes, |addresses| format!("etcd://{}", addresses.join(","))))
}
