//! The rolling upgrade from the last release. It is in the soak, because it builds that.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use althing_node::data_folder::locate;
use althing_testbed::{clean_command, program};
use futures_util::future::try_join_all;
use pb::maintenance_client::MaintenanceClient;

use crate::identity::common_identity;
use crate::limits::contents;
use crate::support::{Cluster, Server, althing, retry, wait_until};

/// The writes of one round exceed the log that a node keeps for its followers, and make the store
/// large enough for snapshot turns.
const WRITES: usize = 300;
const VALUE_BYTES: usize = 100_000;

#[tokio::test]
#[ignore = "needs althing-2974415f, soak"]
async fn the_last_release_is_upgraded_node_by_node() {
    let mut cluster = work_beside("althing-2974415f").await;

    cluster.servers[1..].iter_mut().for_each(upgrade);
    write(&cluster.servers[0], "after the upgrade").await;
    assert_eq!(assert_equal(&cluster).await, 9 * WRITES);
    common_identity(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs althing-2974415f, soak"]
async fn no_write_is_lost_in_an_upgrade_under_load() {
    let release = program("althing-2974415f");
    let mut cluster = Cluster::plan(3, &["--snapshot-entries", "50"]);
    cluster.servers.iter_mut().for_each(|server| server.start_with(clean_command(&release)));
    let load = Arc::new(Load::default());
    let writer =
        tokio::spawn(Arc::clone(&load).run(cluster.servers.iter().map(Server::kv).collect()));
    load.wait_for_progress();
    let identity = common_identity(&cluster);
    for node in 0..3 {
        cluster.servers[node].kill();
        load.wait_for_progress();
        cluster.servers[node].start();
        cluster.servers[node].wait_until_ready();
        move_leader(&cluster, node).await;
        load.wait_for_progress();
    }
    cluster.servers.iter_mut().for_each(Server::kill);
    cluster.start_all();
    load.wait_for_progress();
    load.is_stopped.store(true, Ordering::Relaxed);
    writer.await.expect("every write succeeds in the end");
    assert_eq!(assert_equal(&cluster).await, load.acknowledged.load(Ordering::Relaxed));
    assert_eq!(common_identity(&cluster), identity);
    assert!(cluster.servers.iter().all(|server| locate(&server.data) == server.files()));
}

/// Upgrades the first of three released nodes, and has both versions lead, lag and crash.
async fn work_beside(release: &str) -> Cluster {
    let release = program(release);
    let old = || clean_command(&release);
    let mut cluster = Cluster::plan(3, &["--snapshot-entries", "50"]);
    cluster.servers.iter_mut().for_each(|server| server.start_with(old()));
    write(&cluster.servers[0], "before").await;
    upgrade(&mut cluster.servers[0]);

    // Each version leads while a node of the other one is down, and then sends it a snapshot.
    let lagging: [(usize, usize, &dyn Fn() -> Command); 2] = [(0, 1, &old), (2, 0, &althing)];
    for (leader, follower, program) in lagging {
        move_leader(&cluster, leader).await;
        let installed = |server: &Server| server.log().matches("installed snapshot").count();
        let before = installed(&cluster.servers[follower]);
        cluster.servers[follower].kill();
        for round in 0..3 {
            write(&cluster.servers[leader], &format!("{leader}/{round}")).await;
        }
        let last = cluster.servers[leader].status().await.expect("it runs").raft_index;
        wait_until("the leader saves a snapshot", || {
            newest_snapshot(&cluster.servers[leader]) + 100 > last
        });
        cluster.servers[follower].start_with(program());
        wait_until("it installs a snapshot", || installed(&cluster.servers[follower]) > before);
        assert_equal(&cluster).await;
    }
    cluster.servers[2].kill();
    write(&cluster.servers[0], "after the leader's crash").await;
    cluster.servers[2].start_with(old());
    assert_eq!(assert_equal(&cluster).await, 8 * WRITES);
    cluster
}

/// Writes one new key after the other, through all nodes in turn.
#[derive(Default)]
struct Load {
    acknowledged: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Load {
    async fn run(
        self: Arc<Self>,
        clients: Vec<pb::kv_client::KvClient<tonic::transport::Channel>>,
    ) {
        for mut client in clients.into_iter().cycle() {
            let key = self.acknowledged.load(Ordering::Relaxed).to_string().into();
            if client.put(pb::PutRequest { key, ..Default::default() }).await.is_err() {
                tokio::time::sleep(Duration::from_millis(5)).await;
                continue;
            }
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            if self.is_stopped.load(Ordering::Relaxed) {
                return;
            }
        }
    }

    fn wait_for_progress(&self) {
        let before = self.acknowledged.load(Ordering::Relaxed);
        wait_until("writes go on", || self.acknowledged.load(Ordering::Relaxed) > before + 100);
    }
}

fn upgrade(server: &mut Server) {
    server.kill();
    server.start();
    server.wait_until_ready();
}

/// Returns the log index of the newest snapshot file.
fn newest_snapshot(server: &Server) -> u64 {
    let index = |name: &str| {
        u64::from_str_radix(name.strip_prefix("snapshot-")?.split('-').next()?, 16).ok()
    };
    let files = locate(&server.data).read_dir().expect("the folder exists").flatten();
    files.filter_map(|file| index(file.file_name().to_str()?)).max().unwrap_or(0)
}

async fn write(server: &Server, prefix: &str) {
    for first in (0..WRITES).step_by(10) {
        let put = |number| {
            let key = format!("{prefix}/{number}").into();
            let value = vec![7; VALUE_BYTES].into();
            let request = pb::PutRequest { key, value, ..Default::default() };
            async move { server.kv().put(request).await }
        };
        retry(async || try_join_all((first..first + 10).map(put)).await).await;
    }
}

async fn move_leader(cluster: &Cluster, to: usize) {
    let header = cluster.servers[to].status().await.and_then(|status| status.header);
    let request = pb::MoveLeaderRequest { target_id: header.expect("it runs").member_id };
    retry(async || {
        let leader = &cluster.servers[cluster.wait_for_leader().await];
        MaintenanceClient::new(leader.channel()).move_leader(request).await
    })
    .await;
    assert_eq!(cluster.wait_for_leader().await, to);
}

/// Returns the number of keys.
async fn assert_equal(cluster: &Cluster) -> usize {
    let first = contents(&cluster.servers[0]).await;
    for server in &cluster.servers[1..] {
        assert_eq!(contents(server).await, first, "{}", server.name);
    }
    first.0 as usize
}
