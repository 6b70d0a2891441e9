//! The context of a command, and a machine that is woken.

use std::time::SystemTime;

use althing_replication::Context;
use serde::{Deserialize, Serialize};

use super::*;

/// Rings once, after the delay that its command has.
#[derive(Default, Serialize, Deserialize)]
struct Alarm {
    due: Option<SystemTime>,
    rings: Vec<(u64, SystemTime, u64)>,
}

impl StateMachine for Alarm {
    type Command = Duration;
    type Output = (u64, SystemTime);

    fn apply_with(&mut self, delay: Duration, context: Context) -> (u64, SystemTime) {
        self.due = Some(context.time + delay);
        (context.index, context.time)
    }

    fn wake_at(&self) -> Option<SystemTime> {
        self.due
    }

    fn wake(&mut self, context: Context) {
        self.due = None;
        self.rings.push((context.index, context.time, context.seed));
    }
}

#[tokio::test]
async fn all_nodes_are_woken_alike_although_their_leader_stops() {
    const DELAY: Duration = Duration::from_secs(1);
    let cluster = Cluster::new(Consensus::Paxos);
    let mut nodes = Vec::from(cluster.open_all::<Alarm>(|it| it).await);
    let before = SystemTime::now();
    let (index, time) = nodes[0].propose_once("one", &DELAY).await.expect("a majority");
    assert!((before..=SystemTime::now()).contains(&time));
    assert_eq!(nodes[1].propose_once("one", &DELAY).await.ok(), Some((index, time)));

    let leader = nodes[0].leader().borrow().clone();
    let leader = NAMES.iter().position(|it| Some(*it) == leader.as_deref()).unwrap_or(0);
    nodes.remove(leader).shutdown().await.expect("it stops");
    until("it rings", async || nodes[0].read(|it| it.due.is_none()).await.unwrap_or(false)).await;

    nodes.push(open(cluster.config(NAMES[leader])).await);
    let rings = nodes[0].read(|it| it.rings.clone()).await.expect("a majority");
    assert!(matches!(rings[..], [(later, rang, _)] if later > index && rang >= time + DELAY));
    for node in &nodes {
        assert_eq!(node.read(|it| it.rings.clone()).await.ok().as_ref(), Some(&rings));
    }
}

#[tokio::test]
async fn the_index_and_a_timer_outlast_a_restore() {
    let cluster = Cluster::new(Consensus::Raft);
    let alone = |folder| Config::new(cluster.data(folder), "a", &cluster.members[..1]);
    let file = cluster.data("backup");
    let old = open::<Alarm>(alone("old")).await;
    let mut index = 0;
    for _ in 0..20 {
        (index, _) = old.propose(&Duration::from_secs(1)).await.expect("it is alone");
    }
    old.backup(&file).await.and(old.shutdown().await).expect("it stops");

    Replicated::<Alarm>::restore(&alone("new"), &file).expect("it is empty");
    let new = open::<Alarm>(alone("new")).await;
    until("it rings", async || new.read(|it| it.due.is_none()).await.unwrap_or(false)).await;
    assert!(new.propose(&Duration::ZERO).await.expect("it is alone").0 > index);
}
