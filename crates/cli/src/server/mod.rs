//! Runs a node in this process. The commands that start one or fill its data folder share this.

mod data_folder;
mod failure;
mod handover;
mod systemd;

use std::net::TcpListener;
use std::time::Duration;

use althing_node::client::{Limits, TokenSettings};
use althing_node::{MemberAddress, Node, NodeError, Sockets, recommended_client_threads};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::timeout;

pub(crate) use self::data_folder::{check_rights, reject_unimported_data};
pub(crate) use self::failure::node_failure;
pub(crate) use self::handover::{Handover, holds_etcd_data};
use self::systemd::Readiness;
use crate::client::Address;
use crate::failure::{Failure, Kind};
use crate::outcome::Outcome;
use crate::settings::Settings;
use crate::signals::Signals;

/// Time to stay up after a storage failure. It exceeds the usual metrics scrape interval.
const LAST_SCRAPE_WAIT: Duration = Duration::from_secs(75);

/// The addresses that a node listens on. `client` and `peer` are never empty.
#[derive(Debug, Default)]
pub(crate) struct ListenAddresses {
    pub(crate) client: Vec<Address>,
    /// Client addresses that never use TLS.
    pub(crate) plain_client: Vec<Address>,
    pub(crate) peer: Vec<Address>,
    pub(crate) metrics: Vec<Address>,
}

/// Runs the node until a shutdown signal or a fatal error.
pub(crate) async fn serve(
    mut settings: althing_node::Settings,
    addresses: &ListenAddresses,
) -> Result<Outcome, Failure> {
    let mut stop = Signals::listen()?;
    let mut more = AdditionalListeners {
        client: bind_all(&addresses.client, "--listen-client")?,
        plain_client: bind_all(&addresses.plain_client, "--listen-client")?,
        peer: bind_all(&addresses.peer, "--listen-peer")?,
    };
    let first = Listeners { client: more.client.remove(0), peer: more.peer.remove(0) };
    let metrics = bind_all(&addresses.metrics, "--listen-metrics")?;
    let (name, data) = (settings.name.clone(), settings.data.clone());
    settings.limits.connections =
        raise_file_limit_and_cap_connections(settings.limits.connections, 1);
    let readiness = Readiness::new(althing_node::has_data(&data));
    // Recovery can be slow, so a shutdown signal must be able to interrupt it.
    let starting = tokio::task::spawn_blocking(|| Node::start_with(settings, first, more));
    let started = tokio::select! {
        started = starting => started.unwrap_or(Err(NodeError::Panicked)),
        // The node is not serving yet, so it needs no graceful shutdown.
        _ = stop.received() => {
            tracing::info!("stopped during startup");
            return Ok(Outcome::Done);
        }
    };
    let mut node = started.map_err(|error| node_failure(&data, &error))?;
    let others = addresses.client[1..].iter().chain(&addresses.plain_client);
    let others: String = others.map(|address| format!(" and {address}")).collect();
    let address = node.client_address();
    tracing::info!("{name} is serving clients at {address}{others}, data in {}", data.display());
    readiness.notify_when_serving(node.handle().clone());
    let is_monitored = !metrics.is_empty();
    for listener in metrics {
        // The listener runs until the process exits, so metrics stay available during shutdown.
        let served = serve_monitoring(listener, node.handle().clone(), std::future::pending());
        tokio::spawn(async move {
            let ended = served.await;
            ended.unwrap_or_else(|error| tracing::error!("the metrics listener failed: {error}"));
        });
    }
    tokio::select! {
        ended = node.ended() => {
            if is_monitored && matches!(ended, Err(NodeError::StorageFailed(_))) {
                // Stay up for one scrape, so that monitoring sees the failure before a restart.
                let _ = timeout(LAST_SCRAPE_WAIT, stop.received()).await;
            }
            ended.map_err(|error| node_failure(&data, &error))?;
        }
        _ = stop.received() => tracing::info!("shutting down"),
    }
    // Transfer leadership first, so that the other nodes need not wait for an election timeout.
    tokio::select! {
        _ = node.handle().resign() => {}
        _ = stop.received() => return Err(forced_shutdown_error()),
    }
    let stopping = tokio::task::spawn_blocking(|| node.stop());
    tokio::select! {
        // A panic has already been printed, so the result is ignored.
        _ = stopping => Ok(Outcome::Done),
        _ = stop.received() => Err(forced_shutdown_error()),
    }
}

/// Returns the error for a second signal that aborts a graceful shutdown. Acknowledged writes are
/// still durable.
pub(crate) fn forced_shutdown_error() -> Failure {
    Failure::new(Kind::Other, "forced shutdown: did not wait for requests in progress")
}

/// Converts the command's settings to the node's.
pub(crate) fn node_settings(settings: Settings, tokens: TokenSettings) -> althing_node::Settings {
    let members = settings
        .initial_cluster
        .iter()
        .map(|(name, address)| MemberAddress { name: name.clone(), peer: address.to_string() })
        .collect();
    let client_tls = settings.security.client_tls();
    let scheme = if client_tls.is_some() { "https" } else { "http" };
    althing_node::Settings {
        advertise_client: vec![format!("{scheme}://{}", settings.advertise_client)],
        tokens,
        client_tls,
        peer_tls: settings.security.peer_tls(),
        join: settings.join.iter().map(ToString::to_string).collect(),
        advertise_peer: settings.advertise_peer.to_string(),
        cluster_token: settings.cluster_token,
        consensus: settings.consensus,
        write_quorum: settings.write_quorum,
        election_timeout: settings.election_timeout,
        heartbeat_interval: settings.heartbeat_interval,
        lease_drift: settings.lease_drift,
        quota_bytes: settings.quota,
        retention: settings.retention,
        allowed_origins: settings.cors,
        snapshot_entries: settings.snapshot_entries,
        client_threads: settings.client_threads.unwrap_or_else(recommended_client_threads),
        corrupt_check_time: settings.corrupt_check_time,
        limits: Limits {
            write_bytes: settings.max_request_bytes,
            txn_operations: settings.max_txn_ops,
            ..Limits::default()
        },
        ..althing_node::Settings::new(settings.name, settings.data, members)
    }
}

/// Raises the open file limit and returns the client connection limit for each of `nodes` nodes in
/// this process, at most `wanted`. Some file descriptors are reserved for the log and other uses.
pub(crate) fn raise_file_limit_and_cap_connections(wanted: usize, nodes: usize) -> usize {
    const RESERVED_FILES: u64 = 256;
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    // Keep the current limit if it cannot be raised.
    let files = setrlimit(Resource::Nofile, raised).map_or(limit.current, |()| limit.maximum);
    let share = files.unwrap_or(u64::MAX).saturating_sub(RESERVED_FILES) / nodes as u64;
    let possible = usize::try_from(share).unwrap_or(usize::MAX).max(1);
    if possible < wanted {
        tracing::warn!(
            "limiting client connections to {possible} instead of {wanted}: the open file limit \
             is too low (ulimit -n)"
        );
    }
    possible.min(wanted)
}

pub(crate) fn bind_all(addresses: &[Address], flag: &str) -> Result<Vec<TcpListener>, Failure> {
    addresses.iter().map(|address| bind(address, flag)).collect()
}

/// Binds a listener. An error names `flag` as the setting to change.
pub(crate) fn bind(address: &Address, flag: &str) -> Result<TcpListener, Failure> {
    TcpListener::bind(address.to_string()).map_err(|error| {
        let hint = match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                "stop the process that uses this port, or choose another port"
            }
            _ => "check the address",
        };
        Failure::new(Kind::Other, format!("cannot listen on {address}"))
            .cause(error)
            .hint(format!("{hint} with {flag}"))
    })
}
