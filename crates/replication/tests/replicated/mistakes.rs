//! A machine that diverges, panics, is slow or changes, and a wrong configuration.

use serde::{Deserialize, Serialize};

use super::*;

/// A counter with one of several mistakes.
#[derive(Default, Serialize, Deserialize)]
struct Faulty<const MISTAKE: char>(i64);

impl<const MISTAKE: char> StateMachine for Faulty<MISTAKE> {
    type Command = i64;
    type Output = ();

    fn apply(&mut self, amount: i64) {
        self.0 += amount;
        match MISTAKE {
            'd' => self.0 += 1,
            'p' => assert!(amount != 13, "bad luck"),
            _ => std::thread::sleep(Duration::from_secs(amount.unsigned_abs())),
        }
    }
}

#[tokio::test]
async fn a_diverged_member_is_named_and_serves_again_once_it_agrees() {
    let cluster = Cluster::new(Consensus::Raft);
    let [a, _b, c] = cluster.open_all::<Counter>(|it| it).await;
    c.shutdown().await.expect("it stops");
    let c = open::<Faulty<'d'>>(cluster.config("c")).await;
    a.propose(&1).await.expect("a majority");
    until("it is found", async || c.read(|it| it.0).await.is_err()).await;
    fails(c.propose(&1).await, ErrorKind::Diverged, "the state of c has diverged");
    let members = a.members().await.expect("a majority");
    assert!(members.iter().all(|it| it.diverged_by.is_some() == (it.name == "c")));
    c.shutdown().await.expect("it stops");
    let c = open::<Counter>(cluster.config("c")).await;
    until("it is cleared", async || c.read(|it| it.0).await.ok() == Some(1)).await;
}

#[tokio::test]
async fn a_diverged_member_neither_spreads_its_state_nor_outvotes_another() {
    let cluster = Cluster::new(Consensus::Raft);
    let [a, b, c] = cluster.open_all::<Counter>(|it| it).await;
    c.shutdown().await.expect("it stops");
    let c = open::<Faulty<'d'>>(cluster.config("c").snapshot_every(2)).await;
    a.propose(&0).await.expect("a majority");
    until("it is found", async || c.read(|it| it.0).await.is_err()).await;
    b.shutdown().await.expect("it stops");
    for _ in 0..40 {
        a.propose(&1).await.expect("it stays sound");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    a.shutdown().await.expect("it stops");
    let b = open::<Counter>(cluster.config("b").request_timeout(Duration::from_secs(3))).await;
    b.leader().wait_for(Option::is_some).await.expect("it runs");
    b.read(|it| it.0).await.expect_err("only the wrong snapshot has the commands");
    let _a = open::<Counter>(cluster.config("a")).await;
    until("b catches up", async || b.read(|it| it.0).await.ok() == Some(40)).await;
}

#[tokio::test]
async fn the_copy_of_a_wrong_state_has_no_say_and_an_operator_breaks_the_tie() {
    let cluster = Cluster::new(Consensus::Raft);
    let unchecked = |config: Config| config.compare_every(Duration::from_hours(1));
    let [a, b, c] = cluster.open_all::<Counter>(unchecked).await;
    join_all([b.shutdown(), c.shutdown()]).await;
    let c = open::<Faulty<'d'>>(unchecked(cluster.config("c")).snapshot_every(2)).await;
    for _ in 0..40 {
        c.propose(&1).await.expect("a majority");
    }
    a.shutdown().await.and(c.shutdown().await).expect("both stop");
    let c = open::<Faulty<'d'>>(cluster.config("c")).await;
    let b = open::<Faulty<'d'>>(cluster.config("b")).await;
    until("b has the copy", async || b.read(|it| it.0).await.ok() == Some(80)).await;
    let a = open::<Counter>(cluster.config("a")).await;
    until("it is found", async || a.status().members[0].diverged_by.is_some()).await;
    for is_trusted in [false, true] {
        // Further comparisons change nothing.
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(a.read(|it| it.0).await.ok(), is_trusted.then_some(40));
        for wrong in [&b, &c] {
            fails(wrong.read(|it| it.0).await, ErrorKind::Diverged, "b, c has diverged");
        }
        until("it is trusted", async || a.trust_local_state().await.is_ok()).await;
    }
}

/// It lacks `serde(default)`.
#[derive(Default, Serialize, Deserialize)]
struct Unreadable {
    #[serde(skip_serializing_if = "String::is_empty")]
    text: String,
}

impl StateMachine for Unreadable {
    type Command = Self;
    type Output = ();

    fn apply(&mut self, _: Self) {}
}

#[tokio::test]
async fn what_cannot_be_read_back_is_not_stored() {
    let cluster = Cluster::new(Consensus::Raft);
    let config = Config::new(cluster.data("a"), "a", &cluster.members[..1]).snapshot_every(1);
    for _ in 0..2 {
        let node = open::<Unreadable>(config.clone()).await;
        fails(node.propose(&Unreadable::default()).await, ErrorKind::Input, "missing field");
        until("it is reported", async || node.status().snapshot_error.is_some()).await;
        node.shutdown().await.expect("it stops");
    }
}

#[tokio::test]
async fn a_panic_stops_the_node_with_a_whole_log() {
    let cluster = Cluster::new(Consensus::Raft);
    let config = Config::new(cluster.data("a"), "a", &cluster.members[..1]).snapshot_every(1);
    let node = open::<Faulty<'p'>>(config.clone()).await;
    node.propose(&1).await.expect("it is harmless");
    fails(node.propose(&13).await, ErrorKind::Stopped, "`apply` has panicked: bad luck");
    fails(node.read_local(|it| it.0).await, ErrorKind::Stopped, "log entry");
    assert_eq!(open::<Counter>(config).await.read(|it| it.0).await.ok(), Some(14));
}

#[tokio::test]
async fn a_slow_apply_causes_no_election() {
    let cluster = Cluster::new(Consensus::Raft);
    let [a, b, c] =
        cluster.open_all::<Counter>(|it| it.election_timeout(Duration::from_secs(2))).await;
    c.shutdown().await.expect("it stops");
    let slow = open::<Faulty<'s'>>(cluster.config("c")).await;
    until("the slow one leads", async || {
        join_all([&a, &b].map(|it| it.transfer_leadership("c"))).await;
        a.leader().borrow().as_deref() == Some("c")
    })
    .await;
    let leader = a.leader();
    slow.propose(&6).await.expect("a majority");
    assert!(!leader.has_changed().expect("it runs"));
}

#[derive(Default, Serialize, Deserialize)]
struct Old {
    sum: i64,
}

#[derive(Default, Serialize, Deserialize)]
struct New {
    sum: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    factor: Option<i64>,
}

impl StateMachine for Old {
    type Command = Self;
    type Output = i64;

    fn apply(&mut self, command: Self) -> i64 {
        self.sum += command.sum;
        self.sum
    }
}

impl StateMachine for New {
    type Command = Self;
    type Output = i64;
    const VERSION: u32 = 1;

    fn apply(&mut self, command: Self) -> i64 {
        self.sum += command.sum * *self.factor.insert(command.factor.unwrap_or(1));
        self.sum
    }

    /// It overlooks the other factors.
    fn needs_version(command: &Self) -> u32 {
        (command.factor == Some(2)).into()
    }
}

#[tokio::test]
async fn a_new_command_waits_for_the_upgrade_or_stops_an_old_node() {
    let cluster = Cluster::new(Consensus::Paxos);
    let [a, b, c] = cluster.open_all::<Old>(|it| it).await;
    let upgrade = async |old: &Replicated<Old>, name| {
        let _ = old.shutdown().await;
        let new = open::<New>(cluster.config(name)).await;
        new.propose(&New { sum: 1, factor: None }).await.expect("all know it");
        new
    };
    let a = upgrade(&a, "a").await;
    let _b = upgrade(&b, "b").await;
    // Several comparisons are due meanwhile, and the fields differ.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(c.read(|it| it.sum).await.ok(), Some(2));
    let times = |factor| New { sum: 10, factor: Some(factor) };
    fails(a.propose(&times(2)).await, ErrorKind::Unavailable, "upgrade c first");
    assert_eq!(a.propose(&times(3)).await.ok(), Some(32));
    fails(stopped(&c).await, ErrorKind::Stopped, "unknown field `factor`");
    let c = upgrade(&c, "c").await;
    until("all know its version", async || c.propose(&times(2)).await.ok() == Some(53)).await;

    let address = format!("127.0.0.1:{}", free_port());
    for _ in 0..2 {
        a.add_member(&address).await.expect("a retry is harmless");
    }
    assert_eq!(a.propose(&times(2)).await.ok(), Some(73), "an absent member is not too old");
}

/// A counter whose every command needs its version.
#[derive(Default, Serialize, Deserialize)]
struct Versioned<const NUMBER: u32>(i64);

impl<const NUMBER: u32> StateMachine for Versioned<NUMBER> {
    type Command = i64;
    type Output = i64;
    const VERSION: u32 = NUMBER;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 += amount;
        self.0
    }

    fn needs_version(_: &i64) -> u32 {
        NUMBER
    }
}

#[tokio::test]
async fn the_version_of_a_cluster_shuts_older_joiners_and_restores_out() {
    let cluster = Cluster::new(Consensus::Raft);
    let a = open::<Versioned<2>>(Config::new(cluster.data("a"), "a", &cluster.members[..1])).await;
    a.propose(&1).await.expect("it is alone");
    a.add_member(&cluster.members[1][2..]).await.expect("it is alone");

    let old = open::<Versioned<1>>(cluster.config("b").join(true)).await;
    fails(stopped(&old).await, ErrorKind::Stopped, "needs version 2");
    assert_eq!(a.propose(&1).await.ok(), Some(2), "the joiner has no vote");
    let _b = open::<Versioned<2>>(cluster.config("b")).await;
    until("it votes", async || a.status().members.iter().all(|it| it.is_voter)).await;

    let file = cluster.data("backup");
    a.backup(&file).await.expect("a majority");
    let new = Cluster::new(Consensus::Raft);
    fails(
        Replicated::<Versioned<1>>::restore(&new.config("a"), &file),
        ErrorKind::Input,
        "version 2",
    );
    let [a, _b] = join_all(["a", "b"].map(async |name| {
        Replicated::<Versioned<2>>::restore(&new.config(name), &file).expect("it is empty");
        open::<Versioned<2>>(new.config(name)).await
    }))
    .await
    .try_into()
    .expect("there are two");
    assert_eq!(a.propose(&1).await.ok(), Some(3), "a majority is enough");
}

#[tokio::test]
async fn a_wrong_configuration_is_named() {
    let cluster = Cluster::new(Consensus::Raft);
    let folder = cluster.data("a");
    let alone = cluster.config("a").open_timeout(Duration::from_secs(1));
    fails(Replicated::<Counter>::open(alone).await, ErrorKind::Unavailable, "not admitted");
    let single = Config::new(&folder, "a", &cluster.members[..1]);
    open::<Counter>(single.clone()).await.shutdown().await.expect("it stops");
    for (config, part) in [
        (Config::new(&folder, "a", ["host:1"]), "NAME=HOST:PORT"),
        (Config::new(&folder, "a", ["a=host"]), "is not HOST:PORT"),
        (Config::new(&folder, "d", &cluster.members), "no member named"),
        (Config::new(&folder, "b", &cluster.members), "belongs to the member \"a\""),
        (single.clone().protocol(Consensus::Paxos), "the protocol raft"),
        (single.election_timeout(Duration::ZERO), "from 10 ms"),
    ] {
        fails(Replicated::<Counter>::open(config).await, ErrorKind::Input, part);
    }
}
