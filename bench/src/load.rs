//! The closed-loop load generator: each client has one put in flight.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_etcd_api::etcdserverpb::{PutRequest, RangeRequest};
use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::cluster::{Cluster, Usage};
use crate::figures::Figures;
use crate::process::own_cpu_seconds;

/// Maximum duration of a put. A slower put fails the run.
const PUT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum duration of each read that verifies the acknowledged writes.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);

/// Parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    /// The prefix of all keys of this run. No other key may have it.
    pub(crate) prefix: String,
    pub(crate) clients: u32,
    pub(crate) connections: u32,
    pub(crate) value: Bytes,
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    WarmUp,
    Measured,
    Over,
}

/// The counts and latencies recorded by one client.
#[derive(Debug, Default)]
struct ClientStats {
    /// Number of acknowledged puts, including the warm-up.
    acknowledged: u64,
    /// Latency in microseconds of each put that began and ended in the measured phase.
    latencies_us: Vec<u32>,
}

/// Runs the load. Returns results only if [`verify_writes`] passes.
pub(crate) async fn run(cluster: &Cluster, load: &Load) -> Result<Figures> {
    let connections = load.connections.min(load.clients) as usize;
    let channels = cluster.connect(connections).await?;
    let phase = Rc::new(Cell::new(Phase::WarmUp));
    let mut clients = tokio::task::JoinSet::new();
    for number in 0..load.clients {
        let stub = KvClient::new(channels[number as usize % connections].clone());
        clients.spawn_local(run_client(stub, number, load.clone(), phase.clone()));
    }

    let mut stats = ClientStats::default();
    sleep_unless_failed(&mut clients, load.warm_up, &mut stats).await?;
    phase.set(Phase::Measured);
    let (before, start) = (UsageSample::now(cluster)?, Instant::now());
    sleep_unless_failed(&mut clients, load.measured, &mut stats).await?;
    phase.set(Phase::Over);
    let (elapsed, after) = (start.elapsed(), UsageSample::now(cluster)?);
    while let Some(client) = clients.join_next().await {
        stats.add(client.context("a client panicked")??);
    }

    verify_writes(channels[0].clone(), load, stats.acknowledged).await?;
    let puts = stats.latencies_us.len() as u64;
    ensure!(puts > 0, "no put completed in {elapsed:?}");
    let log_syncs = after.servers.log_syncs.zip(before.servers.log_syncs);
    Ok(Figures::new(
        puts,
        elapsed,
        stats.latencies_us,
        after.servers.cpu_seconds - before.servers.cpu_seconds,
        log_syncs.map(|(after, before)| after - before),
        after.own_cpu_seconds - before.own_cpu_seconds,
    ))
}

/// Resource usage of the servers and the load generator at one moment.
struct UsageSample {
    servers: Usage,
    own_cpu_seconds: f64,
}

impl UsageSample {
    fn now(cluster: &Cluster) -> Result<Self> {
        Ok(Self { servers: cluster.usage()?, own_cpu_seconds: own_cpu_seconds()? })
    }
}

impl ClientStats {
    fn add(&mut self, other: Self) {
        self.acknowledged += other.acknowledged;
        self.latencies_us.extend(other.latencies_us);
    }
}

/// Sleeps for `time`, but fails immediately if a client exits.
async fn sleep_unless_failed(
    clients: &mut tokio::task::JoinSet<Result<ClientStats>>,
    time: Duration,
    stats: &mut ClientStats,
) -> Result<()> {
    tokio::select! {
        () = sleep(time) => Ok(()),
        Some(client) = clients.join_next() => {
            // A client exits before the last phase only on failure.
            stats.add(client.context("a client panicked")??);
            bail!("a client ended early")
        }
    }
}

async fn run_client(
    mut stub: KvClient<Channel>,
    number: u32,
    load: Load,
    phase: Rc<Cell<Phase>>,
) -> Result<ClientStats> {
    let mut stats = ClientStats { acknowledged: 0, latencies_us: Vec::with_capacity(4096) };
    let mut began_in = phase.get();
    while began_in != Phase::Over {
        let key = format!("{}{number:05}/{:010}", load.prefix, stats.acknowledged);
        let (key, value) = (key.into(), load.value.clone());
        let request = PutRequest { key, value, ..PutRequest::default() };
        let start = Instant::now();
        let response = timeout(PUT_TIMEOUT, stub.put(request)).await;
        let response =
            response.with_context(|| format!("a put timed out after {PUT_TIMEOUT:?}"))?;
        response.context("a put failed")?;
        let latency = start.elapsed();
        stats.acknowledged += 1;
        let ended_in = phase.get();
        if began_in == Phase::Measured && ended_in == Phase::Measured {
            stats.latencies_us.push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
        }
        began_in = ended_in;
    }
    Ok(stats)
}

/// Checks that the store has one key per acknowledged write, and compares a sample of the values.
async fn verify_writes(channel: Channel, load: &Load, acknowledged: u64) -> Result<()> {
    // `0` is the byte after `/`, which ends every prefix.
    let range_end = format!("{}0", load.prefix.trim_end_matches('/'));
    let request = RangeRequest {
        key: load.prefix.clone().into(),
        range_end: range_end.into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let response =
        timeout(VERIFY_TIMEOUT, KvClient::new(channel.clone()).range(request.clone())).await;
    let found = response.context("timed out counting the written keys")??.into_inner().count;
    ensure!(
        u64::try_from(found) == Ok(acknowledged),
        "{acknowledged} writes were acknowledged but {found} were found; results discarded"
    );
    // The count does not cover the values, so check a sample of them.
    let request = RangeRequest { count_only: false, limit: 1000, ..request };
    let response = timeout(VERIFY_TIMEOUT, KvClient::new(channel).range(request)).await;
    let pairs = response.context("timed out reading the written values")??.into_inner().kvs;
    let are_right = pairs.iter().all(|pair| pair.value == load.value && pair.version == 1);
    ensure!(
        are_right && !pairs.is_empty(),
        "a stored value differs from the written one; results discarded"
    );
    Ok(())
}
