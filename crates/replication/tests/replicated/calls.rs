//! Retries, reads, leaders, TLS and a state that streams itself.

use std::io::{self, Read, Write};

use althing_replication::{Snapshot, digest};

use super::*;

#[tokio::test]
async fn a_retry_after_an_unknown_outcome_applies_once() {
    let cluster = Cluster::new(Consensus::Raft);
    let nodes = cluster.open_all::<Counter>(|it| it.request_timeout(Duration::from_secs(2))).await;
    // A node's first command waits for a majority before it is proposed.
    join_all(nodes.iter().map(|node| node.propose(&0))).await;
    let leader = nodes[0].leader().borrow().clone();
    let index = NAMES.iter().position(|it| Some(*it) == leader.as_deref()).expect("a leader");
    join_all([1, 2].map(|it| nodes[(index + it) % 3].shutdown())).await;
    let alone = &nodes[index];
    assert!(alone.propose_once("one", &5).await.expect_err("no majority").is_transient());
    fails(alone.read(|it| it.0).await, ErrorKind::Unavailable, "refused");
    assert_eq!(alone.read_local(|it| it.0).await.ok(), Some(0));
    assert_eq!(alone.status().unreachable.len(), 2);
    alone.leader().wait_for(Option::is_none).await.expect("it runs");
    alone.shutdown().await.expect("it stops");
    // Of these two, only the one with the command can lead. Their second start is from a snapshot.
    for total in [5, 6] {
        let start = |it: usize| open::<Counter>(cluster.config(NAMES[it % 3]).snapshot_every(1));
        let (old, other) = tokio::join!(start(index), start(index + 1));
        assert_eq!(other.propose_once("one", &5).await.ok(), Some(5));
        fails(old.propose_once("one", &6).await, ErrorKind::Input, "another command");
        assert_eq!(old.read(|it| it.0).await.ok(), Some(total));
        other.propose(&1).await.expect("a majority");
        old.shutdown().await.and(other.shutdown().await).expect("both stop");
    }
}

#[tokio::test]
async fn handovers_over_tls_lose_no_command() {
    let cluster = Cluster::new(Consensus::Paxos);
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).expect("a certificate");
    let file = cluster.folder.path().join("all.pem");
    std::fs::write(&file, issued.cert.pem() + &issued.signing_key.serialize_pem()).expect("room");
    let secure = |config: Config, peer| config.tls(&file, &file, &file).tls_peers([peer]);
    let elsewhere = secure(Config::new(cluster.data("d"), "d", ["d=localhost:1"]), "localhost");
    fails(Replicated::<Counter>::open(elsewhere).await, ErrorKind::Input, "for another host");
    let nodes = cluster.open_all::<Counter>(|it| secure(it, "127.0.0.1")).await;
    let adding = nodes.clone().map(|node| {
        tokio::spawn(async move {
            for _ in 0..200 {
                node.propose(&1).await.expect("a majority");
            }
        })
    });
    for name in NAMES {
        until("it leads", async || {
            join_all(nodes.iter().map(|it| it.transfer_leadership(name))).await;
            nodes[0].leader().borrow().as_deref() == Some(name)
        })
        .await;
    }
    join_all(adding).await;
    assert_eq!(nodes[1].read(|it| it.0).await.ok(), Some(600));
    nodes[0].remove_member("c").await.expect("it is a member");
    fails(stopped(&nodes[2]).await, ErrorKind::Stopped, "removed");
    nodes[1].shutdown().await.expect("it stops");
    let strict =
        secure(cluster.config("b"), "other.invalid").request_timeout(Duration::from_secs(1));
    let strict = open::<Counter>(strict).await;
    until("it refuses its peer", async || {
        strict.read(|it| it.0).await.expect_err("it is alone").to_string().contains("TLS handshake")
    })
    .await;
}

#[derive(Clone, Default)]
struct Blob(Vec<u8>);

impl StateMachine for Blob {
    type Command = u8;
    type Output = ();

    fn apply(&mut self, byte: u8) {
        self.0.extend_from_slice(&[byte; 100_000]);
    }

    fn copy(&self) -> Option<Self> {
        Some(self.clone())
    }
}

impl Snapshot for Blob {
    fn save(&self, writer: &mut dyn Write) -> io::Result<()> {
        writer.write_all(&self.0)
    }

    fn load(reader: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).map(|_| Self(bytes))
    }

    fn digest(&self) -> io::Result<u64> {
        digest(&crc32c::crc32c(&self.0))
    }
}

#[tokio::test]
async fn a_state_streams_its_own_snapshot_to_a_late_node() {
    let cluster = Cluster::new(Consensus::Raft);
    let [a, _b, c] = cluster.open_all::<Blob>(|it| it.snapshot_every(5)).await;
    c.shutdown().await.expect("it stops");
    for byte in 0..80 {
        a.propose(&byte).await.expect("a majority");
    }
    let expected = a.read(|it| it.0.clone()).await.expect("a majority");

    let (made, origins) = std::sync::mpsc::channel();
    let factory = move |snapshot: Option<&mut dyn Read>| {
        made.send(snapshot.is_some()).expect("the test waits");
        snapshot.map_or_else(|| Ok(Blob::default()), Blob::load)
    };
    let c = Replicated::open_with(cluster.config("c"), factory).await.expect("it opens");
    assert!(c.read(|it| it.0 == expected).await.expect("it catches up"));
    // The first state is from its own folder.
    assert_eq!(origins.try_iter().nth(1), Some(true));

    c.shutdown().await.expect("it stops");
    let failing =
        Replicated::<Blob>::open_with(cluster.config("c"), |_| Err(io::Error::other("no file")));
    fails(failing.await, ErrorKind::Stopped, "no file");
}

#[tokio::test]
async fn a_leader_replaces_a_snapshot_that_is_damaged_or_gone() {
    let after = async |is_gone| {
        let cluster = Cluster::new(Consensus::Raft);
        let [a, b, c] = cluster.open_all::<Counter>(|it| it.snapshot_every(2)).await;
        c.shutdown().await.expect("it stops");
        for _ in 0..40 {
            a.propose(&1).await.expect("a majority");
        }
        join_all([a.shutdown(), b.shutdown()]).await;
        let _a = open::<Counter>(cluster.config("a")).await;
        for file in cluster.data("a").read_dir().expect("it exists").flatten() {
            match file.file_name().to_string_lossy().starts_with("snapshot") {
                true if is_gone => std::fs::remove_file(file.path()).expect("it exists"),
                true => std::fs::write(file.path(), "damage").expect("room"),
                false => {}
            }
        }
        let c = open::<Counter>(cluster.config("c")).await;
        until("c catches up", async || c.read(|it| it.0).await.ok() == Some(40)).await;
    };
    tokio::join!(after(false), after(true));
}

#[tokio::test]
async fn a_survivor_founds_a_new_cluster_with_its_backup() {
    let old = Cluster::new(Consensus::Raft);
    let [a, b, c] = old.open_all::<Counter>(|it| it).await;
    let file = old.data("backup");
    a.backup(&file).await.expect("a majority");
    a.propose_once("one", &70).await.expect("a majority");
    join_all([b.shutdown(), c.shutdown()]).await;
    a.backup_local(&file).await.expect("it asks nobody");
    let of_folder = || Replicated::<Counter>::backup_stopped(old.data("a"), &file);
    fails(of_folder(), ErrorKind::Input, "in use");
    a.shutdown().await.expect("it stops");
    // Without it, the node does not know what is committed.
    std::fs::remove_file(old.data("a").join("committed")).expect("it exists");
    of_folder().expect("it is stopped");
    let restore = |config| Replicated::<Counter>::restore(&config, &file);
    fails(restore(old.config("b")), ErrorKind::Input, "not empty");
    let new = Cluster::new(Consensus::Paxos);
    let whole = std::fs::read(&file).expect("it exists");
    std::fs::write(&file, &whole[..whole.len() - 1]).expect("room");
    fails(restore(new.config("a")), ErrorKind::Input, "damaged");
    std::fs::write(&file, whole).expect("room");
    std::fs::create_dir_all(new.data("a").join("restoring")).expect("room");
    fails(Replicated::<Counter>::open(new.config("a")).await, ErrorKind::Stopped, "not finished");
    NAMES
        .into_iter()
        .try_for_each(|it| restore(new.config(it).join(true)))
        .expect("they are empty");
    let [_a, b, c] = new.open_all::<Counter>(|it| it).await;
    assert_eq!(b.read(|it| it.0).await.ok(), Some(70));
    assert_eq!(b.propose_once("one", &70).await.ok(), Some(70));
    assert_eq!(c.propose(&1).await.ok(), Some(71));
}

#[tokio::test]
async fn the_figures_of_a_node_reach_the_recorder() {
    let builder = metrics_exporter_prometheus::PrometheusBuilder::new();
    let recorder = builder.install_recorder().expect("no other test has one");
    let cluster = Cluster::new(Consensus::Raft);
    let config = Config::new(cluster.data("a"), "a", &cluster.members[..1]).cluster("measured");
    let node = open::<Counter>(config).await;

    let line = r#"althing_replication_is_leader{machine="",cluster="measured",member="a"} 1"#;
    until("it is recorded", async || recorder.render().contains(line)).await;

    node.shutdown().await.expect("it stops");
    assert!(!recorder.render().contains(line));
}
