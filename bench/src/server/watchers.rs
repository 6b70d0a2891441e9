//! Many watchers of one key: the delay and the cost of an event.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_etcd_api::etcdserverpb::watch_client::WatchClient;
use althing_etcd_api::etcdserverpb::watch_request::RequestUnion;
use althing_etcd_api::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use anyhow::{Context as _, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use tonic::Streaming;
use tonic::codegen::tokio_stream::{self, StreamExt as _};
use tonic::transport::Channel;

use super::Run;
use super::rates::{CONNECTIONS, VALUE_BYTES};
use crate::cluster::Cluster;
use crate::figures::percentile;

const KEY: &str = "watched";
const WATCHERS: usize = 1000;
const PUTS_PER_SECOND: u32 = 50;
/// Maximum time for a watch to start, and for the last events to arrive.
const TIMEOUT: Duration = Duration::from_secs(60);

/// When each put was sent, in the order of the key's versions.
type SendTimes = Rc<RefCell<Vec<Instant>>>;

pub(super) async fn measure(mut run: Run<'_>) -> Result<()> {
    let cluster = Cluster::start(run.system, 3, &run.setup.parent).await?;
    let channels = cluster.connect(CONNECTIONS as usize).await?;
    let puts = run.options.seconds as usize * PUTS_PER_SECOND as usize;
    let sent = SendTimes::default();
    let mut watchers = JoinSet::new();
    for channel in channels.iter().cycle().take(WATCHERS) {
        let stream =
            timeout(TIMEOUT, watch(channel.clone())).await.context("a watch is late")??;
        watchers.spawn_local(receive(stream, puts, Rc::clone(&sent)));
    }
    // The writer has a separate connection, so that its puts do not queue behind events.
    let mut writer = KvClient::new(cluster.connect(1).await?.remove(0));
    let before = cluster.usage()?.cpu_seconds;
    let mut ticks = interval(Duration::from_secs(1) / PUTS_PER_SECOND);
    for _ in 0..puts {
        ticks.tick().await;
        let key = KEY.into();
        let value = vec![b'v'; VALUE_BYTES].into();
        sent.borrow_mut().push(Instant::now());
        writer.put(PutRequest { key, value, ..PutRequest::default() }).await?;
    }
    let received = timeout(TIMEOUT, watchers.join_all()).await.context("events are missing")?;
    let cpu_seconds = cluster.usage()?.cpu_seconds - before;
    let received = received.into_iter().collect::<Result<Vec<_>>>()?;
    let mut delays_us: Vec<u32> = received.iter().flat_map(|(delays, _)| delays).copied().collect();
    delays_us.sort_unstable();
    let delay = |percent| f64::from(percentile(&delays_us, percent)) / 1000.0;
    let cpu = ("CPU µs/event", cpu_seconds * 1e6 / delays_us.len() as f64);
    run.recorder
        .record("one key", &[("p50 delay ms", delay(50)), ("p99 delay ms", delay(99)), cpu]);
    Ok(())
}

/// Opens a stream with one watch, and waits until the watch exists.
async fn watch(channel: Channel) -> Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest { key: KEY.into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut stream = WatchClient::new(channel).watch(requests).await?.into_inner();
    let response = stream.message().await?;
    ensure!(response.is_some_and(|it| it.created && !it.canceled), "a watch was not created");
    Ok(stream)
}

/// Returns the delay of each event in microseconds, and the stream, whose end would cost CPU time.
async fn receive(
    mut stream: Streaming<WatchResponse>,
    puts: usize,
    sent: SendTimes,
) -> Result<(Vec<u32>, Streaming<WatchResponse>)> {
    let mut delays_us = Vec::with_capacity(puts);
    while delays_us.len() < puts {
        for event in stream.message().await?.context("a watch ended")?.events {
            let version = event.kv.map_or(0, |pair| pair.version);
            ensure!(version == delays_us.len() as i64 + 1, "an event is missing or repeated");
            let delay = sent.borrow()[delays_us.len()].elapsed();
            delays_us.push(u32::try_from(delay.as_micros()).unwrap_or(u32::MAX));
        }
    }
    Ok((delays_us, stream))
}
