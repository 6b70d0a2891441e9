//! Membership changes and leadership transfers while clients write, watch and renew a lease. No
//! acknowledged write may be lost, each event arrives exactly once, and each change is atomic.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb as pb;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use rustix::process::Signal;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::support::{
    self, Cluster, Link, Server, TEST_TIMEOUT, althing, eventually, http, isolate, retry,
};

const WRITERS: usize = 3;
/// Number of writes before the first join. The new node must receive them all.
const HISTORY: usize = 500;
/// Longer than an election.
const PAUSE: Duration = Duration::from_millis(2500);
/// TTL in seconds of the lease that is renewed throughout. No change takes this long.
const TTL: i64 = 20;
/// Maximum wait for a response before a client tries another node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

async fn in_time<T>(request: impl Future<Output = Result<T, Status>>) -> Option<T> {
    tokio::time::timeout(RESPONSE_TIMEOUT, request).await.ok()?.ok()
}

/// Shared state of the clients of a cluster whose members change.
#[derive(Default)]
struct Clients {
    channels: Mutex<Vec<Channel>>,
    acknowledged: Mutex<BTreeMap<String, i64>>,
    is_over: AtomicBool,
}

impl Clients {
    /// Directs the clients to these servers, round-robin.
    fn use_servers<'a>(&self, servers: impl IntoIterator<Item = &'a Server>) {
        *self.channels.lock().expect("no panic") =
            servers.into_iter().map(Server::channel).collect();
    }

    fn channel(&self, turn: usize) -> Channel {
        let channels = self.channels.lock().expect("no panic");
        channels[turn % channels.len()].clone()
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    fn written(&self) -> usize {
        self.acknowledged.lock().expect("no panic").len()
    }

    /// Waits for 20 more acknowledged writes, which is several per endpoint.
    async fn wait_for_progress(&self) {
        let written = self.written();
        let start = Instant::now();
        while self.written() < written + 20 {
            assert!(start.elapsed() < TEST_TIMEOUT, "writes make no progress");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn write(self: Arc<Self>, writer: usize) {
        let mut number = 0_usize;
        while !self.is_over() {
            number += 1;
            let key = format!("w/{writer}/{number}");
            let request = pb::PutRequest { key: key.clone().into(), ..Default::default() };
            match in_time(KvClient::new(self.channel(number)).put(request)).await {
                Some(response) => {
                    let revision = response.into_inner().header.expect("a header").revision;
                    self.acknowledged.lock().expect("no panic").insert(key, revision);
                }
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Watches all writes from the first revision to the end marker. Returns each key's revision.
    async fn watch(self: Arc<Self>) -> BTreeMap<String, i64> {
        let mut events = BTreeMap::new();
        let mut next = 1_i64;
        let mut turn = 0_usize;
        loop {
            turn += 1;
            let create = pb::WatchCreateRequest {
                key: "w/".into(),
                range_end: "w0".into(),
                start_revision: next,
                ..Default::default()
            };
            let request_union = Some(RequestUnion::CreateRequest(create));
            let (requests, stream) = mpsc::channel(1);
            requests
                .send(pb::WatchRequest { request_union })
                .await
                .expect("the channel has capacity");
            let mut client = WatchClient::new(self.channel(turn));
            let Some(responses) = in_time(client.watch(ReceiverStream::new(stream))).await else {
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            };
            let mut responses = responses.into_inner();
            while let Ok(Ok(Some(response))) =
                tokio::time::timeout(RESPONSE_TIMEOUT, responses.message()).await
            {
                assert!(!response.canceled, "{response:?}");
                for kv in response.events.into_iter().filter_map(|event| event.kv) {
                    assert!(
                        kv.mod_revision >= next,
                        "revision {} was delivered twice",
                        kv.mod_revision
                    );
                    next = kv.mod_revision + 1;
                    let key = String::from_utf8(kv.key.to_vec()).expect("text");
                    events.insert(key, kv.mod_revision);
                }
                if events.contains_key("w/end") {
                    return events;
                }
            }
        }
    }

    /// Renews a lease in a loop. Its key must never be deleted.
    async fn keep_alive(self: Arc<Self>, lease: i64) {
        let mut turn = 0;
        while !self.is_over() {
            turn += 1;
            let (requests, stream) = mpsc::channel(1);
            requests
                .send(pb::LeaseKeepAliveRequest { id: lease })
                .await
                .expect("the channel has capacity");
            drop(requests);
            let mut client = LeaseClient::new(self.channel(turn));
            if let Some(responses) =
                in_time(client.lease_keep_alive(ReceiverStream::new(stream))).await
                && let Some(Some(response)) = in_time(responses.into_inner().message()).await
            {
                assert!(response.ttl > 0, "the lease expired although it was renewed");
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Starts the writers, the watcher and the lease renewal. [`Load::end`] checks the results.
    async fn start(self: &Arc<Self>) -> Load {
        let request = pb::LeaseGrantRequest { ttl: TTL, id: 0 };
        let granted =
            LeaseClient::new(self.channel(0)).lease_grant(request).await.expect("it leads");
        let lease = granted.into_inner().id;
        let request = pb::PutRequest { key: "kept".into(), lease, ..Default::default() };
        KvClient::new(self.channel(0)).put(request).await.expect("it leads");
        let mut tasks = JoinSet::new();
        for writer in 0..WRITERS {
            tasks.spawn(Arc::clone(self).write(writer));
        }
        tasks.spawn(Arc::clone(self).keep_alive(lease));
        let watcher = tokio::spawn(Arc::clone(self).watch());
        Load { clients: Arc::clone(self), tasks, watcher }
    }
}

/// The running client tasks.
struct Load {
    clients: Arc<Clients>,
    tasks: JoinSet<()>,
    watcher: tokio::task::JoinHandle<BTreeMap<String, i64>>,
}

impl Load {
    /// Stops the clients. Checks that every acknowledged write is stored and was watched, and that
    /// the lease is live.
    async fn end(mut self) {
        self.clients.is_over.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("no client task panicked");
        }
        let mut kv = KvClient::new(self.clients.channel(0)).max_decoding_message_size(64 << 20);
        let request = pb::PutRequest { key: "w/end".into(), ..Default::default() };
        let end = kv.put(request).await.expect("the cluster is healthy").into_inner();
        let all = |key: &str, range_end: &str| pb::RangeRequest {
            // Read at the marker's revision, because a timed-out write may still be applied later.
            revision: end.header.map_or(0, |header| header.revision),
            key: key.to_owned().into(),
            range_end: range_end.to_owned().into(),
            ..Default::default()
        };
        let found = kv.range(all("w/", "w0")).await.expect("the cluster is healthy").into_inner();
        let found: BTreeMap<String, i64> = found
            .kvs
            .into_iter()
            .map(|kv| (String::from_utf8(kv.key.to_vec()).expect("text"), kv.mod_revision))
            .collect();
        let acknowledged = self.clients.acknowledged.lock().expect("no panic").clone();
        for (key, revision) in &acknowledged {
            assert_eq!(found.get(key), Some(revision), "{key} was acknowledged and is lost");
        }
        let events = self.watcher.await.expect("the watcher did not panic");
        assert_eq!(events, found, "the watched events differ from the stored keys");
        let kept = kv.range(all("kept", "")).await.expect("the cluster is healthy").into_inner();
        assert_eq!(kept.kvs.len(), 1, "the lease expired although it was renewed");
        println!("{} acknowledged writes, all stored and watched once", acknowledged.len());
    }
}

fn cluster_of(server: &Server) -> ClusterClient<Channel> {
    ClusterClient::new(server.channel())
}

async fn list(server: &Server) -> Vec<pb::Member> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = async || in_time(cluster_of(server).member_list(request)).await;
    let failure = format!("{} does not list the members", server.name);
    retry(async || list().await.ok_or(&failure)).await.into_inner().members
}

fn peer_url(server: &Server) -> String {
    format!("http://127.0.0.1:{}", server.peer)
}

/// Adds a member through `via`, and retries if the response is lost. Returns its ID.
async fn add(via: &Server, newcomer: &Server, is_learner: bool) -> u64 {
    let url = peer_url(newcomer);
    let start = Instant::now();
    loop {
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![url.clone()],
            is_learner,
            ..Default::default()
        };
        let response = in_time(cluster_of(via).member_add(request)).await;
        if let Some(member) = response.and_then(|response| response.into_inner().member) {
            return member.id;
        }
        // A request that timed out may have succeeded.
        let members = list(via).await;
        if let Some(member) = members.iter().find(|member| member.peer_ur_ls.contains(&url)) {
            return member.id;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "{} is not added", newcomer.name);
    }
}

/// Removes a member through `via`, and retries if the response is lost.
async fn remove(via: &Server, id: u64) {
    let start = Instant::now();
    while list(via).await.iter().any(|member| member.id == id) {
        // The loop condition checks the result.
        let _ = in_time(cluster_of(via).member_remove(pb::MemberRemoveRequest { id })).await;
        assert!(start.elapsed() < TEST_TIMEOUT, "the member is not removed");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn id_of(via: &Server, name: &str) -> u64 {
    // A new member publishes its name after it has caught up, possibly after its promotion.
    let find = async || list(via).await.into_iter().find(|member| member.name == name);
    retry(async || find().await.ok_or_else(|| format!("{name} did not publish its name"))).await.id
}

async fn wait_for_promotion(via: &Server, id: u64) {
    let is_voter = |member: &pb::Member| member.id == id && !member.is_learner;
    eventually("the member is not promoted", async || list(via).await.iter().any(is_voter)).await;
}

/// Adds a member through `via`, starts it and waits for its promotion. Returns its index.
async fn grow(cluster: &mut Cluster, via: usize, name: &str) -> usize {
    let newcomer = cluster.plan_joining_node(name, &[]);
    let id = add(&cluster.servers[via], &cluster.servers[newcomer], false).await;
    cluster.servers[newcomer].start();
    wait_for_promotion(&cluster.servers[via], id).await;
    newcomer
}

/// Waits until a removed node exits, and checks its exit code and log.
async fn wait_for_removal_exit(server: &mut Server) {
    let start = Instant::now();
    let status = loop {
        if let Some(status) = server.process().try_wait().expect("the child's status") {
            break status;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "{} still runs after its removal", server.name);
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(status.code(), Some(11), "{}", server.log());
    let log = server.log();
    assert!(log.contains("this node was removed from the cluster"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_to_five_and_every_member_is_replaced_while_clients_work() {
    let mut cluster = Cluster::start(1, &[]);
    let clients = Arc::new(Clients::default());
    clients.use_servers(&cluster.servers);
    let load = clients.start().await;
    while clients.written() < HISTORY {
        clients.wait_for_progress().await;
    }
    for (via, name) in ["n2", "n3", "n4", "n5"].into_iter().enumerate() {
        grow(&mut cluster, via, name).await;
        clients.use_servers(&cluster.servers);
        clients.wait_for_progress().await;
    }
    let voters = list(&cluster.servers[4]).await;
    assert!(voters.iter().all(|member| !member.is_learner) && voters.len() == 5, "{voters:?}");

    // Replace a dead machine with a new one of the same name. Look up its ID first: a member that
    // dies before publishing its name is listed only by ID.
    let dead = id_of(&cluster.servers[2], "n2").await;
    cluster.servers[1].kill();
    clients.use_servers(cluster.servers.iter().filter(|server| server.is_running()));
    remove(&cluster.servers[2], dead).await;
    grow(&mut cluster, 3, "n2").await;
    let replacement = id_of(&cluster.servers[3], "n2").await;
    assert_ne!(replacement, dead, "a replacement must not inherit the old member's ID and votes");
    clients.use_servers(cluster.servers.iter().filter(|server| server.is_running()));
    clients.wait_for_progress().await;

    // Remove the initial member, and then the current leader, until two members are left.
    let initial_member = id_of(&cluster.servers[4], "n1").await;
    let mut leaver = (0, initial_member);
    for _ in 0..3 {
        let (position, id) = leaver;
        let stays = |(other, server): &(usize, &Server)| *other != position && server.is_running();
        let others: Vec<usize> =
            cluster.servers.iter().enumerate().filter(stays).map(|(other, _)| other).collect();
        clients.use_servers(others.iter().map(|other| &cluster.servers[*other]));
        remove(&cluster.servers[others[0]], id).await;
        wait_for_removal_exit(&mut cluster.servers[position]).await;
        cluster.servers[position].kill();
        clients.wait_for_progress().await;
        let next = cluster.wait_for_leader().await;
        let name = cluster.servers[next].name.clone();
        leaver = (next, id_of(&cluster.servers[next], &name).await);
    }
    let left = list(&cluster.servers[leaver.0]).await;
    assert_eq!(left.len(), 2, "{left:?}");
    load.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
async fn a_membership_change_is_atomic_if_the_leader_is_killed_or_paused() {
    let mut cluster = Cluster::start(3, &[]);
    let clients = Arc::new(Clients::default());
    clients.use_servers(&cluster.servers);
    let load = clients.start().await;
    for round in 0..4 {
        let leader = cluster.wait_for_leader().await;
        let via = (leader + 1) % 3;
        let name = format!("m{round}");
        let newcomer = cluster.plan_joining_node(&name, &[]);
        cluster.servers[newcomer].start();
        // Kill or pause the leader while the change is in progress.
        let id = {
            let one = &cluster.servers[via];
            let other = &cluster.servers[newcomer];
            let leader = &cluster.servers[leader];
            let fault = async {
                tokio::time::sleep(Duration::from_millis(round * 3)).await;
                let how = if round % 2 == 0 { Signal::KILL } else { Signal::STOP };
                leader.signal(how);
                tokio::time::sleep(PAUSE).await;
            };
            tokio::join!(add(one, other, false), fault).0
        };
        revive(&mut cluster.servers[leader], round % 2 == 0);
        wait_for_promotion(&cluster.servers[via], id).await;
        clients.wait_for_progress().await;

        let leader = cluster.wait_for_leader().await;
        let via = (0..3).find(|position| *position != leader).expect("a follower");
        let fault = async {
            tokio::time::sleep(Duration::from_millis(round * 3)).await;
            let leader = &cluster.servers[leader];
            leader.signal(Signal::STOP);
            tokio::time::sleep(PAUSE).await;
            leader.signal(Signal::CONT);
        };
        tokio::join!(remove(&cluster.servers[via], id), fault);
        wait_for_removal_exit(&mut cluster.servers[newcomer]).await;
        cluster.servers[newcomer].kill();
        clients.wait_for_progress().await;
    }
    let members = list(&cluster.servers[0]).await;
    assert_eq!(members.len(), 3, "{members:?}");
    load.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
async fn a_membership_change_is_atomic_if_the_leader_is_partitioned() {
    let (mut cluster, links) = Cluster::start_linked(3, &[]).await;
    let clients = Arc::new(Clients::default());
    clients.use_servers(&cluster.servers);
    let load = clients.start().await;
    for round in 0..2 {
        let leader = cluster.wait_for_leader().await;
        let newcomer = cluster.plan_joining_node(&format!("m{round}"), &[]);
        cluster.servers[newcomer].start();
        let via = &cluster.servers[(leader + 1) % 3];
        let (id, ()) = tokio::join!(
            add(via, &cluster.servers[newcomer], false),
            cut_off(leader, &links, round * 3)
        );
        wait_for_promotion(via, id).await;
        clients.wait_for_progress().await;

        let leader = cluster.wait_for_leader().await;
        // The new member may be the leader, and its connections do not use the links.
        let target = if leader == newcomer { 0 } else { leader };
        let via = &cluster.servers[(target + 1) % 3];
        tokio::join!(remove(via, id), cut_off(target, &links, round * 3));
        wait_for_removal_exit(&mut cluster.servers[newcomer]).await;
        cluster.servers[newcomer].kill();
        clients.wait_for_progress().await;
    }
    let members = list(&cluster.servers[0]).await;
    assert_eq!(members.len(), 3, "{members:?}");
    load.end().await;
}

/// Waits `milliseconds`, then partitions an initial member from the others for a while.
async fn cut_off(node: usize, links: &[Link], milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
    isolate(node, links, tokio::time::sleep(PAUSE)).await;
}

/// Restarts a killed node or resumes a paused one.
fn revive(server: &mut Server, was_killed: bool) {
    if was_killed {
        server.kill();
        server.start();
    } else {
        server.signal(Signal::CONT);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unstarted_or_partitioned_new_member_does_not_block_writes() {
    let mut cluster = Cluster::start(1, &[]);
    let clients = Arc::new(Clients::default());
    clients.use_servers(&cluster.servers);
    let load = clients.start().await;
    let newcomer = cluster.plan_joining_node("n2", &[]);
    // Route the initial member's connection to the new node through a link that can be cut.
    let target = format!("127.0.0.1:{}", cluster.servers[newcomer].peer);
    let link = Link::open(0, 1, target).await;
    let id = {
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![format!("http://{}", link.address)],
            ..Default::default()
        };
        let response = cluster_of(&cluster.servers[0]).member_add(request).await;
        response
            .expect("a single voter commits alone")
            .into_inner()
            .member
            .expect("it was added")
            .id
    };
    clients.wait_for_progress().await;
    let promotion = pb::MemberPromoteRequest { id };
    let refused = cluster_of(&cluster.servers[0]).member_promote(promotion).await;
    let refused = refused.expect_err("it never started");
    assert!(refused.message().contains("in sync with leader"), "{refused:?}");

    link.cut();
    cluster.servers[newcomer].add_arguments(&["--advertise-peer", &link.address.to_string()]);
    cluster.servers[newcomer].start();
    clients.wait_for_progress().await;
    tokio::time::sleep(PAUSE).await;
    assert!(list(&cluster.servers[0]).await.iter().any(|member| member.is_learner));
    link.heal();
    wait_for_promotion(&cluster.servers[0], id).await;
    clients.wait_for_progress().await;

    // With two voters, both are needed for a quorum.
    cluster.servers[newcomer].kill();
    let initial_member = id_of(&cluster.servers[newcomer - 1], "n1");
    let lost = tokio::time::timeout(Duration::from_millis(500), initial_member).await;
    assert!(lost.is_err(), "one of two voters is not a quorum");
    cluster.servers[newcomer].start();
    clients.wait_for_progress().await;
    remove(&cluster.servers[0], id).await;
    wait_for_removal_exit(&mut cluster.servers[newcomer]).await;
    load.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_or_one_without_its_data_cannot_rejoin() {
    let mut cluster = Cluster::start(1, &[]);
    let newcomer = grow(&mut cluster, 0, "n2").await;
    let id = id_of(&cluster.servers[0], "n2").await;
    cluster.servers[newcomer].wait_until_started().await;

    // Remove the node's data folder. The cluster knows that the member has started before.
    cluster.servers[newcomer].kill();
    let data = cluster.servers[newcomer].data.clone();
    let aside = data.with_extension("aside");
    std::fs::rename(&data, &aside).expect("the folder is renamed");
    cluster.servers[newcomer].start();
    let start = Instant::now();
    // One of two voters has no quorum, so the join request finds no leader.
    while !cluster.servers[newcomer].log().contains("has no leader") {
        assert!(start.elapsed() < TEST_TIMEOUT, "{}", cluster.servers[newcomer].log());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.servers[newcomer].kill();
    std::fs::remove_dir_all(&data).expect("it was made again");
    std::fs::rename(&aside, &data).expect("the folder is renamed");
    cluster.servers[newcomer].start();
    let third = grow(&mut cluster, 0, "n3").await;
    cluster.servers[newcomer].kill();
    std::fs::rename(&data, &aside).expect("the folder is renamed");
    let pretender = cluster.servers[newcomer].run_until_exit();
    let stderr = String::from_utf8_lossy(&pretender.stderr).into_owned();
    assert_eq!(pretender.status.code(), Some(11), "{stderr}");
    assert!(
        stderr.contains("has started before, and its data is not in this data folder"),
        "{stderr}"
    );

    std::fs::remove_dir_all(&data).expect("it was made again");
    std::fs::rename(&aside, &data).expect("the folder is renamed");
    remove(&cluster.servers[third], id).await;
    let back = cluster.servers[newcomer].run_until_exit();
    let stderr = String::from_utf8_lossy(&back.stderr).into_owned();
    assert_eq!(back.status.code(), Some(11), "{stderr}");
    assert!(stderr.contains("this node was removed from the cluster"), "{stderr}");
    assert!(stderr.contains("an empty --data"), "{stderr}");
}

/// After the restart, neither node knows a commit index, and one does not know that the other is a
/// member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_and_one_that_missed_its_addition_form_a_quorum() {
    let mut cluster = Cluster::start(3, &[]);
    let second = id_of(&cluster.servers[0], "n2").await;
    cluster.servers[2].kill();
    let newcomer = grow(&mut cluster, 0, "n4").await;
    remove(&cluster.servers[0], second).await;
    wait_for_removal_exit(&mut cluster.servers[1]).await;
    cluster.servers[0].kill();
    cluster.servers[newcomer].kill();

    cluster.servers[2].start();
    cluster.servers[newcomer].start();
    let request = pb::PutRequest { key: "a".into(), ..Default::default() };
    let start = Instant::now();
    while in_time(cluster.servers[newcomer].kv().put(request.clone())).await.is_none() {
        let logs = [2, newcomer].map(|node| cluster.servers[node].log());
        assert!(start.elapsed() < TEST_TIMEOUT, "{}", logs.join("\n---\n"));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_that_adds_a_member_prints_the_one_that_starts_it() {
    let mut cluster = Cluster::start(1, &[]);
    let run = |arguments: &[&str]| {
        let endpoints = format!("127.0.0.1:{}", cluster.servers[0].client);
        let output = althing()
            .args(["--endpoints", &endpoints])
            .args(arguments)
            .output()
            .expect("the binary starts");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.code().expect("an exit code"), text, stderr)
    };
    let peer = support::free_port();
    let client = support::free_port();
    let peer = format!("127.0.0.1:{peer}");
    let at = format!("127.0.0.1:{client}");
    let add = [
        "server",
        "member",
        "add",
        "n2",
        "--peer",
        &peer,
        "--client",
        &at,
        "--learner",
        "-o",
        "json",
    ];
    let (code, text, stderr) = run(&add);
    assert_eq!(code, 0, "{stderr}");
    let added: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(added["member"]["role"], "learner");
    let words: Vec<String> = added["command"]
        .as_array()
        .expect("words")
        .iter()
        .map(|word| word.as_str().expect("text").to_owned())
        .collect();
    assert_eq!(words[0], "althing");
    let (code, text, _) = run(&["server", "status", "-o", "raw"]);
    assert!(code == 0 && text.contains("not started"), "{text}");

    let data = tempfile::tempdir().expect("a temporary folder");
    let _server = support::Process::spawn(
        althing().args(&words[1..]).current_dir(data.path()).stderr(std::process::Stdio::null()),
    );
    let start = Instant::now();
    let (code, text, stderr) = loop {
        let promoted = run(&["server", "member", "promote", "n2", "-o", "json"]);
        if promoted.0 == 0 || start.elapsed() > TEST_TIMEOUT {
            break promoted;
        }
        assert!([1, 3].contains(&promoted.0), "{promoted:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(code, 0, "{stderr}");
    let members: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(members["members"][1]["role"], "voter", "{members}");
    let (code, _, stderr) = run(&["server", "member", "promote", "n2"]);
    assert!(code == 1 && stderr.contains("is already a voter"), "{stderr}");
    let (code, _, stderr) = run(&["server", "member", "move-leader", "n2"]);
    assert_eq!(code, 0, "{stderr}");
    let (code, _, stderr) = run(&["server", "member", "add", "n3", "--peer", &peer]);
    assert!(code == 1 && stderr.contains("another member has this address"), "{stderr}");
    let (code, _, stderr) = run(&["server", "member", "remove", "n9"]);
    assert!(code == 3 && stderr.contains("althing server member list"), "{stderr}");
    let (code, text, stderr) = run(&["server", "member", "remove", "n2"]);
    assert!(code == 0 && text.lines().count() == 1, "{text}{stderr}");
    cluster.servers[0].kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_errors_match_etcd() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.wait_for_leader().await;
    let follower = (leader + 1) % 3;
    let port = cluster.servers[follower].client;
    let post = |path: &str, body: &str| http(port, "POST", path, body).expect("it exists");
    let (status, body) = post("/v3/cluster/member/remove", r#"{"ID":"404"}"#);
    assert!(status == 404 && body.contains("etcdserver: member not found"), "{status} {body}");
    let (status, body) = post("/v3/cluster/member/add", r#"{"peerURLs":["nowhere"]}"#);
    assert!(status == 400 && body.contains("given member URLs are invalid"), "{status} {body}");
    let taken = format!(r#"{{"peerURLs":["{}"]}}"#, peer_url(&cluster.servers[0]));
    let (status, body) = post("/v3/cluster/member/add", &taken);
    assert!(status == 400 && body.contains("Peer URLs already exists"), "{status} {body}");
    let id = id_of(&cluster.servers[0], &cluster.servers[follower].name).await;
    let target = format!(r#"{{"targetID":"{id}"}}"#);
    let (status, body) = post("/v3/maintenance/transfer-leadership", &target);
    assert!(status == 400 && body.contains("etcdserver: not leader"), "{status} {body}");
    let mut maintenance = MaintenanceClient::new(cluster.servers[leader].channel());
    let stranger = maintenance.move_leader(pb::MoveLeaderRequest { target_id: 404 }).await;
    let stranger = stranger.expect_err("it is no member");
    assert_eq!(stranger.code(), Code::FailedPrecondition);
    assert_eq!(stranger.message(), "etcdserver: bad leader transferee");
    maintenance.move_leader(pb::MoveLeaderRequest { target_id: id }).await.expect("it follows");
    assert_eq!(cluster.wait_for_leader().await, follower);
}

/// As in a rolling upgrade: a stopping leader transfers leadership first, so no election timeout
/// passes.
#[tokio::test]
async fn a_stopping_leader_transfers_leadership() {
    // The successor has this long to take over, which suffices on a busy machine.
    let mut cluster = Cluster::start(3, &["--election-timeout", "3s"]);
    let leader = cluster.wait_for_leader().await;
    let server = &mut cluster.servers[leader];
    server.signal(Signal::TERM);
    support::wait_until("it ends", || server.process().try_wait().expect("a child").is_some());
    server.kill();
    let log = server.log();
    let (_, after) = log.rsplit_once("shutting down").expect("the node logs its shutdown");
    assert!(after.contains("became follower of"), "{log}");
}
