//! Two full members and a witness: the cluster survives the loss of any one of them.

use serde_json::Value;

use crate::support::{Cluster, code, http, http_get, run, wait_until};

/// Returns whether a command succeeds with all members as endpoints, including the witness.
fn works(cluster: &Cluster, arguments: &[&str]) -> bool {
    code(&run(&cluster.endpoints(), arguments, b"")) == Some(0)
}

/// Returns the nodes from `althing server status`.
fn nodes(cluster: &Cluster) -> Vec<Value> {
    let output = run(&cluster.endpoints(), &["server", "status", "-o", "json"], b"");
    let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    status["nodes"].as_array().cloned().unwrap_or_default()
}

/// Waits until every member is up and has no lag.
fn wait_until_whole(cluster: &Cluster) {
    wait_until("all members are up to date", || {
        let nodes = nodes(cluster);
        nodes.len() == 3 && nodes.iter().all(|node| node["lag"] == 0)
    });
}

/// Adds a witness to a two-node cluster and waits until it votes. Returns its index.
fn add_witness(cluster: &mut Cluster, protocol: &str) -> usize {
    let witness = cluster.plan_joining_node("n3", &["--consensus", protocol]);
    let (peer, client) = {
        let server = &cluster.servers[witness];
        (format!("127.0.0.1:{}", server.peer), server.endpoint())
    };
    let add = ["server", "member", "add", "n3", "--peer", &peer, "--client", &client, "--witness"];
    let added = run(&cluster.servers[0].endpoint(), &add, b"");
    assert_eq!(code(&added), Some(0), "{added:?}");
    cluster.servers[witness].start();
    wait_until("the witness votes", || {
        let list =
            run(&cluster.servers[0].endpoint(), &["server", "member", "list", "-o", "raw"], b"");
        let list = String::from_utf8_lossy(&list.stdout).into_owned();
        list.lines().any(|line| line.starts_with("n3\t") && line.contains("\twitness\t"))
    });
    witness
}

fn survives_any_single_failure(protocol: &str) {
    let mut cluster = Cluster::start(2, &["--consensus", protocol]);
    assert!(works(&cluster, &["kv", "put", "before", "it"]));
    let witness = add_witness(&mut cluster, protocol);
    crate::identity::common_identity(&cluster);
    for (round, gone) in [0, 1, witness, 0, 1].into_iter().enumerate() {
        wait_until_whole(&cluster);
        cluster.servers[gone].kill();
        let value = round.to_string();
        wait_until("writes go on", || works(&cluster, &["kv", "put", "round", &value]));
        let found = run(&cluster.endpoints(), &["kv", "get", "round"], b"");
        assert_eq!(String::from_utf8_lossy(&found.stdout).trim(), value, "{found:?}");
        cluster.servers[gone].start();
    }
    wait_until_whole(&cluster);

    // etcd clients assume that every member with a client URL serves keys, so the witness lists
    // none.
    let list = run(&cluster.endpoints(), &["server", "member", "list", "-o", "json"], b"");
    let list: Value = serde_json::from_slice(&list.stdout).expect("JSON");
    let asked = http(cluster.servers[0].client, "POST", "/v3/cluster/member/list", "{}");
    let (_, asked) = asked.expect("the process runs");
    let asked: Value = serde_json::from_str(&asked).expect("JSON");
    let shown = asked["members"].as_array().expect("three").iter();
    assert_eq!(shown.filter(|member| member["clientURLs"].is_array()).count(), 2, "{asked}");
    let own = list["members"].as_array().expect("three").iter();
    assert!(own.clone().all(|member| member["client_urls"][0].is_string()), "{list}");

    // The witness reports its role, and its error names the full members.
    let roles = nodes(&cluster).into_iter().map(|node| node["role"].clone());
    assert_eq!(roles.filter(|role| role == "witness").count(), 1);
    let server = &cluster.servers[witness];
    for arguments in [&["kv", "get", "round"][..], &["kv", "put", "round", "x"]] {
        let refused = run(&server.endpoint(), arguments, b"");
        let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
        let whole = ["is the witness and keeps no keys; ask", "n1 on 127.0.0.1", "n2 on 127.0.0.1"];
        assert_ne!(code(&refused), Some(0));
        assert!(whole.iter().all(|part| stderr.contains(part)), "{stderr}");
    }
    let (_, metrics) = http_get(server.client, "/metrics").expect("the process runs");
    assert!(metrics.contains("althing_server_is_witness 1"), "{metrics}");
    let removed = run(&server.endpoint(), &["server", "member", "remove", "n1"], b"");
    assert_ne!(code(&removed), Some(0), "a witness cannot check permissions");
}

#[test]
fn any_single_failure_is_survived_with_raft() {
    survives_any_single_failure("raft");
}

#[test]
fn any_single_failure_is_survived_with_multi_paxos() {
    survives_any_single_failure("paxos");
}
