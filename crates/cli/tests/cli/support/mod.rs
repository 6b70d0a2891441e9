//! Starts clusters of real `althing server serve` processes for the tests.

#![allow(unreachable_pub, reason = "only this test program uses the module")]

mod link;
mod site;
mod system;

pub use althing_conformance::{eventually, retry};
pub use althing_testbed::{Process, TEST_TIMEOUT, free_port};
pub use link::{Link, isolate};
pub use site::{Site, wait_until_exited};
pub(crate) use system::on_althing_and_etcd;
pub use system::{Background, System, code, feed, prints, run, stderr, wait_until, with_endpoints};

use std::io::Write as _;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb as pb;
use althing_testbed::{Member, Node, clean_command};
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use rustix::process::Signal;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

/// One `althing server serve` process, killed on drop. Dereferences to its name, ports and data
/// folder.
#[derive(Debug)]
pub struct Server {
    member: Member,
    arguments: Vec<String>,
    node: Node,
}

impl Deref for Server {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

/// The servers of a cluster, and the temporary folder with their data.
#[derive(Debug)]
pub struct Cluster {
    pub servers: Vec<Server>,
    folder: TempDir,
}

impl Cluster {
    /// Starts `count` nodes with extra `arguments`, and waits until all are ready.
    pub fn start(count: usize, arguments: &[&str]) -> Self {
        let mut cluster = Self::plan(count, arguments);
        cluster.start_all();
        cluster
    }

    /// Starts every node, and waits until all are ready.
    pub fn start_all(&mut self) {
        self.servers.iter_mut().for_each(Server::start);
        self.servers.iter().for_each(Server::wait_until_ready);
    }

    /// Assigns ports and folders to `count` nodes without starting them.
    pub fn plan(count: usize, arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let members = Member::numbered(count, folder.path());
        let server = |member: &Member| {
            Server::new(member.clone(), member.bootstrap_arguments(&members), arguments)
        };
        let servers = members.iter().map(server).collect();
        Self { servers, folder }
    }

    /// Like [`Self::start`], but routes peer traffic through links that can be cut.
    pub async fn start_linked(count: usize, arguments: &[&str]) -> (Self, Vec<Link>) {
        let mut cluster = Self::plan(count, arguments);
        let mut links = Vec::new();
        for from in 0..count {
            let mut members = Vec::new();
            for (to, server) in cluster.servers.iter().enumerate() {
                let mut address = format!("127.0.0.1:{}", server.peer);
                if from != to {
                    let link = Link::open(from, to, address).await;
                    address = link.address.to_string();
                    links.push(link);
                }
                members.push(format!("{}={address}", server.name));
            }
            cluster.servers[from].set("--initial-cluster", members.join(","));
        }
        for server in &mut cluster.servers {
            server.start();
        }
        // Wait asynchronously, because the links run on this thread's runtime.
        for server in &cluster.servers {
            while server.status().await.is_none_or(|status| status.leader == 0) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        (cluster, links)
    }

    /// Adds an unstarted node that joins the cluster, with extra `arguments`. Returns its index.
    pub fn plan_joining_node(&mut self, name: &str, arguments: &[&str]) -> usize {
        let members: Vec<Member> =
            self.servers.iter().map(|server| server.member.clone()).collect();
        let member = Member::new(name, self.folder.path());
        let join = member.join_arguments(&members);
        self.servers.push(Server::new(member, join, arguments));
        self.servers.len() - 1
    }

    /// Returns all client addresses, separated by commas.
    pub fn endpoints(&self) -> String {
        self.servers.iter().map(|server| server.endpoint()).collect::<Vec<_>>().join(",")
    }

    /// Returns the leader's index, or `None` unless all running nodes agree on one.
    pub async fn leader(&self) -> Option<usize> {
        let mut leaders = Vec::new();
        for server in self.servers.iter().filter(|server| server.is_running()) {
            let status = server.status().await?;
            leaders.push((status.leader, status.raft_term));
        }
        let (leader, _) = *leaders.first()?;
        if leader == 0 || leaders.iter().any(|other| *other != leaders[0]) {
            return None;
        }
        for (position, server) in self.servers.iter().enumerate() {
            if server.is_running() {
                let status = server.status().await?;
                if status.header.is_some_and(|header| header.member_id == leader) {
                    return Some(position);
                }
            }
        }
        None
    }

    /// Like [`Self::leader`], but waits until there is one.
    pub async fn wait_for_leader(&self) -> usize {
        retry(async || self.leader().await.ok_or("there is no leader")).await
    }
}

impl Server {
    fn new(member: Member, arguments: Vec<String>, extra: &[&str]) -> Self {
        let mut server = Self { node: member.node(althing()), member, arguments };
        server.add_arguments(extra);
        server
    }

    /// Starts the process with the current arguments. Does not wait until it is ready.
    pub fn start(&mut self) {
        self.start_with(althing());
    }

    /// Like [`Self::start`], with another program.
    pub fn start_with(&mut self, mut command: Command) {
        command.args(&self.arguments);
        self.node.set_command(command);
        self.node.start();
    }

    /// Like [`Self::start`], with a limit on open files.
    pub fn start_with_file_limit(&mut self, files: u64) {
        let mut shell = clean_command("sh");
        shell.args(["-c", &format!("ulimit -n {files} && exec \"$0\" \"$@\"")]);
        shell.arg(althing().get_program());
        self.start_with(shell);
    }

    /// Changes the data folder for the next start.
    pub fn move_data(&mut self, data: PathBuf) {
        self.set("--data", data.display().to_string());
        self.member.data = data;
    }

    /// Changes the value of an existing flag for the next start.
    pub fn set(&mut self, name: &str, value: String) {
        let position = self.arguments.iter().position(|argument| argument == name);
        self.arguments[position.expect("the server has this flag") + 1] = value;
    }

    /// Returns the command-line arguments, beginning with `serve`.
    pub fn arguments(&self) -> &[String] {
        &self.arguments
    }

    pub fn log(&self) -> String {
        self.node.log()
    }

    /// Runs the server until it exits, for a start that must fail.
    pub fn run_until_exit(&self) -> Output {
        althing().args(&self.arguments).output().expect("the binary starts")
    }

    /// Kills the process with SIGKILL, unless it has already exited.
    pub fn kill(&mut self) {
        self.node.kill();
    }

    pub fn signal(&self, signal: Signal) {
        self.node.process().signal(signal);
    }

    /// Appends arguments for the next start.
    pub fn add_arguments(&mut self, arguments: &[&str]) {
        self.arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
    }

    /// Waits until the node has published its client URLs to the cluster.
    pub async fn wait_until_started(&self) {
        let start = Instant::now();
        loop {
            let list = pb::MemberListRequest { linearizable: true };
            let mut client = pb::cluster_client::ClusterClient::new(self.channel());
            let response = client.member_list(list).await;
            let members =
                response.map(|response| response.into_inner().members).unwrap_or_default();
            let is_started =
                |member: &pb::Member| member.name == self.name && !member.api_urls().is_empty();
            if members.iter().any(is_started) {
                return;
            }
            assert!(
                start.elapsed() < TEST_TIMEOUT,
                "{} did not publish its client URLs",
                self.name
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub fn is_running(&self) -> bool {
        self.node.is_started()
    }

    /// Returns the process, for example to wait for its exit.
    pub fn process(&mut self) -> &mut Process {
        self.node.process_mut()
    }

    /// Waits until `/readyz` succeeds, which requires a linearizable read. A learner counts too.
    pub fn wait_until_ready(&self) {
        let start = Instant::now();
        let path = "/readyz?exclude=non_learner";
        while http_get(self.client, path).is_none_or(|(status, _)| status != 200) {
            assert!(start.elapsed() < TEST_TIMEOUT, "{} is not ready:\n{}", self.name, self.log());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub async fn status(&self) -> Option<pb::StatusResponse> {
        let channel = self.channel();
        let response = MaintenanceClient::new(channel).status(pb::StatusRequest::default()).await;
        Some(response.ok()?.into_inner())
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel()).max_decoding_message_size(64 << 20)
    }

    pub fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.endpoint()))
            .expect("an address")
            .timeout(Duration::from_secs(10))
            .connect_timeout(Duration::from_secs(2))
            .connect_lazy()
    }
}

/// Returns a command for the `althing` binary under test, with a clean environment.
pub fn althing() -> Command {
    clean_command(env!("CARGO_BIN_EXE_althing"))
}

/// Like [`http`], for a GET request.
pub fn http_get(port: u16, path: &str) -> Option<(u16, String)> {
    http(port, "GET", path, "")
}

/// Sends one HTTP/1.1 request. Returns the status and body, or `None` without a response.
pub fn http(port: u16, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
    use std::io::Read as _;
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(TEST_TIMEOUT)).ok()?;
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(head.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}
