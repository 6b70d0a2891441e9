//! `althing serve`: runs one node until a shutdown signal or a fatal error.

use std::fs::{File, OpenOptions};
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use althing_node::client::{AUDIT_TARGET, TokenSettings, serve_monitoring};
use althing_node::{
    AdditionalListeners, Listeners, MemberAddress, Node, NodeError, OpenError,
    recommended_client_threads,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::timeout;
use tracing::Subscriber;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt};

use crate::Outcome;
use crate::client::Address;
use crate::failure::{Failure, Kind, uses_colour};
use crate::settings::Settings;
use crate::signals::Signals;
use crate::systemd::Readiness;
use crate::traces::Traces;
use crate::{etcd, input, lab};

/// The addresses that a node listens on. `client` and `peer` are never empty.
#[derive(Debug, Default)]
pub(crate) struct ListenAddresses {
    pub(crate) client: Vec<Address>,
    /// Client addresses that never use TLS.
    pub(crate) plain_client: Vec<Address>,
    pub(crate) peer: Vec<Address>,
    pub(crate) metrics: Vec<Address>,
}

/// Sets up logging and tracing, then runs the node.
pub(crate) async fn run(settings: Settings) -> Result<Outcome, Failure> {
    let addresses = ListenAddresses {
        client: settings.listen_client.clone(),
        plain_client: Vec::new(),
        peer: settings.listen_peer.clone(),
        metrics: settings.listen_metrics.clone(),
    };
    for listener in bind_all(&settings.listen_lab, "--listen-lab")? {
        lab::serve(lab::page()?, listener)?;
    }
    let audit_log = settings.audit_log.clone();
    let tokens = settings.tokens.load_settings()?;
    let root_password = settings.security.read_root_password()?;
    let node = althing_node::Settings { root_password, ..node_settings(settings, tokens) };
    etcd::reject_unimported_data(&node)?;
    let audit = audit_log.as_deref().map(open_audit_log).transpose()?;
    let traces = Traces::start()?;
    init_logging("info", audit, &traces);
    let outcome = serve(node, &addresses).await;
    traces.shutdown().await;
    outcome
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

/// Installs the global logger, which writes to standard error. `ALTHING_LOG` sets the filter, and
/// `level` is the default. Audit events also go to the `audit` file.
pub(crate) fn init_logging(level: &str, audit: Option<File>, traces: &Traces) {
    log_subscriber(level, audit, traces).init();
}

/// Builds a subscriber that enables only the events and spans that are logged or exported.
fn log_subscriber(
    level: &str,
    audit: Option<File>,
    traces: &Traces,
) -> impl Subscriber + Send + Sync {
    let log_filter = std::env::var("ALTHING_LOG").ok();
    let log_filter = log_filter.map(|text| input::split_list(&text).collect::<Vec<_>>().join(","));
    let log_filter = log_filter.and_then(|text| EnvFilter::try_new(text).ok());
    let log_filter = log_filter.unwrap_or_else(|| EnvFilter::new(level));
    let to_stderr = fmt::layer().with_ansi(uses_colour()).with_writer(std::io::stderr);
    let is_audit = filter_fn(|metadata| metadata.target() == AUDIT_TARGET);
    let to_file = audit.map(|file| {
        let lines = fmt::layer().json().flatten_event(true).with_target(false);
        lines.with_writer(Mutex::new(file)).with_filter(is_audit)
    });
    let subscriber = tracing_subscriber::registry().with(traces.layer());
    subscriber.with(to_stderr.with_filter(log_filter)).with(to_file)
}

/// Opens the audit log for appending. A new file gets mode 0600, because it contains user names.
fn open_audit_log(path: &Path) -> Result<File, Failure> {
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path);
    file.map_err(|error| {
        Failure::new(Kind::Other, format!("cannot write the audit log {}", path.display()))
            .cause(error)
            .hint("choose another file with --audit-log")
    })
}

fn bind_all(addresses: &[Address], flag: &str) -> Result<Vec<TcpListener>, Failure> {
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

/// Converts a node's fatal error to a failure with a next step.
pub(crate) fn node_failure(data: &Path, error: &NodeError) -> Failure {
    let (folder, kind) = (data.display(), exit_kind(error));
    let (message, hint) = match error {
        NodeError::Removed => {
            let message = format!("this node was removed from the cluster ({folder})");
            return Failure::new(kind, message)
                .cause("a removed member cannot rejoin with its old data")
                .hint(
                    "run `althing member add`, then start the node with --join and an empty --data",
                );
        }
        NodeError::Settings(_) => ("the settings are inconsistent", "althing serve --help"),
        NodeError::Tls(_) => {
            let message = "cannot load a TLS certificate, key or CA";
            return Failure::new(Kind::Other, message)
                .cause(error)
                .hint("`althing certificate` creates valid certificates");
        }
        NodeError::Open(OpenError::OtherProtocol { found, .. }) => {
            let message =
                format!("the data folder was created with the protocol {found} ({folder})");
            return Failure::new(Kind::Other, message).cause(error).hint(format!(
                "start with --consensus {found}, or choose an empty folder with --data"
            ));
        }
        NodeError::Open(error) => explain_open_error(data, error),
        NodeError::Snapshot(_) => (UNUSABLE_FOLDER, REJOIN_HINT),
        NodeError::InitialMemberCannotJoin(_) => (
            "an initial member cannot be started with --join",
            "start it with --initial-cluster, as before; if it was removed and added again, use \
             an empty --data",
        ),
        NodeError::RestoredAlone => (
            "--initial-cluster lists several members, but the data folder has only this one",
            "move Althing's files out of the folder on every member, and import or restore the \
             same snapshot on each with all members in --initial-cluster. For a cluster of one, \
             list only this member",
        ),
        NodeError::Start(_) => {
            ("the node cannot start", "check the resource limits of this process")
        }
        NodeError::StorageFailed(_) => (
            "the node stopped because its storage failed; acknowledged writes are safe",
            "free disk space or repair the disk, then restart the node",
        ),
        NodeError::DataLost(_) => (
            "this member lost its data and must not bootstrap again",
            "restore its data folder; or run `althing member remove` and `althing member add`, \
             then start it with --join instead of --initial-cluster. If the other members were \
             restored from a backup, restore this one from the same backup",
        ),
        NodeError::LogRolledBack { .. } => (
            "this member's data is older than what it acknowledged",
            "restore its latest data folder; or run `althing member remove` and `althing member \
             add`, then start it with --join and an empty folder. If the cluster was restored \
             from a backup, a node of the old cluster is running: stop that node",
        ),
        NodeError::StartedBefore(_) => (
            "this node cannot join: the member at its address has already started with other data",
            "start it with that data folder, or run `althing member remove` and add it again",
        ),
        NodeError::OtherProtocol(_) => (
            "this node cannot join the cluster",
            "start it with the cluster's --consensus and the cluster's version of althing",
        ),
        NodeError::Panicked => ("the node panicked", "report this bug with the log lines above"),
    };
    Failure::new(kind, format!("{message} ({folder})")).cause(error).hint(hint)
}

/// Tells a supervisor whether a restart can help. It cannot if the member or its data is gone.
const fn exit_kind(error: &NodeError) -> Kind {
    match error {
        NodeError::Removed
        | NodeError::LogRolledBack { .. }
        | NodeError::DataLost(_)
        | NodeError::StartedBefore(_)
        | NodeError::Snapshot(_)
        | NodeError::Open(OpenError::Damaged { .. } | OpenError::NoIdentity { .. }) => {
            Kind::Removed
        }
        _ => Kind::Other,
    }
}

/// Time to stay up after a storage failure. It exceeds the usual metrics scrape interval.
const LAST_SCRAPE_WAIT: Duration = Duration::from_secs(75);

const UNUSABLE_FOLDER: &str = "the data folder cannot be used";
const REJOIN_HINT: &str = "run `althing member remove` and `althing member add`, then start the \
                           node with --join and an empty --data; restore a single-node cluster \
                           with `althing snapshot restore`";

/// Returns the message and hint for a data folder that cannot be opened. An empty folder would
/// bootstrap a different cluster at the same address, so it is suggested only together with
/// `--join`.
fn explain_open_error(data: &Path, error: &OpenError) -> (&'static str, &'static str) {
    match error {
        OpenError::OtherCluster { .. } | OpenError::OtherNode { .. }
            if !althing_node::has_initial_settings(data) =>
        {
            (
                "the data folder has no initial-settings.json, and does not fit these settings",
                "start it once with the --name, --initial-cluster and --cluster-token that created \
                 it, or with --join if it joined. The default token of an import or a restore is \
                 althing-cluster",
            )
        }
        OpenError::OtherCluster { .. } | OpenError::OtherNode { .. } => (
            "the data folder belongs to another member",
            "start it with its original --name, --initial-cluster, --cluster-token and \
             --write-quorum, or with --join if it joined. If it was imported or restored without \
             all members in --initial-cluster, repeat that on every member",
        ),
        OpenError::Disk(_) => (UNUSABLE_FOLDER, "free disk space or repair the disk"),
        OpenError::InUse { .. } => {
            (UNUSABLE_FOLDER, "stop the other process, or choose another folder with --data")
        }
        OpenError::NewerFormat { .. } => {
            (UNUSABLE_FOLDER, "start it with the version that wrote it")
        }
        _ => (UNUSABLE_FOLDER, REJOIN_HINT),
    }
}

#[cfg(test)]
mod tests {
    use althing_node::client::TRACES_TARGET;
    use tracing::subscriber::with_default;
    use tracing::trace_span;

    use super::*;

    #[test]
    fn a_request_has_no_span_without_a_trace_collector() {
        with_default(log_subscriber("info", None, &Traces::default()), || {
            assert!(trace_span!(target: TRACES_TARGET, "request").is_disabled());
            assert!(!tracing::info_span!("log").is_disabled());
        });
    }
}
