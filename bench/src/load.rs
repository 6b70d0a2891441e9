//! The closed-loop load generator: each client has one request in flight.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_etcd_api::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::cluster::{Cluster, Usage};
use crate::figures::Figures;
use crate::process::own_cpu_seconds;
use crate::unary::UnaryClient;

/// Maximum duration of a request. A slower one fails the run.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum duration of each read that verifies the acknowledged writes.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum total size of the values that are read back.
const SAMPLE_BYTES_MAX: usize = 32 << 20;

/// The request that each client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Writes a new key.
    Put,
    /// Like [`Self::Put`], through the generated stub on a channel of tonic.
    StockPut,
    /// Reads one key linearizably.
    Read,
}

impl Operation {
    const fn method(self) -> &'static str {
        match self {
            Self::Put | Self::StockPut => "/etcdserverpb.KV/Put",
            Self::Read => "/etcdserverpb.KV/Range",
        }
    }
}

/// Two connections to one node, of which the operation uses one.
type Stubs = (UnaryClient, KvClient<Channel>);

/// Parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    /// The prefix of all keys of this run. No other key may have it.
    pub(crate) prefix: String,
    pub(crate) operation: Operation,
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
    /// Number of acknowledged requests, including the warm-up.
    acknowledged: u64,
    /// Latency in microseconds of each request that began and ended in the measured phase.
    latencies_us: Vec<u32>,
}

/// Runs the load. Returns results only if [`verify_writes`] passes.
pub(crate) async fn run(cluster: &Cluster, load: &Load) -> Result<Figures> {
    let connections = load.connections.min(load.clients) as usize;
    let channel = cluster.connect(1).await?.remove(0);
    let stubs = cluster.connect_unary(connections, load.operation.method()).await?;
    let stock = cluster.connect(connections).await?.into_iter().map(KvClient::new);
    let stubs = Vec::from_iter(stubs.into_iter().zip(stock));
    if load.operation == Operation::Read {
        let key = load.prefix.clone().into();
        let value = load.value.clone();
        let put = PutRequest { key, value, ..PutRequest::default() };
        KvClient::new(channel.clone()).put(put).await.context("cannot write the key to read")?;
    }
    let phase = Rc::new(Cell::new(Phase::WarmUp));
    let mut clients = tokio::task::JoinSet::new();
    for number in 0..load.clients {
        let stub = stubs[number as usize % connections].clone();
        clients.spawn_local(run_client(stub, number, load.clone(), phase.clone()));
    }

    let mut stats = ClientStats::default();
    sleep_unless_failed(&mut clients, load.warm_up, &mut stats).await?;
    phase.set(Phase::Measured);
    let before = UsageSample::now(cluster)?;
    let start = Instant::now();
    sleep_unless_failed(&mut clients, load.measured, &mut stats).await?;
    phase.set(Phase::Over);
    let elapsed = start.elapsed();
    let after = UsageSample::now(cluster)?;
    while let Some(client) = clients.join_next().await {
        stats.add(client.context("a client panicked")??);
    }

    if load.operation != Operation::Read {
        verify_writes(&channel, &load.prefix, &load.value, stats.acknowledged).await?;
    }
    let requests = stats.latencies_us.len() as u64;
    ensure!(requests > 0, "no request completed in {elapsed:?}");
    let log_syncs = after.servers.log_syncs.zip(before.servers.log_syncs);
    Ok(Figures::new(
        requests,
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
    mut stub: Stubs,
    number: u32,
    load: Load,
    phase: Rc<Cell<Phase>>,
) -> Result<ClientStats> {
    let mut stats = ClientStats { acknowledged: 0, latencies_us: Vec::with_capacity(4096) };
    let mut began_in = phase.get();
    while began_in != Phase::Over {
        let start = Instant::now();
        let response = timeout(REQUEST_TIMEOUT, send(&mut stub, &load, number, stats.acknowledged));
        response
            .await
            .with_context(|| format!("a request timed out after {REQUEST_TIMEOUT:?}"))??;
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

async fn send((stub, stock): &mut Stubs, load: &Load, client: u32, number: u64) -> Result<()> {
    match load.operation {
        Operation::Put | Operation::StockPut => {
            let key = format!("{}{client:05}/{number:010}", load.prefix).into();
            let put = PutRequest { key, value: load.value.clone(), ..PutRequest::default() };
            match load.operation {
                Operation::StockPut => stock.put(put).await.context("a put failed")?.into_inner(),
                _ => stub.call::<PutResponse>(put).await.context("a put failed")?,
            };
        }
        Operation::Read => {
            let read = RangeRequest { key: load.prefix.clone().into(), ..RangeRequest::default() };
            let pairs = stub.call::<RangeResponse>(read).await.context("a read failed")?.kvs;
            ensure!(pairs.iter().map(|pair| &pair.value).eq([&load.value]), "a read is wrong");
        }
    }
    Ok(())
}

/// Returns a read of all keys with `prefix`, which ends with a slash.
pub(crate) fn prefix_range(prefix: &str) -> RangeRequest {
    // `0` is the byte after `/`.
    let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
    RangeRequest { key: prefix.to_owned().into(), range_end, ..RangeRequest::default() }
}

pub(crate) async fn count_keys(channel: &Channel, prefix: &str) -> Result<u64> {
    let request = RangeRequest { count_only: true, ..prefix_range(prefix) };
    let response = timeout(VERIFY_TIMEOUT, KvClient::new(channel.clone()).range(request)).await;
    Ok(response.context("timed out counting the written keys")??.into_inner().count.try_into()?)
}

/// Checks that the store has one key per acknowledged write, and compares a sample of the values.
pub(crate) async fn verify_writes(
    channel: &Channel,
    prefix: &str,
    value: &Bytes,
    acknowledged: u64,
) -> Result<()> {
    let found = count_keys(channel, prefix).await?;
    ensure!(
        found == acknowledged,
        "{acknowledged} writes were acknowledged but {found} were found; results discarded"
    );
    // The count does not cover the values, so check a sample of them.
    let limit = (SAMPLE_BYTES_MAX / value.len()).min(1000).try_into()?;
    let mut stub = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let response =
        timeout(VERIFY_TIMEOUT, stub.range(RangeRequest { limit, ..prefix_range(prefix) }));
    let pairs = response.await.context("timed out reading the written values")??.into_inner().kvs;
    ensure!(
        pairs.iter().all(|pair| pair.value == value && pair.version == 1) && !pairs.is_empty(),
        "a stored value differs from the written one; results discarded"
    );
    Ok(())
}
