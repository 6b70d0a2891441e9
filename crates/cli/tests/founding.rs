//! Who founds a cluster: a majority that holds nothing, all at once or one after the other, and
//! nobody who was part of one that lives.

mod support;

use std::path::Path;

use support::{Cluster, Server, code, wait_until};

/// Whether the folder was made a node's memory.
fn is_claimed(data: &Path) -> bool {
    data.join("identity").exists()
}

fn lose_data(server: &Server) {
    std::fs::remove_dir_all(&server.data).expect("its process is gone");
}

/// Puts a copy of what is in one folder into another, and nothing else.
fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(to).expect("there is room");
    for file in std::fs::read_dir(from).expect("it is there") {
        let file = file.expect("it can be listed");
        std::fs::copy(file.path(), to.join(file.file_name())).expect("there is room");
    }
}

fn prints(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = support::run(&cluster.endpoints(), arguments, b"");
    assert_eq!(code(&output), Some(0), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until the node says this.
fn wait_for_word(server: &Server, word: &str) {
    wait_until(word, || server.log().contains(word));
}

/// Waits until the node ends, which it must do by itself.
fn wait_for_end(server: &mut Server) {
    wait_until("it ends", || server.process().try_wait().expect("a child").is_some());
    server.kill();
}

#[test]
fn a_majority_founds_the_cluster_and_the_last_one_may_come_later() {
    let mut cluster = Cluster::plan(3, &[]);
    cluster.servers[0].start();
    wait_for_word(&cluster.servers[0], "waits to found the cluster");
    assert!(!is_claimed(&cluster.servers[0].data), "one of three founds nothing");
    cluster.servers[1].start();
    cluster.servers[0].wait_until_ready();
    cluster.servers[1].wait_until_ready();
    prints(&cluster, &["kv", "put", "early", "bird"]);
    cluster.servers[2].start();
    cluster.servers[2].wait_until_ready();
    assert!(prints(&cluster, &["kv", "get", "early"]).contains("bird"));
}

#[test]
fn a_member_that_lost_its_data_does_not_found_again_and_comes_back_as_a_new_one() {
    let mut cluster = Cluster::start(3, &[]);
    prints(&cluster, &["kv", "put", "key", "value"]);
    cluster.servers[2].kill();
    lose_data(&cluster.servers[2]);
    let refused = cluster.servers[2].run_to_the_end();
    let told = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(code(&refused), Some(1), "{told}");
    for part in ["lost its data", "has started before", "member remove", "member add", "--join"] {
        assert!(told.contains(part), "{part} is missing: {told}");
    }
    assert!(!is_claimed(&cluster.servers[2].data));

    prints(&cluster, &["member", "remove", "n3"]);
    let removed = cluster.servers[2].run_to_the_end();
    assert_eq!(code(&removed), Some(11), "{removed:?}");
    let newcomer = cluster.plan_newcomer("n3", &[]);
    let peer = format!("127.0.0.1:{}", cluster.servers[newcomer].peer);
    prints(&cluster, &["member", "add", "n3", "--peer", &peer]);
    cluster.servers[newcomer].start();
    cluster.servers[newcomer].wait_until_ready();
    assert!(prints(&cluster, &["kv", "get", "key"]).contains("value"));
}

#[test]
fn a_member_without_data_waits_until_somebody_can_tell_whether_it_had_some() {
    let mut cluster = Cluster::start(3, &[]);
    prints(&cluster, &["kv", "put", "key", "value"]);
    for server in &mut cluster.servers {
        server.kill();
    }
    lose_data(&cluster.servers[2]);
    // With a vote of this member the other could lead, and might lack what the third one holds.
    cluster.servers[1].start();
    cluster.servers[2].start();
    wait_for_word(&cluster.servers[2], "cannot tell yet whether this member is new");
    assert!(!is_claimed(&cluster.servers[2].data));
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready();
    cluster.servers[1].wait_until_ready();
    wait_for_end(&mut cluster.servers[2]);
    wait_for_word(&cluster.servers[2], "lost its data");
    assert!(prints(&cluster, &["kv", "get", "key"]).contains("value"));
}

#[test]
fn a_member_whose_old_folder_was_put_back_is_told_so_and_takes_no_part() {
    let mut cluster = Cluster::start(3, &[]);
    prints(&cluster, &["kv", "put", "key", "old"]);
    cluster.servers[2].kill();
    let folder = cluster.servers[2].data.clone();
    let backup = folder.with_extension("backup");
    copy(&folder, &backup);
    cluster.servers[2].start();
    cluster.servers[2].wait_until_ready();
    prints(&cluster, &["kv", "put", "key", "new"]);

    // The others remember only what it has told them since, once a second; until then they cannot
    // know, and let it in.
    wait_until("it is refused", || {
        cluster.servers[2].kill();
        copy(&backup, &folder);
        cluster.servers[2].start();
        let mut status = None;
        wait_until("it ends or is let in", || {
            let server = &mut cluster.servers[2];
            status = server.process().try_wait().expect("a child");
            let is_ready = |(status, _)| status == 200;
            status.is_some() || support::http_get(server.client, "/readyz").is_some_and(is_ready)
        });
        if let Some(status) = status {
            assert_eq!(status.code(), Some(11), "nobody is to start it again");
        }
        status.is_some()
    });
    let told = cluster.servers[2].log();
    for part in ["has forgotten", "once held the log up to", "member remove", "--join"] {
        assert!(told.contains(part), "{part} is missing: {told}");
    }
    cluster.servers[2].kill();

    assert!(prints(&cluster, &["kv", "get", "key"]).contains("new"));
}

#[test]
fn a_founding_member_does_not_join_its_own_cluster() {
    let mut cluster = Cluster::start(3, &[]);
    let peer = format!("127.0.0.1:{}", cluster.servers[1].peer);
    let founder = &mut cluster.servers[0];
    founder.kill();
    let as_if_joining = |argument: &String| match argument {
        argument if argument == "--initial-cluster" => "--join".to_owned(),
        argument if argument.contains('=') => peer.clone(),
        argument => argument.clone(),
    };
    let arguments: Vec<String> = founder.arguments().iter().map(as_if_joining).collect();
    let output = support::althing().args(arguments).output().expect("the program was built");
    let told = String::from_utf8_lossy(&output.stderr);
    assert_eq!(code(&output), Some(1), "{told}");
    assert!(told.contains("founded") && told.contains("--initial-cluster"), "{told}");
    founder.start();
    founder.wait_until_ready();
}

/// It would found the cluster again, and serve it beside the other one.
#[test]
fn who_founded_alone_and_lost_its_data_hears_of_it_from_those_who_came_later() {
    let mut cluster = Cluster::start(1, &[]);
    for name in ["n2", "n3"] {
        let newcomer = cluster.plan_newcomer(name, &[]);
        let peer = format!("127.0.0.1:{}", cluster.servers[newcomer].peer);
        prints(&cluster, &["member", "add", name, "--peer", &peer]);
        cluster.servers[newcomer].start();
        cluster.servers[newcomer].wait_until_ready();
        wait_until("it votes", || !prints(&cluster, &["member", "list"]).contains("learner"));
    }
    // Before that they could not know.
    let later = &cluster.servers[1..];
    wait_until("they have noted what it holds", || {
        later.iter().all(|server| server.data.join("holdings").exists())
    });
    let founder = &mut cluster.servers[0];
    founder.kill();
    lose_data(founder);
    founder.start();
    wait_for_end(founder);
    assert!(founder.log().contains("has forgotten what it promised"), "{}", founder.log());
}
