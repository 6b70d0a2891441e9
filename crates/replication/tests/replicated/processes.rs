//! The example's counter on three processes.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use althing_testbed::{Process, example};

use super::*;

#[test]
fn the_counter_has_at_most_thirty_lines() {
    assert!(include_str!("../../examples/counter.rs").lines().count() <= 30);
}

#[tokio::test]
async fn it_counts_exactly_on_raft() {
    counts_exactly(&Cluster::new(Consensus::Raft)).await;
}

#[tokio::test]
async fn it_counts_exactly_on_paxos() {
    counts_exactly(&Cluster::new(Consensus::Paxos)).await;
}

async fn counts_exactly(cluster: &Cluster) {
    let start = |name| Process::spawn(&mut command(cluster, name));
    let mut count = 0;
    let mut add = |process: &mut Process| {
        for _ in 0..20 {
            count += 1;
            writeln!(process.stdin.as_mut().expect("a pipe"), "1").expect("it runs");
            let line = BufReader::new(process.stdout.as_mut().expect("a pipe")).lines().next();
            assert_eq!(line.expect("it runs").expect("text"), count.to_string());
        }
    };
    let mut nodes = NAMES.map(start);
    nodes.iter_mut().for_each(&mut add);
    for (index, name) in NAMES.into_iter().enumerate() {
        nodes[index].kill();
        add(&mut nodes[(index + 1) % 3]);
        nodes[index] = start(name);
        add(&mut nodes[index]);
    }
    drop(nodes);
    NAMES.map(start).iter_mut().for_each(&mut add);

    // The example has no commands for members, so this process stands in for two of them.
    let stand_in = |name| open::<Counter>(cluster.config(name).snapshot_every(5));
    let (a, b) = tokio::join!(stand_in("a"), stand_in("b"));
    std::fs::remove_dir_all(cluster.data("c")).expect("it exists");
    fails(Replicated::<Counter>::open(cluster.config("c")).await, ErrorKind::Stopped, "`join`");
    cluster.replace_c(&a).await;
    let mut c = Process::spawn(command(cluster, "c").env("JOIN", "1"));
    add(&mut c);
    let mut files = cluster.data("c").read_dir().expect("it exists").flatten();
    assert!(files.any(|it| it.file_name().to_string_lossy().contains("snap")), "it saves none");
    until("c votes", async || b.status().members.iter().all(|it| it.is_voter)).await;
    add(&mut c);
    a.shutdown().await.and(b.shutdown().await).expect("both stop");
    c.kill();
    NAMES.map(start).iter_mut().for_each(&mut add);
}

fn command(cluster: &Cluster, name: &str) -> Command {
    let mut command = Command::new(example("counter"));
    command.args([cluster.protocol.name(), name]).args(&cluster.members);
    command.current_dir(&cluster.folder).stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}
