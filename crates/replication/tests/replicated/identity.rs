//! The names of machines and clusters, and the addresses of members.

use serde::{Deserialize, Serialize};

use super::*;

#[derive(Default, Serialize, Deserialize)]
struct Named<const IS_STOCK: bool>(i64);

type Stock = Named<true>;
type Balance = Named<false>;

impl<const IS_STOCK: bool> StateMachine for Named<IS_STOCK> {
    type Command = i64;
    type Output = i64;
    const NAME: &str = if IS_STOCK { "stock" } else { "balance" };

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 += amount;
        self.0
    }
}

#[tokio::test]
async fn a_node_does_not_enter_the_cluster_of_another_machine_or_name() {
    let cluster = Cluster::new(Consensus::Raft);
    let config = |name| cluster.config(name).cluster("north");
    let (a, _b) = tokio::join!(open::<Stock>(config("a")), open::<Stock>(config("b")));
    a.propose(&7).await.expect("a majority");

    let theirs = r#"the peer the machine "stock" in the cluster "north""#;
    for joins in [false, true] {
        let c = || config("c").join(joins);
        fails(Replicated::<Balance>::open(c()).await, ErrorKind::Input, theirs);
        fails(Replicated::<Counter>::open(c()).await, ErrorKind::Input, theirs);
        fails(Replicated::<Stock>::open(c().cluster("south")).await, ErrorKind::Input, theirs);
    }
    assert_eq!(open::<Stock>(config("c")).await.read(|it| it.0).await.ok(), Some(7));
}

#[tokio::test]
async fn a_cluster_gets_its_names_one_member_at_a_time() {
    let cluster = Cluster::new(Consensus::Raft);
    let [a, b, c] = cluster.open_all::<Counter>(|it| it).await;
    a.shutdown().await.and(c.shutdown().await).expect("both stop");

    let a = open::<Stock>(cluster.config("a").cluster("north")).await;
    assert_eq!(a.propose(&1).await.ok(), Some(1));
    let config = cluster.config("c").request_timeout(Duration::from_secs(1));
    let mistaken = open::<Balance>(config).await;
    b.shutdown().await.expect("it stops");
    until("the two refuse each other", async || {
        mistaken.read(|_| ()).await.is_err_and(|it| it.to_string().contains("\"stock\""))
    })
    .await;
}

#[tokio::test]
async fn a_folder_and_a_backup_keep_their_names() {
    let cluster = Cluster::new(Consensus::Raft);
    let alone = |folder| Config::new(cluster.data(folder), "a", &cluster.members[..1]);
    let north = alone("a").cluster("north");
    let file = cluster.data("backup");
    let node = open::<Stock>(north.clone()).await;
    node.propose(&7).await.expect("it is alone");
    node.shutdown().await.expect("it stops");

    let owner = r#"belongs to the machine "stock" in the cluster "north""#;
    fails(Replicated::<Balance>::open(north.clone()).await, ErrorKind::Input, owner);
    fails(Replicated::<Counter>::open(north).await, ErrorKind::Input, owner);
    fails(Replicated::<Stock>::open(alone("a").cluster("south")).await, ErrorKind::Input, owner);
    fails(Replicated::<Stock>::open(alone("a").cluster("a;b")).await, ErrorKind::Input, "letters");
    fails(Replicated::<Balance>::backup_stopped(cluster.data("a"), &file), ErrorKind::Input, owner);

    Replicated::<Stock>::backup_stopped(cluster.data("a"), &file).expect("it is stopped");
    let south = alone("copy").cluster("south");
    fails(Replicated::<Balance>::restore(&alone("copy"), &file), ErrorKind::Input, owner);
    fails(Replicated::<Stock>::restore(&south, &file), ErrorKind::Input, owner);
    Replicated::<Stock>::restore(&alone("copy"), &file).expect("it is empty");
    assert_eq!(open::<Stock>(south).await.read(|it| it.0).await.ok(), Some(7));
}

#[tokio::test]
async fn a_name_that_the_peers_refuse_does_not_stay() {
    let cluster = Cluster::new(Consensus::Raft);
    let [a, b, c] = cluster.open_all::<Counter>(|it| it).await;
    a.shutdown().await.and(b.shutdown().await).and(c.shutdown().await).expect("all stop");

    let named = |name, of_cluster| open::<Counter>(cluster.config(name).cluster(of_cluster));
    let (a, _b) = tokio::join!(named("a", "north"), named("b", "north"));
    a.propose(&7).await.expect("a majority");
    named("c", "nroth").await.shutdown().await.expect("it stops");
    assert_eq!(named("c", "north").await.read(|it| it.0).await.ok(), Some(7));
}

#[tokio::test]
async fn members_that_have_joined_move_together() {
    let mut cluster = Cluster::new(Consensus::Raft);
    let a = open::<Counter>(Config::new(cluster.data("a"), "a", &cluster.members[..1])).await;
    let mut joined = Vec::new();
    for (name, member) in NAMES.iter().zip(&cluster.members).skip(1) {
        a.add_member(&member[2..]).await.expect("a majority");
        joined.push(open::<Counter>(cluster.config(name).join(true)).await);
        until("it votes", async || a.status().members.iter().all(|it| it.is_voter)).await;
    }
    a.remove_member("a").await.expect("a majority");
    until("another leads", async || joined[0].propose_once("one", &1).await.is_ok()).await;
    join_all(joined.iter().map(Replicated::shutdown)).await;

    cluster.members = Cluster::new(Consensus::Raft).members;
    let (b, _c) =
        tokio::join!(open::<Counter>(cluster.config("b")), open::<Counter>(cluster.config("c")));
    assert_eq!(b.read(|it| it.0).await.ok(), Some(1));
    until("the log has the addresses", async || {
        let members = b.status().members.into_iter();
        members.map(|it| format!("{}={}", it.name, it.address)).eq(cluster.members[1..].to_vec())
    })
    .await;
}
