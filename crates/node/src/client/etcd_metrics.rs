//! The metrics under etcd's names, with etcd's types, labels and units, for dashboards and alerts
//! that were written for etcd. No other module knows these names.

use std::fmt;

use althing_core::NodeId;
use prometheus_client::metrics::MetricType;
use tonic::Code;

use super::authorized::AuthorizedHandle;
use super::scrape::{MetricWriter, code_label, member_label};
use super::{ETCD_CLUSTER_VERSION, ETCD_VERSION};
use crate::handle::Status;
use crate::metrics::{Counter, Method, Metrics, PeerTraffic, RequestCounters};

/// Writes all metrics that have a name in etcd.
pub(super) fn write(handle: &AuthorizedHandle, page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    let status = handle.status();
    write_identity(&status, page)?;
    write_consensus(&status, &handle.metrics, page)?;
    write_store(handle, &status, page)?;
    write_network(&status, &handle.metrics, page)?;
    write_operations(&handle.metrics, page)?;
    write_health(&handle.metrics, page)?;
    write_calls(&handle.metrics.requests, page)
}

fn write_identity(status: &Status, page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    let minor_version = ETCD_CLUSTER_VERSION.trim_end_matches(".0");
    for (name, label, value, what) in [
        ("etcd_server_id", "server_id", &*member_label(status.node), "this member's ID"),
        ("etcd_server_version", "server_version", ETCD_VERSION, "the reported etcd version"),
        ("etcd_cluster_version", "cluster_version", minor_version, "the reported minor version"),
    ] {
        let help = format!("Always 1. The label is {what}.");
        page.family(name, &help, MetricType::Gauge, [([(label, value)], 1)])?;
    }
    Ok(())
}

fn write_consensus(
    status: &Status,
    metrics: &Metrics,
    page: &mut MetricWriter<'_, '_>,
) -> fmt::Result {
    for (name, condition, flag) in [
        ("etcd_server_has_leader", "knows a leader", status.leader.is_some()),
        ("etcd_server_is_leader", "is the leader", status.leader == Some(status.node)),
        ("etcd_server_is_learner", "is a learner", status.is_learner),
    ] {
        page.gauge(name, &format!("1 if this member {condition}, otherwise 0."), u64::from(flag))?;
    }
    page.counter(
        "etcd_server_leader_changes_seen",
        "Number of times that this member saw a leader replaced or lost.",
        metrics.leader_changes_seen.get(),
    )?;
    // etcd declares these two as gauges, despite their suffix.
    page.gauge("etcd_server_proposals_committed_total", "The commit index.", status.commit.0)?;
    page.gauge("etcd_server_proposals_applied_total", "The applied index.", status.applied.0)?;
    page.gauge(
        "etcd_server_proposals_pending",
        "Number of proposals that are waiting for a result.",
        metrics.proposals_pending.get(),
    )?;
    page.counter(
        "etcd_server_proposals_failed",
        "Number of proposals that timed out with an unknown outcome.",
        metrics.proposals_failed.get(),
    )?;
    page.histogram(
        "etcd_disk_wal_fsync_duration",
        "Time to write and sync one batch to the write-ahead log.",
        &metrics.wal_fsync,
    )
}

fn write_health(metrics: &Metrics, page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    let checks = metrics.health_checks.lock().clone();
    let last = checks
        .iter()
        .map(|([kind, name], it)| ([("type", *kind), ("name", *name)], u64::from(it.is_healthy)));
    let help = "1 if the last run of this check of /livez or /readyz succeeded, otherwise 0.";
    page.family("etcd_server_healthcheck", help, MetricType::Gauge, last)?;
    let counts = checks.iter().flat_map(|([kind, name], it)| {
        [("success", it.successes), ("error", it.errors)]
            .map(|(status, count)| ([("type", *kind), ("name", *name), ("status", status)], count))
    });
    let help = "Number of runs of each check of /livez and /readyz.";
    page.family("etcd_server_healthchecks", help, MetricType::Counter, counts)
}

fn write_store(
    handle: &AuthorizedHandle,
    status: &Status,
    page: &mut MetricWriter<'_, '_>,
) -> fmt::Result {
    let (keys, compacted) = handle.key_count_and_compacted_revision();
    for (name, help, value) in [
        ("etcd_server_quota_backend_bytes", "Storage quota in bytes.", status.quota_bytes),
        (
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of keys, values and their history in bytes.",
            status.database_bytes,
        ),
        (
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Equal to the total size, because the store has no fragmentation.",
            status.database_bytes,
        ),
        ("etcd_debugging_mvcc_keys_total", "Number of keys.", keys as u64),
    ] {
        page.gauge(name, help, value)?;
    }
    let metrics = &handle.metrics;
    for (name, help, value) in [
        ("current_revision", "The revision of the store.", handle.revision()),
        ("compact_revision", "The revision of the last compaction.", compacted),
        ("watch_stream_total", "Number of open watch streams.", metrics.watch_streams.get()),
        ("watcher_total", "Number of active watches.", metrics.watchers.get()),
    ] {
        page.gauge(&format!("etcd_debugging_mvcc_{name}"), help, value)?;
    }
    let events = metrics.watch_events.get();
    page.counter("etcd_debugging_mvcc_events", "Number of events sent to watches.", events)
}

fn write_operations(metrics: &Metrics, page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    let counts = &metrics.operations;
    for (name, what, counter) in [
        ("etcd_mvcc_put", "puts that this member has applied", &counts.puts),
        ("etcd_mvcc_delete", "deletes that this member has applied", &counts.deletes),
        ("etcd_mvcc_range", "ranges that this member has read", &counts.ranges),
        ("etcd_mvcc_txn", "transactions that this member has run", &counts.txns),
        ("etcd_debugging_lease_granted", "granted leases", &counts.granted),
        ("etcd_debugging_lease_revoked", "revoked or expired leases", &counts.revoked),
        ("etcd_debugging_server_lease_expired", "expired leases", &counts.expired),
        ("etcd_server_slow_apply", "batches that were slow to apply", &metrics.slow_applies.count),
    ] {
        page.counter(name, &format!("Number of {what}."), counter.get())?;
    }
    Ok(())
}

fn write_network(
    status: &Status,
    metrics: &Metrics,
    page: &mut MetricWriter<'_, '_>,
) -> fmt::Result {
    type Select = fn(&PeerTraffic) -> &Counter;

    page.counter(
        "etcd_network_client_grpc_received_bytes",
        "Bytes of client API requests, over gRPC and the JSON gateway.",
        metrics.client_received_bytes.get(),
    )?;
    page.counter(
        "etcd_network_client_grpc_sent_bytes",
        "Bytes of client API responses, over gRPC and the JSON gateway.",
        metrics.client_sent_bytes.get(),
    )?;
    let is_member = |peer: NodeId| status.members.iter().any(|member| member.id == peer);
    let mut peers = metrics.peers.all();
    peers.retain(|(peer, _)| is_member(*peer));
    let counters: [(_, _, _, Select); 3] = [
        ("sent_bytes", "To", "Bytes sent to each peer.", |it| &it.sent_bytes),
        ("received_bytes", "From", "Bytes received from each peer.", |it| &it.received_bytes),
        (
            "sent_failures",
            "To",
            "Number of dropped messages to each peer, and of failed attempts to connect to it.",
            |it| &it.send_failures,
        ),
    ];
    for (name, label, help, select) in counters {
        let samples = peers.iter().map(|(id, it)| ([(label, member_label(*id))], select(it).get()));
        page.family(&format!("etcd_network_peer_{name}"), help, MetricType::Counter, samples)?;
    }
    let samples = peers.iter().map(|(peer, traffic)| {
        let labels = [("Local", member_label(status.node)), ("Remote", member_label(*peer))];
        (labels, u64::from(traffic.connections.get() > 0))
    });
    let help = "1 if this member is connected to the peer, otherwise 0.";
    page.family("etcd_network_active_peers", help, MetricType::Gauge, samples)?;
    page.round_trip_histograms("etcd_network_peer_round_trip_time", &metrics.round_trips)
}

fn write_calls(requests: &RequestCounters, page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    // Dashboards subtract completed calls from started ones. Reading the completed ones first keeps
    // the difference from being negative.
    let pairs = Method::ALL.iter().flat_map(|&it| (0..=16).map(move |n| (it, Code::from_i32(n))));
    let handled = pairs.filter_map(|(method, code)| {
        let count = requests.get(method, code);
        // One error code is always present, so that a failure rate is zero instead of missing.
        (count > 0 || matches!(code, Code::Ok | Code::Unavailable)).then(|| {
            let [kind, service, name] = method_labels(method).map(|(key, it)| (key, it.to_owned()));
            let code = if code == Code::Cancelled { "Canceled".into() } else { code_label(code) };
            ([kind, service, name, ("grpc_code", code)], count)
        })
    });
    page.family("grpc_server_handled", "Number of completed calls.", MetricType::Counter, handled)?;
    let started = Method::ALL.map(|method| (method_labels(method), requests.started(method)));
    page.family("grpc_server_started", "Number of started calls.", MetricType::Counter, started)?;
    // A waiting lock is not a slow server, but it would raise etcd's alert for slow requests.
    let is_timed = |method: &Method| !method.waits() && requests.started(*method) > 0;
    let timed = Method::ALL.into_iter().filter(is_timed);
    page.histogram_family(
        "grpc_server_handling",
        "Duration of unary calls, except Lock and Campaign, which wait for other clients.",
        timed.map(|method| (method_labels(method), requests.durations(method))),
    )
}

const fn method_labels(method: Method) -> [(&'static str, &'static str); 3] {
    [
        ("grpc_type", call_type(method)),
        ("grpc_service", method.service()),
        ("grpc_method", method.name()),
    ]
}

const fn call_type(method: Method) -> &'static str {
    match method {
        Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
        Method::RangeStream | Method::Snapshot | Method::Observe => "server_stream",
        _ => "unary",
    }
}
