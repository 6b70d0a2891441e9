//! The long operations on a large store. Those that a probe measures return when they began.

use std::path::Path;
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb as pb;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::cluster::Cluster;
use crate::server::rates::VALUE_BYTES;

/// The prefix of the keys that fill the store.
pub(super) const PREFIX: &str = "registry/";

const WRITERS: usize = 16;
const PUTS_PER_TXN: usize = 100;
/// Maximum duration of an operation.
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn key(number: u64) -> Bytes {
    format!("{PREFIX}{number:010}").into()
}

pub(super) fn value() -> Bytes {
    Bytes::from_static(&[b'v'; VALUE_BYTES])
}

pub(super) async fn status(channel: &Channel) -> Result<pb::StatusResponse> {
    Ok(MaintenanceClient::new(channel.clone()).status(pb::StatusRequest {}).await?.into_inner())
}

/// Writes the first `count` keys.
pub(super) async fn write_keys(cluster: &Cluster, count: u64) -> Result<()> {
    let mut writers = JoinSet::new();
    for (writer, channel) in cluster.connect(WRITERS).await?.into_iter().enumerate() {
        let mut stub = KvClient::new(channel);
        writers.spawn_local(async move {
            for first in (0..count).step_by(PUTS_PER_TXN).skip(writer).step_by(WRITERS) {
                let success = (first..count).take(PUTS_PER_TXN).map(put_operation).collect();
                stub.txn(pb::TxnRequest { success, ..pb::TxnRequest::default() }).await?;
            }
            anyhow::Ok(())
        });
    }
    writers.join_all().await.into_iter().collect::<Result<()>>().context("cannot fill the store")
}

fn put_operation(number: u64) -> pb::RequestOp {
    let put = pb::PutRequest { key: key(number), value: value(), ..pb::PutRequest::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

/// Downloads a backup from the leader, and discards it.
pub(super) async fn back_up(cluster: &Cluster) -> Result<Instant> {
    let mut stub = MaintenanceClient::new(cluster.connect(1).await?.remove(0));
    let began = Instant::now();
    let mut chunks = stub.snapshot(pb::SnapshotRequest {}).await?.into_inner();
    while chunks.message().await?.is_some() {}
    Ok(began)
}

/// Compacts all history, and waits until no store shrinks any more.
pub(super) async fn compact(cluster: &Cluster) -> Result<Instant> {
    let channels = cluster.connect_to_each().await?;
    let revision = status(&channels[0]).await?.header.map_or(0, |header| header.revision);
    let began = Instant::now();
    let request = pb::CompactionRequest { revision, physical: true };
    timeout(TIMEOUT, KvClient::new(channels[0].clone()).compact(request)).await??;
    for channel in &channels {
        let mut before = i64::MAX;
        while let size = status(channel).await?.db_size
            && size < before
        {
            before = size;
            sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(began)
}

/// Deletes the first `count` keys with one request, and waits until every node has applied it.
pub(super) async fn delete(cluster: &Cluster, count: u64) -> Result<Instant> {
    let channels = cluster.connect_to_each().await?;
    let range_end = key(count);
    let key = key(0);
    let request =
        pb::DeleteRangeRequest { key: key.clone(), range_end: range_end.clone(), prev_kv: false };
    let began = Instant::now();
    // etcd answers with a timeout, and applies the delete anyway.
    let outcome =
        timeout(TIMEOUT, KvClient::new(channels[0].clone()).delete_range(request)).await?;
    let read = pb::RangeRequest { key, range_end, count_only: true, ..pb::RangeRequest::default() };
    for channel in channels {
        let mut stub = KvClient::new(channel);
        while !stub.range(read.clone()).await.is_ok_and(|it| it.get_ref().count == 0) {
            ensure!(began.elapsed() < TIMEOUT, "the keys were not deleted: {outcome:?}");
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(began)
}

/// Waits until every node has saved a snapshot. Sets `concurrent` to the maximum number of nodes
/// that were saving at the same time.
pub(super) async fn watch_snapshots(cluster: &Cluster, concurrent: &mut usize) -> Result<Instant> {
    let start = Instant::now();
    let mut unfinished: Vec<(&Path, bool)> = cluster.data_folders().map(|it| (it, false)).collect();
    let mut began = None;
    while !unfinished.is_empty() {
        ensure!(start.elapsed() < TIMEOUT, "a node saved no snapshot");
        let saving: Vec<&Path> = cluster.data_folders().filter(|it| is_saving(it)).collect();
        *concurrent = saving.len().max(*concurrent);
        began = began.or_else(|| (!saving.is_empty()).then(Instant::now));
        unfinished.retain_mut(|(folder, was_saving)| {
            !std::mem::replace(was_saving, saving.contains(folder)) || *was_saving
        });
        sleep(POLL_INTERVAL).await;
    }
    // The last node now compacts its log.
    sleep(Duration::from_millis(200)).await;
    began.context("a cluster has a node")
}

/// Waits until no node has been saving a snapshot for `time`.
pub(super) async fn wait_until_idle(cluster: &Cluster, time: Duration) -> Result<()> {
    let start = Instant::now();
    let mut busy_at = Instant::now();
    while busy_at.elapsed() < time {
        ensure!(start.elapsed() < TIMEOUT, "a snapshot does not end");
        if cluster.data_folders().any(is_saving) {
            busy_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the largest number of log entries that a node has after its newest snapshot.
pub(super) async fn entries_since_snapshot(cluster: &Cluster) -> Result<u64> {
    let index = |name: String| {
        u64::from_str_radix(name.strip_prefix("snapshot-")?.split('-').next()?, 16).ok()
    };
    let newest = |folder| file_names(folder).filter_map(index).max().unwrap_or(0);
    let oldest = cluster.data_folders().map(newest).min().unwrap_or(0);
    Ok(status(&cluster.connect(1).await?[0]).await?.raft_index - oldest)
}

fn is_saving(folder: &Path) -> bool {
    file_names(folder).any(|name| name.starts_with("partial-"))
}

fn file_names(folder: &Path) -> impl Iterator<Item = String> {
    let files = folder.join("member/althing").read_dir().into_iter().flatten().flatten();
    files.map(|file| file.file_name().to_string_lossy().into_owned())
}
