//! Addresses and command lines for the members of an Althing or etcd cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Node, clean_command, free_port};

/// The name, loopback ports and data folder of one cluster member.
#[derive(Clone, Debug)]
pub struct Member {
    /// The name in `--initial-cluster`.
    pub name: String,
    /// The client port.
    pub client: u16,
    /// The peer port.
    pub peer: u16,
    /// The data folder. The server creates it.
    pub data: PathBuf,
}

impl Member {
    /// Assigns free ports and a data folder below `folder`. Members may share a name, as a
    /// replacement node does, and still get different data folders.
    pub fn new(name: &str, folder: &Path) -> Self {
        let client = free_port();
        let peer = free_port();
        Self { name: name.to_owned(), client, peer, data: folder.join(format!("{name}-{peer}")) }
    }

    /// Returns `count` members named `n1`, `n2` and so on.
    pub fn numbered(count: usize, folder: &Path) -> Vec<Self> {
        (1..=count).map(|number| Self::new(&format!("n{number}"), folder)).collect()
    }

    /// Returns `count` members named after their client ports, so that no other running cluster has
    /// the same member names.
    pub fn uniquely_named(count: usize, folder: &Path) -> Vec<Self> {
        let rename = |member: Self| Self { name: format!("n{}", member.client), ..member };
        Self::numbered(count, folder).into_iter().map(rename).collect()
    }

    /// Returns the folder in which a new node keeps its files.
    pub fn files(&self) -> PathBuf {
        self.data.join("member/althing")
    }

    /// Returns the client address as `host:port`.
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client)
    }

    /// Returns the peer address as `host:port`.
    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer)
    }

    /// Returns the `althing` arguments that bootstrap a cluster of `members`, beginning with
    /// `serve`.
    pub fn bootstrap_arguments(&self, members: &[Self]) -> Vec<String> {
        let peers = join_with_commas(members, |member| {
            format!("{}={}", member.name, member.peer_address())
        });
        self.serve_arguments("--initial-cluster", &peers)
    }

    /// Returns the `althing` arguments that join the running cluster of `members`, beginning with
    /// `serve`.
    pub fn join_arguments(&self, members: &[Self]) -> Vec<String> {
        self.serve_arguments("--join", &join_with_commas(members, Self::peer_address))
    }

    fn serve_arguments(&self, flag: &str, peers: &str) -> Vec<String> {
        let flags = [
            ["--name", &self.name],
            ["--data", &self.data.to_string_lossy()],
            ["--listen-client", &self.endpoint()],
            ["--listen-peer", &self.peer_address()],
            [flag, peers],
        ];
        ["serve"].iter().chain(flags.as_flattened()).map(|word| (*word).to_owned()).collect()
    }

    /// Returns the command that runs etcd as this member of the cluster of `members`. `scheme` is
    /// `http` or `https` and applies to the client port.
    pub fn etcd_command(&self, program: &Path, members: &[Self], scheme: &str) -> Command {
        self.etcd_command_with(program, members, [scheme, "http"])
    }

    /// Like [`Self::etcd_command`], with a scheme for clients and one for peers.
    pub fn etcd_command_with(
        &self,
        program: &Path,
        members: &[Self],
        [scheme, peer_scheme]: [&str; 2],
    ) -> Command {
        let peer_url = |member: &Self| format!("{peer_scheme}://{}", member.peer_address());
        let peers =
            join_with_commas(members, |member| format!("{}={}", member.name, peer_url(member)));
        let client = format!("{scheme}://{}", self.endpoint());
        let peer = peer_url(self);
        let mut command = clean_command(program);
        command
            .args(["--name", &self.name, "--logger", "zap", "--initial-cluster", &peers])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .arg("--data-dir")
            .arg(&self.data)
            .env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH);
        command
    }

    /// Returns an unstarted node that runs `command` and logs next to the data folder.
    pub fn node(&self, command: Command) -> Node {
        let folder = self.data.parent().unwrap_or(&self.data);
        Node::new(folder, &format!("{}-{}", self.name, self.peer), self.endpoint(), command)
    }
}

fn join_with_commas(members: &[Member], entry: impl Fn(&Member) -> String) -> String {
    members.iter().map(entry).collect::<Vec<_>>().join(",")
}
