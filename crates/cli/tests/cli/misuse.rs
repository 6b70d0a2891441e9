//! Bad input, bad peers and bad disks. Each causes a clear error and does not affect other clients.

use std::io::ErrorKind::{TimedOut, WouldBlock};
use std::io::{Error, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb as pb;
use althing_testbed::SmallDisk;
use tonic::Code;

use crate::support::{self, Cluster, Server, TEST_TIMEOUT, althing, code, http, run};

fn put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: key.as_bytes().to_vec().into(),
        value: vec![b'x'; bytes].into(),
        ..pb::PutRequest::default()
    }
}

fn operation(put: pb::PutRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

/// Asserts that the node still accepts writes.
async fn assert_serves(server: &Server) {
    server.kv().put(put("still", 1)).await.expect("the node still writes");
}

#[tokio::test]
async fn oversized_requests_get_etcds_errors() {
    let cluster = Cluster::start(1, &[]);
    let server = &cluster.servers[0];
    let mut kv = server.kv();

    let large = kv.put(put("large", 3 << 19)).await.expect_err("1.5 MiB and the key");
    assert_eq!(large.code(), Code::InvalidArgument);
    assert_eq!(large.message(), "etcdserver: request is too large");
    kv.put(put("fits", (3 << 19) - 512)).await.expect("just below the limit");

    let monstrous = kv.put(put("monstrous", 8 << 20)).await.expect_err("far over the limit");
    assert_eq!(monstrous.code(), Code::ResourceExhausted);

    let many = (0..129).map(|number| operation(put(&format!("k{number}"), 1))).collect();
    let txn = pb::TxnRequest { success: many, ..pb::TxnRequest::default() };
    let refused = kv.txn(txn).await.expect_err("129 operations");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert_eq!(refused.message(), "etcdserver: too many operations in txn request");

    let nothing = kv.put(put("", 1)).await.expect_err("no key");
    assert_eq!(nothing.message(), "etcdserver: key is not provided");

    let (status, body) = http(server.client, "POST", "/v3/kv/put", "{\"key\": 7").expect("answer");
    assert_eq!(status, 400, "{body}");
    assert!(body.contains("\"error\""), "{body}");
    assert_serves(server).await;
}

#[test]
fn a_read_uses_its_whole_timeout() {
    const TIME: Duration = Duration::from_millis(900);
    // The listener accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let address = silent.local_addr().expect("a local address");
    let endpoints = format!("{address},127.0.0.1:1,127.0.0.1:1");
    let began = Instant::now();
    let output = run(&endpoints, &["kv", "get", "a", "--timeout", "900ms"], b"");
    assert!(began.elapsed() >= TIME, "{output:?}");
    assert_eq!(code(&output), Some(6), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(printed.contains(&format!("timed out waiting for {address} after 900ms")), "{printed}");
}

/// None of these commands reaches a server.
#[test]
fn mistaken_command_lines_are_rejected() {
    let refused = |arguments: &[&str], why: &str| {
        let output = run("127.0.0.1:1", arguments, b"");
        assert_eq!(code(&output), Some(2), "{arguments:?}: {output:?}");
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(printed.contains(why), "{arguments:?}: {printed}");
    };
    refused(&["kv", "put", "greeting", "--prv"], "--prv");
    refused(&["server", "compact", "-o", "json"], "<REVISION");
    refused(&["lock", "--engine", "mem:", "job", "--", "true"], "in-process engine");
    refused(&["lock", "--engine", "mem:?prefix=a", "job", "--", "true"], "unknown option `prefix`");
    refused(&["server", "snapshot", "save", "/dev/null"], "/dev/null is not a regular file");
    let resolve = ["txn", "resolve", "--database", "bank=postgres://127.0.0.1:1/bank", "old"];
    refused(&resolve, "<--commit|--rollback>");
    refused(&["txn", "orphans", "--database", "bank=mysq://127.0.0.1:1/bank"], "unsupported URL");
}

/// The server accepts connections and never responds.
#[test]
fn connecting_to_an_engine_respects_the_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let address = silent.local_addr().expect("a local address");
    let engine = format!("redis://{address}");
    for limits in [["--timeout", "300ms"], ["--wait", "300ms"]] {
        let lock = [&["lock", "--engine", &engine][..], &limits, &["job", "--", "true"]].concat();
        let output = run("127.0.0.1:1", &lock, b"");
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            printed.contains("timed out after 300ms waiting for a server"),
            "{limits:?}: {printed}"
        );
        assert_eq!(code(&output), Some(5), "{limits:?}: {output:?}");
    }
}

#[tokio::test]
async fn garbage_and_half_open_connections_do_not_affect_clients() {
    let cluster = Cluster::start(3, &[]);
    for server in &cluster.servers {
        for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 4096], &[0; 4096]] {
            let mut stream =
                TcpStream::connect(("127.0.0.1", server.peer)).expect("the server listens");
            // The node may close the connection before all bytes are written.
            let _ = stream.write_all(garbage);
            stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a socket");
            let mut response = Vec::new();
            let ended = stream.read_to_end(&mut response);
            let lasts = |error: &Error| [WouldBlock, TimedOut].contains(&error.kind());
            assert!(!ended.is_err_and(|error| lasts(&error)), "the node keeps the connection open");
            assert!(response.is_empty(), "the node responded to garbage: {response:?}");
        }
    }
    // Open silent and half-finished connections to both ports of every node.
    let mut silent = Vec::new();
    for server in &cluster.servers {
        for port in [server.client, server.peer] {
            for half in [&b""[..], b"PRI * HTTP/2.0\r\n", b"POST /v3/kv/put HTTP/1.1\r\n"] {
                let mut stream =
                    TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
                stream.write_all(half).expect("the write succeeds");
                silent.push(stream);
            }
        }
    }
    for server in &cluster.servers {
        assert_serves(server).await;
    }
    drop(silent);
}

#[test]
fn a_folder_in_use_or_of_another_cluster_is_refused() {
    let mut cluster = Cluster::start(1, &[]);
    let folder = cluster.servers[0].data.display().to_string();
    let start_beside = |token: &str, name: &str| {
        let client = support::free_port();
        let peer = support::free_port();
        let output = althing()
            .args(["serve", "--name", name, "--data", &folder, "--cluster-token", token])
            .args(["--listen-client", &format!("127.0.0.1:{client}")])
            .args(["--listen-peer", &format!("127.0.0.1:{peer}")])
            .output()
            .expect("the process runs");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let in_use = start_beside("althing-cluster", "n1");
    assert!(in_use.contains("cause:") && in_use.contains("process "), "{in_use}");

    cluster.servers[0].kill();
    let other_cluster = start_beside("another", "n1");
    assert!(other_cluster.contains("the data folder belongs to cluster"), "{other_cluster}");

    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready();
}

#[test]
fn a_folder_of_another_node_is_refused() {
    let mut cluster = Cluster::plan(3, &[]);
    cluster.servers[0].start();
    cluster.servers[2].start();
    let folder = cluster.servers[0].data.clone();
    cluster.servers[0].wait_until_ready();
    cluster.servers[0].kill();
    cluster.servers[1].move_data(folder);
    let output = cluster.servers[1].run_until_exit();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("the data folder belongs to node"), "{stderr}");
}

#[test]
fn log_corruption_stops_the_node_and_names_the_offset() {
    let mut cluster = Cluster::start(1, &[]);
    let server = &mut cluster.servers[0];
    for number in 0..20 {
        let body = format!("{{\"key\": \"YQ==\", \"value\": \"{number:04}\"}}");
        assert_eq!(http(server.client, "POST", "/v3/kv/put", &body).map(|a| a.0), Some(200));
    }
    server.kill();
    let segment = std::fs::read_dir(server.files())
        .expect("the data folder")
        .filter_map(Result::ok)
        .map(|entry| entry.path())
        .find(|path| path.file_name().is_some_and(|n| n.to_string_lossy().starts_with("log-")))
        .expect("a log segment");
    let mut bytes = std::fs::read(&segment).expect("readable");
    // Flip a bit in the third block: an acknowledged commit that is followed by others.
    bytes[3 * 4096 + 60] ^= 1;
    std::fs::write(&segment, bytes).expect("writable");

    let output = server.run_until_exit();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(11), "{stderr}");
    let name = segment.file_name().expect("it has one").to_string_lossy().into_owned();
    assert!(stderr.contains(&name), "the file is not named: {stderr}");
    assert!(stderr.contains("at byte 12288"), "the offset is not named: {stderr}");
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs root"]
async fn a_full_disk_stops_one_node_and_loses_nothing() {
    let disk = SmallDisk::mount(48).expect("root mounts it");
    let mut cluster = Cluster::plan(3, &[]);
    let data = disk.path().join("n3");
    cluster.servers[2].move_data(data);
    cluster.start_all();

    let mut kv = cluster.servers[0].kv();
    let start = Instant::now();
    let mut written = 0;
    while cluster.servers[2].is_alive() {
        assert!(start.elapsed() < TEST_TIMEOUT * 2, "the disk does not fill up");
        if kv.put(put(&format!("fill/{written:06}"), 256 << 10)).await.is_ok() {
            written += 1;
        }
    }
    let stderr = cluster.servers[2].log();
    assert!(stderr.contains("no space left"), "{stderr}");
    assert!(stderr.contains("try:"), "no next step: {stderr}");

    // The other nodes keep working and have every acknowledged write.
    assert_serves(&cluster.servers[0]).await;
    let count = pb::RangeRequest {
        key: b"fill/".to_vec().into(),
        range_end: b"fill0".to_vec().into(),
        count_only: true,
        ..pb::RangeRequest::default()
    };
    let counted =
        cluster.servers[1].kv().range(count).await.expect("the server is ready").into_inner();
    assert!(counted.count >= written, "{} of {written}", counted.count);
}

#[test]
fn an_invalid_flag_gets_a_suggestion() {
    for (arguments, expected) in [
        (&["serve", "--listen-client", "nowhere"][..], "host:port"),
        (&["serve", "--name", "x", "--initial-cluster", "y=127.0.0.1:1"], "initial cluster"),
        (&["serve", "--election-timeout", "100ms"], "too short"),
        (&["serve", "--nmae", "n1"], "--name"),
        (&["server", "dev", "--nodes", "2"], "1, 3, 5"),
        (&["server", "dev", "--ports", "99999"], "random"),
    ] {
        let output = althing().args(arguments).output().expect("the process runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {stderr}");
        assert!(stderr.contains(expected), "{arguments:?}: {stderr}");
    }
}

#[test]
fn a_port_that_is_taken_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("bound").port();
    let output = althing()
        .args(["server", "dev", "--ports", &port.to_string()])
        .output()
        .expect("the process runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains(&port.to_string()) && stderr.contains("--ports random"), "{stderr}");
}

/// The interval between checks of a process.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Server {
    /// Returns whether the process has not exited.
    fn is_alive(&mut self) -> bool {
        std::thread::sleep(POLL_INTERVAL);
        self.process().try_wait().expect("the child's status").is_none()
    }
}
