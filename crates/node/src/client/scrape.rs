//! Renders the `/metrics` page.
//!
//! Metric names are stable, because alerts depend on them. Althing's own names have the prefix
//! `althing_`. `etcd_metrics.rs` and `process_metrics.rs` add the others.

use std::fmt;

use althing_core::NodeId;
use althing_keyspace::AlarmKind;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use tonic::Code;

use super::authorized::AuthorizedHandle;
use super::{etcd_metrics, process_metrics};
use crate::metrics::{Histogram, Method, Metrics, RoundTripHistograms};

/// Renders all metrics in the OpenMetrics text format.
pub(super) fn render(handle: &AuthorizedHandle) -> String {
    let collector = |write| Box::new(NodeCollector { handle: handle.clone(), write });
    let mut registry = Registry::default();
    registry.register_collector(collector(write_foreign_metrics as WriteMetrics));
    registry.sub_registry_with_prefix("althing").register_collector(collector(write_own_metrics));
    let mut text = String::with_capacity(64 << 10);
    encode(&mut text, &registry).expect("writing to a string does not fail");
    text
}

/// Like [`render`], for a node that does not serve yet.
pub(super) fn render_starting() -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(StartingCollector));
    let mut text = String::new();
    encode(&mut text, &registry).expect("writing to a string does not fail");
    text
}

#[derive(Debug)]
struct StartingCollector;

impl Collector for StartingCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let page = &mut MetricWriter(&mut encoder);
        for name in ["althing_server_has_leader", "etcd_server_has_leader"] {
            page.gauge(name, "1 if this member knows a leader, otherwise 0.", 0_u64)?;
        }
        process_metrics::write(page)
    }
}

type WriteMetrics = fn(&AuthorizedHandle, &mut MetricWriter<'_, '_>) -> fmt::Result;

struct NodeCollector {
    handle: AuthorizedHandle,
    write: WriteMetrics,
}

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeCollector")
    }
}

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        (self.write)(&self.handle, &mut MetricWriter(&mut encoder))
    }
}

fn write_foreign_metrics(
    handle: &AuthorizedHandle,
    page: &mut MetricWriter<'_, '_>,
) -> fmt::Result {
    etcd_metrics::write(handle, page)?;
    process_metrics::write(page)
}

fn write_own_metrics(handle: &AuthorizedHandle, page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    write_status_metrics(handle, page)?;
    write_recorded_metrics(&handle.metrics, page)
}

fn write_status_metrics(handle: &AuthorizedHandle, page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    let status = handle.status();
    let is_leader = status.leader == Some(status.node);
    let is_corrupt = handle.has_alarm(AlarmKind::Corrupt);
    let flags = [
        (
            "server_has_leader",
            "1 if this member knows a leader, otherwise 0.",
            status.leader.is_some(),
        ),
        ("server_is_leader", "1 if this member is the leader, otherwise 0.", is_leader),
        (
            "server_is_corrupt",
            "1 if the CORRUPT alarm is active: the members' data differs and writes are rejected.",
            is_corrupt,
        ),
        (
            "server_is_witness",
            "1 if this member is the witness, which votes but stores no keys.",
            status.is_witness,
        ),
        (
            "server_storage_failed",
            "1 if a storage failure has stopped this member.",
            status.storage_failed.is_some(),
        ),
    ];
    for (name, help, flag) in flags {
        page.gauge(name, help, u64::from(flag))?;
    }
    page.gauge("server_term", "Current Raft term or Multi-Paxos round.", status.term)?;
    page.counter(
        "server_proposals_committed",
        "Index of the last log entry that this member knows to be committed.",
        status.commit.0,
    )?;
    page.counter(
        "server_proposals_applied",
        "Index of the last log entry that this member has applied.",
        status.applied.0,
    )?;
    page.gauge(
        "mvcc_db_total_size_in_bytes",
        "Size of keys, values and their history in bytes. The quota limits this size.",
        status.database_bytes,
    )?;
    let (leases, attached) = handle.lease_and_attached_key_counts();
    page.gauge("lease_count", "Number of active leases.", leases as u64)?;
    page.gauge("lease_keys", "Number of keys attached to a lease.", attached as u64)?;
    page.gauge(
        "server_quota_backend_bytes",
        "Storage quota in bytes. Writes that would exceed it are rejected.",
        status.quota_bytes,
    )
}

fn write_recorded_metrics(metrics: &Metrics, page: &mut MetricWriter<'_, '_>) -> fmt::Result {
    page.counter(
        "server_leader_changes_seen",
        "Number of times that this member saw a leader replaced or lost.",
        metrics.leader_changes_seen.get(),
    )?;
    page.gauge(
        "server_proposals_pending",
        "Number of proposals from this member's clients that are waiting for a result.",
        metrics.proposals_pending.get(),
    )?;
    page.counter(
        "server_proposals_failed",
        "Number of proposals from this member's clients that timed out with an unknown outcome.",
        metrics.proposals_failed.get(),
    )?;
    page.histogram(
        "disk_wal_fsync_duration",
        "Time to write and sync one batch to the write-ahead log.",
        &metrics.wal_fsync,
    )?;
    page.histogram(
        "server_commit_duration",
        "Time from the arrival of a proposal at this member until it is applied.",
        &metrics.commit,
    )?;
    page.histogram(
        "server_apply_duration",
        "Time to apply one batch of committed entries.",
        &metrics.apply,
    )?;
    page.round_trip_histograms("network_peer_round_trip_time", &metrics.round_trips)?;
    page.gauge(
        "server_client_connections",
        "Number of open client connections.",
        metrics.client_connections.get(),
    )?;
    page.counter(
        "server_client_connections_refused",
        "Number of client connections rejected or evicted at the connection limit.",
        metrics.client_connections_refused.get(),
    )?;
    page.counter(
        "server_client_handshakes_failed",
        "Number of client TLS handshakes that failed or timed out.",
        metrics.client_handshakes_failed.get(),
    )?;
    page.gauge(
        "server_client_certificate_not_after_seconds",
        "Expiry of the certificate presented to clients, in Unix seconds; 0 without TLS.",
        metrics.client_certificate_expiry.get(),
    )?;
    page.gauge(
        "server_peer_certificate_not_after_seconds",
        "Earliest expiry of the certificates presented to peers, in Unix seconds; 0 without TLS.",
        metrics.earliest_peer_certificate_expiry(),
    )?;
    page.gauge(
        "mvcc_watch_stream_total",
        "Number of open watch streams.",
        metrics.watch_streams.get(),
    )?;
    page.gauge("mvcc_watcher_total", "Number of active watches.", metrics.watchers.get())?;
    page.counter("mvcc_events", "Number of events sent to watches.", metrics.watch_events.get())?;
    page.request_counters(metrics)
}

/// Writes metrics to the page, one at a time.
pub(super) struct MetricWriter<'a, 'b>(&'a mut DescriptorEncoder<'b>);

impl MetricWriter<'_, '_> {
    pub(super) fn gauge<N>(&mut self, name: &str, help: &str, value: N) -> fmt::Result
    where
        ConstGauge<N>: EncodeMetric,
    {
        let metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(value).encode(metric)
    }

    /// Writes a counter. The text format appends `_total` to the name.
    pub(super) fn counter<N>(&mut self, name: &str, help: &str, value: N) -> fmt::Result
    where
        ConstCounter<N>: EncodeMetric,
    {
        let metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(value).encode(metric)
    }

    /// Writes a counter or gauge with one sample for each set of labels.
    pub(super) fn family<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        samples: impl IntoIterator<Item = (L, u64)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        samples.into_iter().try_for_each(|(labels, value)| {
            let metric = family.encode_family(&labels)?;
            match kind {
                MetricType::Counter => ConstCounter::new(value).encode(metric),
                _ => ConstGauge::new(value).encode(metric),
            }
        })
    }

    /// Writes a histogram. The text format appends `_seconds` to the name.
    pub(super) fn histogram(
        &mut self,
        name: &str,
        help: &str,
        durations: &Histogram,
    ) -> fmt::Result {
        let unit = Some(&Unit::Seconds);
        let metric = self.0.encode_descriptor(name, help, unit, MetricType::Histogram)?;
        encode_histogram(metric, durations)
    }

    /// Like [`Self::histogram`], with one histogram for each set of labels.
    pub(super) fn histogram_family<'h, L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        mut samples: impl Iterator<Item = (L, &'h Histogram)>,
    ) -> fmt::Result {
        let unit = Some(&Unit::Seconds);
        let mut family = self.0.encode_descriptor(name, help, unit, MetricType::Histogram)?;
        samples.try_for_each(|(labels, it)| encode_histogram(family.encode_family(&labels)?, it))
    }

    pub(super) fn round_trip_histograms(
        &mut self,
        name: &str,
        round_trips: &RoundTripHistograms,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(
            name,
            "Round-trip time to each peer, including the delay in both consensus loops.",
            Some(&Unit::Seconds),
            MetricType::Histogram,
        )?;
        round_trips.visit(|peer, durations| {
            encode_histogram(family.encode_family(&[("To", member_label(peer))])?, durations)
        })
    }

    fn request_counters(&mut self, metrics: &Metrics) -> fmt::Result {
        let mut family = self.0.encode_descriptor(
            "grpc_server_handled",
            "Number of completed client API requests, over gRPC and the JSON gateway.",
            None,
            MetricType::Counter,
        )?;
        for method in Method::ALL {
            for code in (0..=16).map(Code::from_i32) {
                let count = metrics.requests.get(method, code);
                // Omit error codes that never occurred, to keep the page short.
                if count == 0 && code != Code::Ok {
                    continue;
                }
                let labels = [
                    ("grpc_service", method.service().to_owned()),
                    ("grpc_method", method.name().to_owned()),
                    ("grpc_code", code_label(code)),
                ];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

fn encode_histogram(mut metric: MetricEncoder<'_>, durations: &Histogram) -> fmt::Result {
    let buckets = durations.buckets();
    let count = buckets.iter().map(|(_, count)| count).sum();
    metric.encode_histogram::<NoLabelSet>(durations.sum(), count, &buckets, None)
}

/// Returns a member ID as etcd prints it.
pub(super) fn member_label(member: NodeId) -> String {
    format!("{:x}", member.number())
}

/// Returns the `grpc_code` label for a status code.
pub(super) fn code_label(code: Code) -> String {
    if code == Code::Ok { "OK".to_owned() } else { format!("{code:?}") }
}
