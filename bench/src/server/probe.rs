//! Sends puts at a fixed rate, to show what other clients notice of a long operation.

use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb::PutRequest;
use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use anyhow::{Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

use super::rates::VALUE_BYTES;
use crate::cluster::Cluster;
use crate::figures::percentile;
use crate::load::count_keys;

/// The measure of the latency of these puts.
pub(super) const P99: &str = "p99 of puts, ms";

const PREFIX: &str = "probe/";
const INTERVAL: Duration = Duration::from_micros(2500);
const PUT_TIMEOUT: Duration = Duration::from_secs(60);

/// The puts of all measurements on one cluster.
#[derive(Debug, Default)]
pub(super) struct Probe {
    sent: u64,
    acknowledged: u64,
}

/// What the puts noticed of one operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Impact {
    /// A failed put counts with the time until its error.
    pub(super) p99_ms: f64,
    pub(super) failed: u32,
    /// The duration of the operation.
    pub(super) seconds: f64,
}

impl Probe {
    /// Sends puts to all nodes in turn while `operation` runs. The operation returns when its work
    /// began, and earlier puts do not count.
    pub(super) async fn during(
        &mut self,
        cluster: &Cluster,
        operation: impl Future<Output = Result<Instant>>,
    ) -> Result<Impact> {
        let channels = cluster.connect_to_each().await?;
        let mut puts = JoinSet::new();
        let send = async {
            let mut ticks = interval(INTERVAL);
            for channel in channels.iter().cycle() {
                ticks.tick().await;
                self.sent += 1;
                puts.spawn_local(put(KvClient::new(channel.clone()), self.sent));
            }
        };
        let began = tokio::select! {
            began = operation => began?,
            () = send => unreachable!("a cluster has a node"),
        };
        let seconds = began.elapsed().as_secs_f64();
        let mut latencies_us = Vec::new();
        let mut failed = 0;
        for (sent, latency, is_acknowledged) in puts.join_all().await {
            self.acknowledged += u64::from(is_acknowledged);
            if sent + latency >= began {
                latencies_us.push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
                failed += u32::from(!is_acknowledged);
            }
        }
        ensure!(!latencies_us.is_empty(), "the operation was too short to measure; use more keys");
        latencies_us.sort_unstable();
        Ok(Impact { p99_ms: f64::from(percentile(&latencies_us, 99)) / 1000.0, failed, seconds })
    }

    /// Checks that every node has the acknowledged puts. A failed put may have taken effect.
    pub(super) async fn verify(&self, cluster: &Cluster) -> Result<()> {
        for channel in cluster.connect_to_each().await? {
            let found = count_keys(&channel, PREFIX).await?;
            let acknowledged = self.acknowledged;
            ensure!(
                (acknowledged..=self.sent).contains(&found),
                "{acknowledged} puts were acknowledged but {found} were found; results discarded"
            );
        }
        Ok(())
    }
}

/// Returns when the put was sent, how long it took, and whether it was acknowledged.
async fn put(
    mut stub: KvClient<tonic::transport::Channel>,
    number: u64,
) -> (Instant, Duration, bool) {
    let key = format!("{PREFIX}{number:010}").into();
    let value = vec![b'v'; VALUE_BYTES].into();
    let sent = Instant::now();
    let response =
        timeout(PUT_TIMEOUT, stub.put(PutRequest { key, value, ..PutRequest::default() }));
    let is_acknowledged = matches!(response.await, Ok(Ok(_)));
    (sent, sent.elapsed(), is_acknowledged)
}
