//! Lease reads while leaders are partitioned and paused. No read may miss a write that was
//! acknowledged before it began.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::kv_client::KvClient;
use pb::request_op::Request;
use rustix::process::Signal;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::support::{Cluster, Link, Server, TEST_TIMEOUT, eventually, isolate};

const KEY: &str = "number";
/// Minimum number of rounds. Each partitions a leader and pauses a leader.
const ROUNDS: usize = 3;
/// Longer than an election, so that another node becomes leader.
const PAUSE: Duration = Duration::from_millis(2500);
/// Time after a cut until data in flight has arrived or is lost.
const SETTLED: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    /// The greatest number that a client tried to write.
    tried: AtomicU64,
    /// The greatest number whose write was acknowledged.
    written: AtomicU64,
    reads: AtomicU64,
}

/// Returns the response, or `None` on an error or timeout. A paused or partitioned node may still
/// execute the request later.
async fn in_time<T>(request: impl Future<Output = Result<T, tonic::Status>>) -> Option<T> {
    tokio::time::timeout(Duration::from_secs(1), request).await.ok()?.ok()
}

/// Writes increasing numbers through one node. A late write never replaces a greater number.
async fn write(mut client: KvClient<Channel>, shared: Arc<Shared>) {
    while !shared.is_over.load(Ordering::Relaxed) {
        let number = shared.tried.fetch_add(1, Ordering::SeqCst) + 1;
        let value = format!("{number:020}");
        let is_less = pb::Compare {
            result: CompareResult::Less.into(),
            target: CompareTarget::Value.into(),
            key: KEY.into(),
            target_union: Some(TargetUnion::Value(value.clone().into())),
            ..pb::Compare::default()
        };
        let put = pb::PutRequest { key: KEY.into(), value: value.into(), ..Default::default() };
        let put = pb::RequestOp { request: Some(Request::RequestPut(put)) };
        let change = pb::TxnRequest { compare: vec![is_less], success: vec![put], failure: vec![] };
        match in_time(client.txn(change)).await {
            Some(response) if response.get_ref().succeeded => {
                shared.written.fetch_max(number, Ordering::SeqCst);
            }
            _ => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    }
}

/// Reads through one node and asserts that the value is not stale. Returns `None` without a
/// response.
async fn read(client: &mut KvClient<Channel>, shared: &Shared) -> Option<()> {
    let written = shared.written.load(Ordering::SeqCst);
    let request = pb::RangeRequest { key: KEY.into(), ..Default::default() };
    let response = in_time(client.range(request)).await?.into_inner();
    let value = String::from_utf8(response.kvs[0].value.to_vec()).expect("text");
    let found: u64 = value.parse().expect("a number");
    assert!(found >= written, "a stale read: {found}, and {written} was acknowledged before");
    shared.reads.fetch_add(1, Ordering::Relaxed);
    Some(())
}

async fn read_on(mut client: KvClient<Channel>, shared: Arc<Shared>) {
    while !shared.is_over.load(Ordering::Relaxed) {
        if read(&mut client, &shared).await.is_none() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

async fn wait_for_writes(shared: &Shared) {
    let before = shared.written.load(Ordering::SeqCst);
    eventually("writes make no progress", async || {
        shared.written.load(Ordering::SeqCst) > before + 10
    })
    .await;
}

/// Partitions the leader until another node leads. Returns whether it served a read while
/// partitioned, which only a lease allows.
async fn cut_off(cluster: &Cluster, links: &[Link], shared: &Shared) -> bool {
    let leader = cluster.wait_for_leader().await;
    let read_alone = isolate(leader, links, async {
        tokio::time::sleep(SETTLED).await;
        let value = read(&mut cluster.servers[leader].kv(), shared).await;
        tokio::time::sleep(PAUSE).await;
        value.is_some()
    });
    let read_alone = read_alone.await;
    wait_for_writes(shared).await;
    read_alone
}

async fn pause(cluster: &Cluster, shared: &Shared) {
    let leader = cluster.wait_for_leader().await;
    cluster.servers[leader].signal(Signal::STOP);
    tokio::time::sleep(PAUSE).await;
    cluster.servers[leader].signal(Signal::CONT);
    wait_for_writes(shared).await;
}

async fn survive(consensus: &str) {
    let arguments = ["--consensus", consensus, "--read-lease", "on"];
    let (cluster, links) = Cluster::start_linked(3, &arguments).await;
    let shared = Arc::new(Shared::default());
    let clients: Vec<_> = cluster.servers.iter().map(Server::kv).collect();
    let first = pb::PutRequest { key: KEY.into(), value: "0".into(), ..Default::default() };
    clients[0].clone().put(first).await.expect("all are up");
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(write(client.clone(), Arc::clone(&shared)));
        tasks.spawn(read_on(client, Arc::clone(&shared)));
    }

    let start = Instant::now();
    let mut rounds = 0;
    let mut read_alone = 0;
    while rounds < ROUNDS || read_alone == 0 {
        assert!(start.elapsed() < TEST_TIMEOUT, "no partitioned leader served a lease read");
        read_alone += usize::from(cut_off(&cluster, &links, &shared).await);
        pause(&cluster, &shared).await;
        rounds += 1;
    }
    shared.is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.expect("no read was stale");
    }
    let reads = shared.reads.load(Ordering::Relaxed);
    let written = shared.written.load(Ordering::Relaxed);
    println!(
        "{consensus}: {rounds} leaders partitioned and {rounds} paused, {written} writes, \
         {reads} linearizable reads; {read_alone} leaders served a read while partitioned"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_by_lease_are_never_stale_under_raft() {
    survive("raft").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
async fn reads_by_lease_are_never_stale_under_paxos() {
    survive("paxos").await;
}
