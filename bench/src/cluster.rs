//! An Althing or etcd cluster on loopback, with its data in a temporary folder.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{PutRequest, StatusRequest};
use althing_testbed::{Member, Node};
use anyhow::{Context as _, Result, bail};
use http::HeaderValue;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use crate::process::cpu_seconds_of;
use crate::security::{Certificates, enable_authentication};
use crate::system::System;
use crate::unary::UnaryClient;
use crate::{distance, metrics};

/// Maximum time for a started cluster to accept writes.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for a connect, status or probe request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A running cluster. Dropping it kills its processes and deletes its data.
#[derive(Debug)]
pub(crate) struct Cluster {
    // Declared before the folder, so that the processes are killed before their data is deleted.
    nodes: Vec<Node>,
    members: Vec<Member>,
    certificates: Option<Rc<Certificates>>,
    /// The tokens of the measured requests. Connections take them in turn.
    tokens: Vec<HeaderValue>,
    _folder: TempDir,
}

/// Resource usage of all servers since their start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    /// `None` if a server does not report its fsync count.
    pub(crate) log_syncs: Option<u64>,
}

impl Cluster {
    /// Starts `size` nodes with their data below `parent`, and waits until each accepts writes.
    pub(crate) async fn start(system: &System, size: usize, parent: &Path) -> Result<Self> {
        let folder = tempfile::Builder::new()
            .prefix("althing-bench-")
            .tempdir_in(parent)
            .with_context(|| format!("cannot create a folder in {}", parent.display()))?;
        let members = Member::numbered(size, folder.path());
        if let Some(round_trip) = system.distance {
            members.iter().try_for_each(|it| distance::delay_port(it.peer, round_trip))?;
        }
        let nodes = members.iter().map(|member| member.node(system.command(member, &members)));
        let nodes = nodes.collect();
        let certificates = system.certificates.clone();
        let mut cluster =
            Self { nodes, members, certificates, tokens: Vec::new(), _folder: folder };
        cluster.restart(system).await?;
        if cluster.certificates.is_some() {
            cluster.tokens = enable_authentication(cluster.connect(1).await?.remove(0)).await?;
        }
        Ok(cluster)
    }

    /// Kills all nodes, starts them on their data, and waits until each accepts writes.
    pub(crate) async fn restart(&mut self, system: &System) -> Result<()> {
        self.nodes.iter_mut().for_each(Node::kill);
        for (node, member) in self.nodes.iter_mut().zip(&self.members) {
            node.set_command(system.command(member, &self.members));
            node.try_start().with_context(|| format!("cannot start {}", system.name.text()))?;
        }
        self.wait_until_ready()
            .await
            .with_context(|| format!("{} is not ready", system.name.text()))
    }

    pub(crate) fn process_ids(&self) -> impl Iterator<Item = u32> {
        self.nodes.iter().map(|node| node.process().id())
    }

    pub(crate) fn data_folders(&self) -> impl Iterator<Item = &Path> {
        self.members.iter().map(|member| &*member.data)
    }

    /// Opens one connection to each node, the leader first.
    pub(crate) async fn connect_to_each(&self) -> Result<Vec<Channel>> {
        self.connect(self.nodes.len()).await
    }

    /// Returns `count` client addresses, round-robin over the nodes. The first is the leader's, so
    /// a single client always uses the leader.
    async fn addresses(&self, count: usize) -> Result<Vec<&str>> {
        let leader = self.leader_index().await?;
        Ok(self.nodes.iter().cycle().skip(leader).take(count).map(Node::address).collect())
    }

    /// Opens a connection to each of `count` [addresses](Self::addresses).
    pub(crate) async fn connect(&self, count: usize) -> Result<Vec<Channel>> {
        let mut channels = Vec::with_capacity(count);
        for address in self.addresses(count).await? {
            channels.push(connect(address, self.certificates.as_deref()).await?);
        }
        Ok(channels)
    }

    /// Like [`Self::connect`], for the measured calls of one method.
    pub(crate) async fn connect_unary(
        &self,
        count: usize,
        method: &str,
    ) -> Result<Vec<UnaryClient>> {
        let mut clients = Vec::new();
        let mut tokens = self.tokens.iter().cloned().cycle();
        for address in self.addresses(count).await? {
            let tls = self.certificates.as_deref().map(Certificates::connector);
            clients.push(UnaryClient::connect(address, method, tls, tokens.next()).await?);
        }
        Ok(clients)
    }

    pub(crate) fn usage(&self) -> Result<Usage> {
        let cpu = self.process_ids().map(cpu_seconds_of);
        let syncs = self.nodes.iter().map(|node| metrics::fetch_fsync_count(node.address()));
        Ok(Usage { cpu_seconds: cpu.sum::<Result<f64>>()?, log_syncs: syncs.sum() })
    }

    /// Returns the index of the leader.
    async fn leader_index(&self) -> Result<usize> {
        for (position, node) in self.nodes.iter().enumerate() {
            let mut client = MaintenanceClient::new(
                connect(node.address(), self.certificates.as_deref()).await?,
            );
            let status =
                timeout(REQUEST_TIMEOUT, client.status(StatusRequest {})).await??.into_inner();
            let id = status.header.map_or(0, |header| header.member_id);
            if id != 0 && id == status.leader {
                return Ok(position);
            }
        }
        bail!("the cluster has no leader")
    }

    async fn wait_until_ready(&mut self) -> Result<()> {
        let start = Instant::now();
        for node in &mut self.nodes {
            while let Err(error) = put_probe_key(node, self.certificates.as_deref()).await {
                let has_exited = !matches!(node.process_mut().try_wait(), Ok(None));
                if has_exited || start.elapsed() > READY_TIMEOUT {
                    bail!("{error:#}; end of its log:\n{}", node.log_tail(5).trim_end());
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        self.leader_index().await.map(|_| ())
    }
}

async fn connect(address: &str, tls: Option<&Certificates>) -> Result<Channel> {
    let endpoint = match tls {
        Some(tls) => Endpoint::from_shared(format!("https://{address}"))?
            .tls_config(tls.for_channels.clone())?,
        None => Endpoint::from_shared(format!("http://{address}"))?,
    };
    let endpoint = endpoint.tcp_nodelay(true).connect_timeout(REQUEST_TIMEOUT);
    endpoint.connect().await.with_context(|| format!("cannot reach {address}"))
}

/// Writes a key through this node.
async fn put_probe_key(node: &Node, tls: Option<&Certificates>) -> Result<()> {
    let mut client = KvClient::new(connect(node.address(), tls).await?);
    let request = PutRequest { key: "ready".into(), ..PutRequest::default() };
    timeout(REQUEST_TIMEOUT, client.put(request)).await??;
    Ok(())
}
