//! Runs a node in this process. The commands that start one or fill its data folder share this.

mod data_folder;
mod etcd_files;
mod failure;
mod handover;
mod layout;
mod listen;
mod quota;
mod replacement;
mod systemd;

use std::time::Duration;

use althing_node::client::{Limits, TokenSettings};
use althing_node::{MemberAddress, Node, NodeError, Options, Startup, recommended_client_threads};
use althing_os::process::raise_file_limit;
use althing_process::signals::Signals;
use tokio::time::timeout;

pub(crate) use self::data_folder::{
    check_rights, reject_unimported_data, warn_about_foreign_owner,
};
pub(crate) use self::etcd_files::{link_log_of_restore, new_restore};
pub(crate) use self::failure::node_failure;
use self::failure::with_advice_without_quorum;
pub(crate) use self::handover::Handover;
pub(crate) use self::layout::{
    create_private_folder, holds_etcd_data, may_be_alone_by_mistake, move_into_member,
    replaced_clusters,
};
use self::listen::bind_sockets;
pub(crate) use self::listen::{ListenAddress, ListenAddresses, Place, bind_all};
pub(crate) use self::replacement::{
    Reason, finish_replacement, reject_unfinished_replacement, replace_data,
};
use self::systemd::Readiness;
use crate::failure::{Failure, Kind};
use crate::outcome::Outcome;
use crate::settings::Settings;

/// Time to stay up after a storage failure. It exceeds the usual metrics scrape interval.
const LAST_SCRAPE_WAIT: Duration = Duration::from_secs(75);

/// Everything that is needed to run a node.
#[derive(Debug)]
pub(crate) struct Launch {
    pub(crate) node: althing_node::Settings,
    pub(crate) options: Options,
    pub(crate) addresses: ListenAddresses,
    pub(crate) is_quota_default: bool,
}

/// Runs the node until a shutdown signal or a fatal error.
pub(crate) async fn serve(launch: Launch) -> Result<Outcome, Failure> {
    let Launch { node: mut settings, mut options, addresses, is_quota_default } = launch;
    let mut stop = Signals::listen()?;
    let bind = |addresses, flag| bind_sockets(addresses, flag, options.follows_etcd);
    let (client, _client_files) = bind(&addresses.client, "--listen-client")?;
    let (peer, _) = bind(&addresses.peer, "--listen-peer")?;
    let (metrics, _metrics_files) = bind(&addresses.metrics, "--listen-metrics")?;
    layout::settle(&mut settings)?;
    quota::fit(&mut settings, &mut options, is_quota_default);
    let name = settings.name.clone();
    let data = settings.data.clone();
    settings.limits.connections =
        raise_file_limit_and_cap_connections(settings.limits.connections, 1);
    let readiness = Readiness::new(althing_node::has_data(&data));
    let follows_etcd = options.follows_etcd;
    let explain = |error: &NodeError, longer_log: Option<&str>| {
        with_advice_without_quorum(node_failure(&data, error), error, longer_log, follows_etcd)
    };
    let startup = Startup::new(settings, options).map_err(|error| node_failure(&data, &error))?;
    let is_monitored = !metrics.is_empty();
    if is_monitored {
        // The listener runs until the process exits, so metrics stay available during shutdown.
        let served = startup.serve_monitoring(metrics);
        althing_spawn::task(async move {
            let ended = served.await;
            ended.unwrap_or_else(|error| tracing::error!("the metrics listener failed: {error}"));
        });
    }
    // Recovery can be slow, so a shutdown signal must be able to interrupt it.
    let starting = althing_spawn::blocking_task(|| startup.start(client, peer));
    let started = tokio::select! {
        started = starting => started.unwrap_or(Err(NodeError::Panicked)),
        // The node is not serving yet, so it needs no graceful shutdown.
        _ = stop.received() => {
            tracing::info!("stopped during startup");
            return Ok(Outcome::Done);
        }
    };
    let node = started.map_err(|error| explain(&error, None))?;
    let mut places: Vec<_> = addresses.client.iter().map(|it| it.place.to_string()).collect();
    if let Place::Tcp(_) = addresses.client[0].place {
        // The system chooses the port if it is zero.
        places[0] = node.client_address().to_string();
    }
    let places = places.join(" and ");
    tracing::info!("{name} is serving clients at {places}, data in {}", data.display());
    readiness.notify_when_serving(node.handle().clone());
    run_until_stopped(node, stop, explain, is_monitored).await
}

async fn run_until_stopped(
    mut node: Node,
    mut stop: Signals,
    explain: impl Fn(&NodeError, Option<&str>) -> Failure,
    is_monitored: bool,
) -> Result<Outcome, Failure> {
    tokio::select! {
        ended = node.ended() => {
            if is_monitored && matches!(ended, Err(NodeError::StorageFailed(_))) {
                // Stay up for one scrape, so that monitoring sees the failure before a restart.
                let _ = timeout(LAST_SCRAPE_WAIT, stop.received()).await;
            }
            ended.map_err(|error| explain(&error, node.handle().member_with_longer_log()))?;
        }
        _ = stop.received() => tracing::info!("shutting down"),
    }
    // Transfer leadership first, so that the other nodes need not wait for an election timeout.
    tokio::select! {
        _ = node.handle().resign() => {}
        _ = stop.received() => return Err(forced_shutdown_error()),
    }
    let stopping = althing_spawn::blocking_task(|| node.stop());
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
    let share =
        raise_file_limit().unwrap_or(u64::MAX).saturating_sub(RESERVED_FILES) / nodes as u64;
    let possible = usize::try_from(share).unwrap_or(usize::MAX).max(1);
    if possible < wanted {
        tracing::warn!(
            "limiting client connections to {possible} instead of {wanted}: the open file limit \
             is too low (ulimit -n)"
        );
    }
    possible.min(wanted)
}
