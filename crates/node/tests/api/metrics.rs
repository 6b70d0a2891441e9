//! Generates the metrics reference from the `/metrics` page of a running node.

use std::path::Path;
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use pb::watch_client::WatchClient;
use tokio_stream::wrappers::ReceiverStream;

use crate::{Server, exchange, get, wait_until};

const PAGE: &str = "../../docs/reference/server/metrics.md";

const INTRODUCTION: &str = "\
# Metrics

A node serves `/metrics` on the client port and the `--listen-metrics` port. The
endpoint needs no user or token. The format is OpenMetrics, or Prometheus text if the
`Accept` header prefers `text/plain`.

Metric names are stable. The histogram buckets double from 16 microseconds to 8.4 seconds. Labels
show member IDs in hexadecimal.

`UPDATE_GOLDENFILES=1 cargo test -p althing-node --test api metrics` generates this page.
";

const TABLE_HEAD: &str = "
| Name | Type | Labels | Meaning |
|---|---|---|---|
";

const ETCD_INTRODUCTION: &str = "
## Under etcd's names

These metrics have etcd's names, types, labels and units, so most panels and alerts of etcd's
mixin and kube-prometheus work unchanged. Only the bucket bounds differ.

";

const ABSENT_INTRODUCTION: &str = "
## Metrics of etcd that are absent

A panel for an absent metric stays empty, and an alert on it never fires. In etcd's mixin, this
concerns the DB fsync graph and the alert `etcdHighCommitDurations`. A `*` stands for any ending
that the table above does not list.

| Name | Reason |
|---|---|
";

/// The metrics of etcd that a node does not export, and the reason.
const ABSENT: &[(&[&str], &str)] = &[
    (
        &[
            "etcd_disk_backend_*",
            "etcd_debugging_disk_backend_*",
            "etcd_disk_defrag_inflight",
            "etcd_mvcc_db_open_read_transactions",
        ],
        "Keys live in memory, not in a database file. A write waits only for the log: see \
         `etcd_disk_wal_fsync_duration_seconds`.",
    ),
    (
        &["etcd_disk_wal_write_*"],
        "The write and the sync of the log are timed together, and their bytes are not counted.",
    ),
    (&["go_*", "promhttp_*", "etcd_server_go_version"], "Althing is not a Go program."),
    (&["etcd_http_*", "etcd_debugging_store_*"], "Althing has no v2 API."),
    (&["etcd_grpc_proxy_*"], "Althing has no gRPC proxy."),
    (&["os_fd_*"], "See `process_open_fds` and `process_max_fds`."),
    (
        &[
            "etcd_server_slow_*",
            "etcd_server_range_duration_seconds",
            "etcd_server_request_duration_seconds",
            "etcd_server_apply_duration_seconds",
            "etcd_server_read_indexes_failed_total",
        ],
        "See `althing_server_apply_duration_seconds`, `grpc_server_handling_seconds` and \
         `grpc_server_handled_total`.",
    ),
    (
        &[
            "etcd_server_heartbeat_send_failures_total",
            "etcd_network_disconnected_peers_total",
            "etcd_network_known_peers",
            "etcd_network_peer_received_failures_total",
        ],
        "See `etcd_network_peer_sent_failures_total` and `etcd_network_active_peers`.",
    ),
    (
        &[
            "etcd_mvcc_hash_*",
            "etcd_debugging_lease_*",
            "etcd_server_client_requests_total",
            "etcd_server_learner_promote_*",
            "grpc_server_msg_*",
        ],
        "See \
         `grpc_server_handled_total` and `althing_lease_count`.",
    ),
    (
        &["etcd_debugging_mvcc_slow_watcher_total", "etcd_debugging_mvcc_pending_events_total"],
        "Every watch reads from the history at its own pace. Events are not queued for it.",
    ),
    (
        &[
            "etcd_debugging_mvcc_*",
            "etcd_debugging_auth_revision",
            "etcd_debugging_server_watch_*",
            "etcd_server_feature_enabled",
            "etcd_snap_*",
            "etcd_debugging_snap_*",
            "etcd_network_snapshot_*",
            "etcd_server_snapshot_apply_in_progress_total",
            "etcd_server_health*",
            "process_network_*",
            "process_virtual_memory_max_bytes",
        ],
        "Althing does not measure this.",
    ),
];

/// The names in the dashboards and alerts of etcd's mixin, which kube-prometheus includes, and in
/// their earlier releases.
const PUBLISHED: [&str; 24] = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_http_failed_total",
    "etcd_http_received_total",
    "etcd_http_successful_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
];

fn is_listed_as_absent(name: &str) -> bool {
    let matches = |pattern: &&str| {
        pattern.strip_suffix('*').map_or(*pattern == name, |prefix| name.starts_with(prefix))
    };
    ABSENT.iter().flat_map(|(patterns, _)| *patterns).any(matches)
}

fn page(exposition: &str) -> String {
    let (own, etcds): (Vec<_>, Vec<_>) =
        rows(exposition).into_iter().partition(|row| row.starts_with("| `althing_"));
    let absent =
        ABSENT.iter().map(|(names, why)| format!("| `{}` | {why} |\n", names.join("`, `")));
    let own = own.concat();
    let name_and_meaning = |row: &String| {
        let cells = Vec::from_iter(row.splitn(4, " | "));
        format!("{} | {}", cells[0], cells[3])
    };
    let etcds = String::from_iter(etcds.iter().map(name_and_meaning));
    let absent = absent.collect::<String>();
    [
        INTRODUCTION,
        TABLE_HEAD,
        &own,
        ETCD_INTRODUCTION,
        "| Name | Meaning |\n|---|---|\n",
        &etcds,
        ABSENT_INTRODUCTION,
        &absent,
    ]
    .concat()
}

/// Returns the label names of a metric's first sample, without the bucket bound of histograms.
fn labels(exposition: &str, name: &str) -> String {
    let sample = exposition.lines().find(|line| line.starts_with(name)).expect("a sample");
    let Some((_, pairs)) = sample.split_once('{') else { return String::new() };
    let names = pairs.split(',').filter_map(|pair| Some(pair.split_once('=')?.0));
    let names = names.filter(|name| *name != "le").map(|name| format!("`{name}`"));
    names.collect::<Vec<_>>().join(", ")
}

/// Returns one table row for each metric in a Prometheus text exposition, sorted by name.
fn rows(exposition: &str) -> Vec<String> {
    let row = |line: &str| {
        let (name, help) = line.strip_prefix("# HELP ")?.split_once(' ')?;
        let prefix = format!("# TYPE {name} ");
        let kind = exposition.lines().find_map(|line| line.strip_prefix(&prefix)).expect("a type");
        Some(format!("| `{name}` | {kind} | {} | {help} |\n", labels(exposition, name)))
    };
    let mut rows: Vec<String> = exposition.lines().filter_map(row).collect();
    rows.sort();
    rows
}

#[tokio::test]
async fn the_metrics_reference_is_up_to_date_and_covers_etcds_dashboards() {
    let server = Server::start().await;
    // A single node has no peers, so the metrics about peers would have no labeled sample.
    let handle = server.node.handle();
    handle.metrics.round_trips.observe(handle.node(), Duration::ZERO);
    let _traffic = handle.metrics.peers.of(handle.node());
    exchange(&server.address(), "GET /readyz", "").await;

    let exposition = exchange(&server.address(), "GET /metrics", "Accept: text/plain\r\n").await;
    for name in PUBLISHED {
        let is_found = exposition.lines().any(|line| line.split([' ', '{']).next() == Some(name));
        assert_ne!(is_found, is_listed_as_absent(name), "{name} is either exported or listed");
    }
    let expected = page(&exposition);

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, &expected).expect("the page is writable");
    }
    let actual = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(actual, expected, "{PAGE} is out of date; UPDATE_GOLDENFILES=1 rewrites it");
}

#[tokio::test]
async fn etcds_metrics_follow_calls_streams_and_traffic() {
    const BYTES: f64 = 100_000.0;
    let server = Server::start().await;
    let traffic = async |direction: &str| {
        let bytes =
            server.metric(&format!("etcd_network_client_grpc_{direction}_bytes_total")).await;
        (bytes / BYTES).floor()
    };
    let revision = server.put("large", &"x".repeat(BYTES as usize)).await;
    assert_eq!((traffic("received").await, traffic("sent").await), (1.0, 0.0));
    assert!(server.exists("large").await);
    assert_eq!((traffic("received").await, traffic("sent").await), (1.0, 1.0));
    assert_eq!(server.metric("etcd_debugging_mvcc_keys_total").await, 2.0);
    assert_eq!(server.metric("etcd_debugging_mvcc_current_revision").await, revision as f64);

    // etcd's dashboard shows this difference as the number of watch streams.
    let open_streams = async || {
        let page = get(&server.address(), "/metrics").await;
        let sum = |name: &str| -> i64 {
            let labels = format!(r#"{name}{{grpc_type="bidi_stream",grpc_service="etcdserverpb.W"#);
            let lines = page.lines().filter(|line| line.starts_with(&labels));
            lines.filter_map(|line| line.rsplit(' ').next()?.parse::<i64>().ok()).sum()
        };
        sum("grpc_server_started_total") - sum("grpc_server_handled_total")
    };
    let (requests, receiver) = tokio::sync::mpsc::channel::<pb::WatchRequest>(1);
    let mut client = WatchClient::new(server.channel().await);
    let stream = client.watch(ReceiverStream::new(receiver)).await.expect("a stream");
    wait_until("the stream is counted", async || open_streams().await == 1).await;
    drop((stream, requests, client));
    wait_until("its end is counted", async || open_streams().await == 0).await;
}
