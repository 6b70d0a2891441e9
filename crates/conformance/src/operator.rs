//! Does to a deployment what its operators do: blocks it, demotes it, copies it and restores it.

use std::path::Path;
use std::process::Command;

use althing::transaction::Connection as _;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_postgres::NoTls;

use crate::{Deployment, Node, eventually, free_port};

/// The kinds of deployment that the suite can operate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Product {
    Postgres,
    MySql,
    Redis,
    /// Servers that decide by majority: etcd, ZooKeeper or Althing.
    Quorum,
}

/// An administrator's session.
pub(crate) enum Operator {
    Postgres(tokio_postgres::Client),
    MySql(mysql_async::Conn),
    Redis(BufReader<TcpStream>),
    Quorum,
}

/// A copy of all files of a deployment.
pub(crate) struct Backup(TempDir);

impl Operator {
    pub(crate) async fn log_in(deployment: &Deployment) -> Self {
        let url = deployment.url();
        let url = url.split('?').next().unwrap_or_default();
        match deployment.product().expect("the suite knows the product") {
            Product::Postgres => {
                let (client, socket) = tokio_postgres::connect(url, NoTls).await.expect("a login");
                tokio::spawn(socket);
                Self::Postgres(client)
            }
            Product::MySql => Self::MySql(mysql_async::Conn::from_url(url).await.expect("a login")),
            Product::Redis => {
                let socket = TcpStream::connect(&deployment.addresses()[0]).await;
                Self::Redis(BufReader::new(socket.expect("a connection")))
            }
            Product::Quorum => Self::Quorum,
        }
    }

    /// Makes the first server accept connections, and finish no write.
    pub(crate) async fn block(&mut self, deployment: &mut Deployment) {
        match self {
            Self::Postgres(_) => self.alter_system("SET synchronous_standby_names = away").await,
            Self::MySql(_) => self.run("FLUSH TABLES WITH READ LOCK").await,
            Self::Redis(_) => self.run("CLIENT PAUSE 600000 WRITE").await,
            Self::Quorum => deployment.nodes()[1..].iter().for_each(Node::pause),
        }
    }

    pub(crate) async fn unblock(&mut self, deployment: &mut Deployment) {
        match self {
            Self::Postgres(_) => self.alter_system("RESET ALL").await,
            Self::MySql(_) => self.run("UNLOCK TABLES").await,
            Self::Redis(_) => self.run("CLIENT UNPAUSE").await,
            Self::Quorum => deployment.nodes()[1..].iter().for_each(Node::resume),
        }
    }

    /// Demotes the server and closes no connection. It stays writable if it can.
    pub(crate) async fn demote(&mut self) {
        let port = free_port();
        match self {
            Self::Postgres(_) => self.alter_system("SET default_transaction_read_only = on").await,
            Self::MySql(_) => {
                // Each server reads only one of the comments.
                let follow = format!(
                    "CHANGE /*M! MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port} */
                     /*!80023 REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}
                     */; START REPLICA"
                );
                self.run(&follow).await;
            }
            Self::Redis(_) => {
                self.run("CONFIG SET replica-read-only no").await;
                self.run(&format!("REPLICAOF 127.0.0.1 {port}")).await;
            }
            Self::Quorum => unreachable!("only its peers demote a leader"),
        }
    }

    pub(crate) async fn promote(&mut self) {
        match self {
            Self::Postgres(_) => self.alter_system("RESET ALL").await,
            Self::MySql(_) => self.run("STOP REPLICA").await,
            Self::Redis(_) => self.run("REPLICAOF NO ONE").await,
            Self::Quorum => unreachable!("only its peers elect a leader"),
        }
    }

    async fn alter_system(&mut self, change: &str) {
        self.run(&format!("ALTER SYSTEM {change}")).await;
        self.run("SELECT pg_reload_conf()").await;
    }

    async fn run(&mut self, command: &str) {
        match self {
            Self::Postgres(client) => drop(client.run(command).await.expect(command)),
            Self::MySql(connection) => drop(connection.run(command).await.expect(command)),
            Self::Redis(socket) => {
                socket.write_all(format!("{command}\r\n").as_bytes()).await.expect(command);
                let mut response = String::new();
                socket.read_line(&mut response).await.expect(command);
                assert!(response.starts_with("+OK"), "{command}: {response}");
            }
            Self::Quorum => unreachable!("it takes no commands"),
        }
    }
}

impl Backup {
    /// Copies the files while the servers are down.
    pub(crate) async fn take(deployment: &mut Deployment) -> Self {
        let backup = tempfile::tempdir().expect("a temporary folder");
        stop(deployment).await;
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(deployment.folder()).arg(backup.path().join("copy"));
        assert!(copy.status().expect("cp runs").success());
        deployment.nodes().iter_mut().for_each(Node::start);
        Self(backup)
    }

    pub(crate) async fn restore(self, deployment: &mut Deployment) {
        stop(deployment).await;
        std::fs::remove_dir_all(deployment.folder()).expect("the files are removed");
        std::fs::rename(self.0.path().join("copy"), deployment.folder()).expect("the copy moves");
        deployment.nodes().iter_mut().for_each(Node::start);
    }
}

/// Kills the servers, and waits for the child processes that work in their folder.
async fn stop(deployment: &mut Deployment) {
    deployment.nodes().iter_mut().for_each(Node::kill);
    let folder = deployment.folder().to_owned();
    eventually("a server's child runs on", async move || !is_in_use(&folder)).await;
}

fn is_in_use(folder: &Path) -> bool {
    let processes = std::fs::read_dir("/proc").expect("a list of processes").flatten();
    let mut folders = processes.filter_map(|process| process.path().join("cwd").read_link().ok());
    folders.any(|working| working.starts_with(folder))
}

/// Counts the sockets that the server at `address` has open, also if their client has gone.
pub(crate) fn count_connections(address: &str) -> usize {
    const ESTABLISHED_OR_CLOSE_WAIT: [&str; 2] = ["01", "08"];
    let address: std::net::SocketAddr = address.parse().expect("an IP address");
    let port = format!(":{:04X}", address.port());
    let read = |file| std::fs::read_to_string(file).unwrap_or_default();
    let table = read("/proc/net/tcp") + &read("/proc/net/tcp6");
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let open =
        rows.filter(|row| row[1].ends_with(&port) && ESTABLISHED_OR_CLOSE_WAIT.contains(&row[3]));
    // The kernel can repeat a row while the table changes.
    open.map(|row| row[2]).collect::<std::collections::BTreeSet<_>>().len()
}
