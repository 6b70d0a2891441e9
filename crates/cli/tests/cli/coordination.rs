//! Watches, leases and locks while nodes are killed, paused and partitioned.
//!
//! The invariants:
//! - Every watcher receives every event once and in order, across reconnects to other nodes.
//! - Every abandoned lease expires, and none expires early.
//! - No client gets the lock while another client's lease is still valid by that client's clock.
//! - Fencing tokens only grow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::mvccpb::event::EventType;
use althing_etcd_api::v3lockpb::lock_client::LockClient;
use althing_etcd_api::v3lockpb::{LockRequest, UnlockRequest};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use rustix::process::Signal;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use crate::support::{Cluster, Link, Server, eventually, isolate};

const ROUNDS: usize = 3;
const WATCHERS: usize = 3;
const WRITERS: usize = 2;
const LOCKERS: usize = 3;
/// The TTL of lock leases and abandoned leases.
const TTL: Duration = Duration::from_secs(3);
/// Longer than an election, so that a paused leader is replaced.
const PAUSE: Duration = Duration::from_millis(2500);

/// One gRPC channel per node.
#[derive(Clone)]
struct Channels(Vec<Channel>);

impl Channels {
    fn to(cluster: &Cluster) -> Self {
        Self(cluster.servers.iter().map(Server::channel).collect())
    }

    fn turn(&self, turn: usize) -> Channel {
        self.0[turn % self.0.len()].clone()
    }
}

/// Returns the response, or `None` on an error or timeout. A paused node may still execute the
/// request later, as if its response had been lost.
async fn in_time<T>(request: impl Future<Output = Result<T, Status>>) -> Option<T> {
    tokio::time::timeout(Duration::from_secs(1), request).await.ok()?.ok()
}

/// State shared by all client tasks.
#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    /// The last revision that was acknowledged to a writer.
    written: AtomicI64,
    /// The last known holder of the lock.
    holder: Mutex<Option<Holder>>,
    grants: AtomicUsize,
    /// The time at which each abandoned lease was requested, by key.
    left: Mutex<BTreeMap<String, Instant>>,
}

struct Holder {
    token: i64,
    /// The end of the lease by the holder's clock.
    until: Instant,
}

impl Shared {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Records an acquisition, and checks it against the previous holder.
    fn holds(&self, token: i64, until: Instant) {
        let mut holder = self.holder.lock().expect("no panic");
        if let Some(other) = &*holder {
            assert!(token > other.token, "token {token} was granted after {}", other.token);
            let now = Instant::now();
            assert!(
                now >= other.until,
                "{token} was granted {:?} before the lease of {} was over",
                other.until - now,
                other.token
            );
        }
        *holder = Some(Holder { token, until });
        self.grants.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a renewal, or a release if `until` is now.
    fn extends(&self, token: i64, until: Instant) {
        let mut holder = self.holder.lock().expect("no panic");
        if let Some(holder) = holder.as_mut().filter(|holder| holder.token == token) {
            holder.until = until;
        }
    }
}

async fn write(writer: usize, channels: Channels, shared: Arc<Shared>) {
    let mut number = 0_usize;
    while !shared.is_over() {
        number += 1;
        let request = pb::PutRequest {
            key: format!("w/{writer}").into(),
            value: number.to_string().into(),
            ..Default::default()
        };
        match in_time(KvClient::new(channels.turn(number)).put(request)).await {
            Some(response) => {
                let revision = response.into_inner().header.expect("a header").revision;
                shared.written.fetch_max(revision, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// The events that one watcher received: revision, key and value.
type Events = Vec<(i64, String, Option<String>)>;

/// Watches all keys from the first revision, rotating through the nodes, until it has received
/// revision `until`.
async fn watch(
    mut turn: usize,
    channels: Channels,
    until: impl Fn() -> Option<i64>,
    shared: Arc<Shared>,
) -> Events {
    let mut events: Events = Vec::new();
    let mut next: i64 = 2;
    while until().is_none_or(|until| next <= until) {
        turn += 1;
        let create = pb::WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: next,
            ..Default::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        // The stream stays open until the sender is dropped.
        let (requests, stream) = mpsc::channel(1);
        requests.send(pb::WatchRequest { request_union }).await.expect("the channel has capacity");
        let mut client = WatchClient::new(channels.turn(turn));
        let Some(responses) = in_time(client.watch(ReceiverStream::new(stream))).await else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let mut responses = responses.into_inner();
        // A paused node sends nothing, so switch to another node after a timeout.
        while let Ok(Ok(Some(response))) =
            tokio::time::timeout(Duration::from_secs(1), responses.message()).await
        {
            assert!(!response.canceled, "{response:?}");
            for event in response.events {
                let is_put = event.r#type() == EventType::Put;
                let kv = event.kv.expect("a key");
                assert!(
                    kv.mod_revision >= next,
                    "revision {} was delivered twice",
                    kv.mod_revision
                );
                let key = String::from_utf8(kv.key.to_vec()).expect("text");
                check_expiry(&shared, &key, is_put);
                let value = is_put.then(|| String::from_utf8(kv.value.to_vec()).expect("text"));
                events.push((kv.mod_revision, key, value));
            }
            if let Some((revision, ..)) = events.last() {
                next = next.max(revision + 1);
            }
            if until().is_some_and(|until| next > until) {
                break;
            }
        }
    }
    events
}

/// Asserts that the key of an abandoned lease was not deleted before its TTL.
fn check_expiry(shared: &Shared, key: &str, is_put: bool) {
    if is_put {
        return;
    }
    if let Some(asked) = shared.left.lock().expect("no panic").get(key) {
        let lived = asked.elapsed();
        assert!(lived >= TTL, "the lease of {key} expired after {lived:?}");
    }
}

async fn grant(channels: &Channels, turn: usize) -> Option<i64> {
    let request = pb::LeaseGrantRequest { ttl: TTL.as_secs() as i64, id: 0 };
    let mut client = LeaseClient::new(channels.turn(turn));
    Some(in_time(client.lease_grant(request)).await?.into_inner().id)
}

/// Grants leases and abandons them.
async fn abandon_leases(channels: Channels, shared: Arc<Shared>) {
    let mut number = 0_usize;
    while !shared.is_over() {
        number += 1;
        tokio::time::sleep(Duration::from_millis(200)).await;
        let asked = Instant::now();
        let Some(lease) = grant(&channels, number).await else { continue };
        let key = format!("left/{number}");
        shared.left.lock().expect("no panic").insert(key.clone(), asked);
        let request = pb::PutRequest { key: key.into(), lease, ..Default::default() };
        // If this fails, the key may be missing. The lease expires anyway.
        let _ = in_time(KvClient::new(channels.turn(number + 1)).put(request)).await;
    }
}

/// Renews a lease once. Returns its new expiry by the client's clock.
async fn keep_alive(channels: &Channels, turn: usize, lease: i64) -> Option<Instant> {
    let asked = Instant::now();
    let (requests, stream) = mpsc::channel(1);
    requests.send(pb::LeaseKeepAliveRequest { id: lease }).await.expect("the channel has capacity");
    drop(requests);
    let mut client = LeaseClient::new(channels.turn(turn));
    let responses = in_time(client.lease_keep_alive(ReceiverStream::new(stream))).await?;
    let response = in_time(responses.into_inner().message()).await??;
    (response.ttl > 0).then(|| asked + Duration::from_secs(response.ttl as u64))
}

/// Repeatedly acquires the lock, holds it briefly, and releases or abandons it.
async fn lock(locker: usize, channels: Channels, shared: Arc<Shared>) {
    let mut turn = locker;
    while !shared.is_over() {
        turn += 1;
        let asked = Instant::now();
        let Some(lease) = grant(&channels, turn).await else { continue };
        let until = Arc::new(Mutex::new(asked + TTL));
        let keeping = {
            let channels = channels.clone();
            let until = Arc::clone(&until);
            tokio::spawn(async move {
                for turn in turn..=usize::MAX {
                    if let Some(later) = keep_alive(&channels, turn, lease).await {
                        *until.lock().expect("no panic") = later;
                    }
                    tokio::time::sleep(TTL / 10).await;
                }
            })
        };
        hold(turn, &channels, &shared, lease, &until).await;
        keeping.abort();
        // Every third round abandons the lock, so its lease has to expire.
        if !turn.is_multiple_of(3) {
            let request = pb::LeaseRevokeRequest { id: lease };
            let _ = in_time(LeaseClient::new(channels.turn(turn + 1)).lease_revoke(request)).await;
        }
    }
}

async fn hold(
    turn: usize,
    channels: &Channels,
    shared: &Shared,
    lease: i64,
    until: &Mutex<Instant>,
) {
    let lease_end = || *until.lock().expect("no panic");
    let request = LockRequest { name: "lock".into(), lease };
    let mut client = LockClient::new(channels.turn(turn));
    let waited = tokio::time::timeout(TTL * 2, client.lock(request)).await;
    let Ok(Ok(response)) = waited else { return };
    let key = response.into_inner().key;
    let request = pb::RangeRequest { key: key.clone(), ..Default::default() };
    let Some(found) = in_time(KvClient::new(channels.turn(turn)).range(request)).await else {
        return;
    };
    let Some(kv) = found.into_inner().kvs.pop() else { return };
    let token = kv.create_revision;
    // Do not count as a holder if the lease may have expired while the token was read.
    if Instant::now() >= lease_end() {
        return;
    }
    shared.holds(token, lease_end());
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        shared.extends(token, lease_end());
    }
    if turn.is_multiple_of(3) {
        return;
    }
    if Instant::now() < lease_end() {
        shared.extends(token, Instant::now());
    }
    let _ = in_time(client.unlock(UnlockRequest { key })).await;
}

/// Waits for progress: keys are written, and the lock changes hands, also after it was abandoned.
async fn wait_for_progress(shared: &Shared) {
    let written = shared.written.load(Ordering::Relaxed);
    let grants = shared.grants.load(Ordering::Relaxed);
    let works = || {
        shared.written.load(Ordering::Relaxed) > written + 10
            && shared.grants.load(Ordering::Relaxed) >= grants + LOCKERS
    };
    eventually("writes or locks make no progress", async || works()).await;
}

/// Partitions the leader from its peers. It keeps serving clients until its own timer makes it step
/// down.
async fn cut_off(cluster: &Cluster, links: &[Link], shared: &Shared) {
    let leader = cluster.wait_for_leader().await;
    isolate(leader, links, tokio::time::sleep(PAUSE)).await;
    wait_for_progress(shared).await;
}

async fn disturb(cluster: &mut Cluster, links: &[Link], shared: &Shared) {
    for round in 0..ROUNDS {
        cut_off(cluster, links, shared).await;
        let leader = cluster.wait_for_leader().await;
        cluster.servers[leader].kill();
        wait_for_progress(shared).await;
        cluster.servers[leader].start();
        cluster.servers[leader].wait_until_ready();

        let leader = cluster.wait_for_leader().await;
        cluster.servers[leader].signal(Signal::STOP);
        tokio::time::sleep(PAUSE).await;
        cluster.servers[leader].signal(Signal::CONT);
        wait_for_progress(shared).await;

        let leader = cluster.wait_for_leader().await;
        let follower = (leader + 1 + round % 2) % cluster.servers.len();
        cluster.servers[follower].kill();
        wait_for_progress(shared).await;
        cluster.servers[follower].start();
        cluster.servers[follower].wait_until_ready();
    }
}

/// Waits until every abandoned lease has expired.
async fn wait_for_expiries(channels: &Channels) {
    let request = pb::RangeRequest {
        key: "left/".into(),
        range_end: "left0".into(),
        count_only: true,
        ..Default::default()
    };
    let count = async || KvClient::new(channels.turn(0)).range(request.clone()).await;
    let is_empty = async || count().await.expect("it is up").get_ref().count == 0;
    eventually("abandoned leases do not expire", is_empty).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs time"]
async fn watches_leases_and_locks_survive_kills_pauses_and_cuts() {
    let (mut cluster, links) = Cluster::start_linked(3, &[]).await;
    let channels = Channels::to(&cluster);
    let shared = Arc::new(Shared::default());
    let last = Arc::new(AtomicI64::new(i64::MAX));
    let until = |last: &Arc<AtomicI64>| {
        let last = Arc::clone(last);
        move || Some(last.load(Ordering::Relaxed))
    };
    let mut watchers = JoinSet::new();
    for turn in 0..WATCHERS {
        watchers.spawn(watch(turn, channels.clone(), until(&last), Arc::clone(&shared)));
    }
    let mut tasks = JoinSet::new();
    for writer in 0..WRITERS {
        tasks.spawn(write(writer, channels.clone(), Arc::clone(&shared)));
    }
    for locker in 0..LOCKERS {
        tasks.spawn(lock(locker, channels.clone(), Arc::clone(&shared)));
    }
    tasks.spawn(abandon_leases(channels.clone(), Arc::clone(&shared)));

    disturb(&mut cluster, &links, &shared).await;
    shared.is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.expect("no client task panicked");
    }
    wait_for_expiries(&channels).await;

    // A final write marks the end of the history.
    let request = pb::PutRequest { key: "the end".into(), ..Default::default() };
    let response =
        KvClient::new(channels.turn(0)).put(request).await.expect("all are up").into_inner();
    let end = response.header.expect("a header").revision;
    last.store(end, Ordering::Relaxed);
    // A request that timed out on its client may still be applied after the marker.
    let until_the_end = |events: Events| -> Events {
        events.into_iter().take_while(|(revision, ..)| *revision <= end).collect()
    };
    let events: Vec<Events> = watchers.join_all().await.into_iter().map(until_the_end).collect();
    let truth = until_the_end(watch(0, channels, move || Some(end), Arc::clone(&shared)).await);
    assert_eq!(
        truth.last().map(|(revision, key, _)| (*revision, key.as_str())),
        Some((end, "the end"))
    );
    for (watcher, events) in events.iter().enumerate() {
        let differs = events.iter().zip(&truth).find(|(events, truth)| events != truth);
        assert_eq!(differs, None, "watcher {watcher} received different events");
        assert_eq!(events.len(), truth.len(), "watcher {watcher} missed events");
    }
    let left = shared.left.lock().expect("no panic").len();
    let grants = shared.grants.load(Ordering::Relaxed);
    assert!(grants > ROUNDS && left > ROUNDS, "{grants} grants and {left} leases are too few");
    println!(
        "{ROUNDS} leaders partitioned, {ROUNDS} killed, {ROUNDS} paused, {ROUNDS} followers \
         killed: {} identical events for {WATCHERS} watchers, {grants} lock grants, {left} \
         abandoned leases",
        truth.len()
    );
}
