//! Abusive clients: the node's memory stays bounded, and other clients are still served.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use althing_etcd_api::{SmallBufferCodec, etcdserverpb as pb};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio_stream::StreamExt as _;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;

use crate::support::{Cluster, Server, TEST_TIMEOUT, http, wait_until};

/// Maximum resident memory of a node in these tests, in bytes.
const MEMORY_MAX: u64 = 512 << 20;

/// Returns the node's resident memory in bytes.
fn memory(server: &mut Server) -> u64 {
    let path = format!("/proc/{}/status", server.process().id());
    let status = std::fs::read_to_string(path).expect("the process runs");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("Linux reports VmRSS");
    let kibibytes = line.split_whitespace().nth(1).expect("a number");
    kibibytes.parse::<u64>().expect("a number") << 10
}

fn assert_bounded(server: &mut Server, when: &str) {
    let memory = memory(server);
    println!("{when}: {} MiB", memory >> 20);
    assert!(memory < MEMORY_MAX, "{when}: {} MiB", memory >> 20);
}

/// Asserts that a put from a new client succeeds.
fn assert_served(server: &Server, when: &str) {
    let put = http(server.client, "POST", "/v3/kv/put", r#"{"key": "YQ==", "value": "Yg=="}"#);
    assert!(matches!(put, Some((200, _))), "{when}: {put:?}");
}

fn connect(server: &Server, printed: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", server.client)).expect("the server listens");
    stream.write_all(printed).expect("the write succeeds");
    stream
}

/// The HTTP/2 connection preface with an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn ten_thousand_idle_connections_are_tolerated() {
    let count = 10_000;
    let files = althing_os::process::raise_file_limit().unwrap_or(u64::MAX);
    assert!(files > count as u64 + 500, "the open-file limit is too low (ulimit -Hn)");
    let mut cluster = Cluster::start(1, &[]);
    let server = &mut cluster.servers[0];
    let heads = [&b""[..], b"GET /version HTTP/1.1\r\n", HTTP2_PREFACE];
    let crowd: Vec<TcpStream> = (0..count).map(|n| connect(server, heads[n % 3])).collect();
    assert_served(server, "among 10,000 idle connections");
    assert_bounded(server, "with 10,000 idle connections");
    drop(crowd);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn idle_connections_at_the_limit_do_not_block_new_clients() {
    const COUNT: usize = 3000;
    let mut cluster = Cluster::plan(1, &[]);
    // The connection limit is derived from the open-file limit.
    cluster.servers[0].start_with_file_limit(1000);
    cluster.servers[0].wait_until_ready();
    let server = &mut cluster.servers[0];
    let mut crowd = Vec::new();
    for _ in 0..COUNT {
        crowd.push(connect(server, HTTP2_PREFACE));
    }
    // The newest connections are protected from eviction for one second.
    let start = std::time::Instant::now();
    while http(server.client, "GET", "/version", "").is_none_or(|(status, _)| status != 200) {
        assert!(start.elapsed() < TEST_TIMEOUT, "idle connections lock out new clients");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_bounded(server, "at the connection limit");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn unfinished_bodies_share_a_memory_budget() {
    const COUNT: usize = 300;
    let mut cluster = Cluster::start(1, &[]);
    let server = &mut cluster.servers[0];
    let body = vec![b'a'; 3 << 20];
    let head = format!(
        "POST /v3/kv/put HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n",
        body.len() + 1
    );
    let mut crowd = Vec::new();
    for _ in 0..COUNT {
        let mut stream = connect(server, head.as_bytes());
        stream.set_write_timeout(Some(TEST_TIMEOUT)).expect("a valid timeout");
        // The node closes a rejected connection in the middle of the body.
        let _ = stream.write_all(&body);
        crowd.push(stream);
    }
    let is_rejected = |mut stream: &TcpStream| {
        stream.set_read_timeout(Some(Duration::from_millis(1))).expect("a valid timeout");
        let mut response = [0; 12];
        stream.read(&mut response).is_ok() && response.ends_with(b"429")
    };
    // On a busy machine, the bodies can still be in the kernel's buffers.
    wait_until("a request is rejected with 429", || crowd.iter().any(is_rejected));
    assert_bounded(server, "with 900 MiB of unfinished bodies");
    drop(crowd);
    let start = std::time::Instant::now();
    while http(server.client, "POST", "/v3/kv/put", r#"{"key": "YQ=="}"#)
        .is_none_or(|(status, _)| status != 200)
    {
        assert!(start.elapsed() < TEST_TIMEOUT, "the memory budget is not released");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Clients request large ranges and never read the responses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
async fn unread_responses_share_a_memory_budget() {
    const KEYS: usize = 16;
    const ANSWERS: usize = 128;
    let mut cluster = Cluster::start(1, &[]);
    let server = &mut cluster.servers[0];
    let mut kv = server.kv();
    for key in 0..KEYS {
        let key = format!("big-{key}").into();
        let value = vec![7; 1 << 20].into();
        let request = pb::PutRequest { key, value, ..Default::default() };
        kv.put(request).await.expect("the write succeeds");
    }
    // Make the unary call as a streaming one, so that the response can be left unread.
    let mut client = tonic::client::Grpc::new(server.channel());
    let mut ask = async || {
        client.ready().await.expect("the server listens");
        let key = b"big-".to_vec().into();
        let range_end = b"big.".to_vec().into();
        let request = pb::RangeRequest { key, range_end, ..Default::default() };
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
        let codec = SmallBufferCodec::<_, pb::RangeResponse>::default();
        let response = client.server_streaming(tonic::Request::new(request), path, codec).await;
        response.map(tonic::Response::into_inner)
    };
    let mut responses = Vec::new();
    let mut refused = 0;
    for _ in 0..ANSWERS {
        match ask().await {
            Ok(response) => responses.push(response),
            Err(status) => {
                assert_eq!(status.code(), tonic::Code::Unknown, "{status}");
                refused += 1;
            }
        }
    }
    assert_bounded(server, "with 2 GiB of unread responses");
    assert!(0 < refused && refused < ANSWERS, "{refused} requests were rejected");
    assert_served(server, "with unread responses");
    drop(responses);
    let start = std::time::Instant::now();
    while ask().await.is_err() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the memory budget is not released");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn deep_nesting_is_rejected() {
    let mut cluster = Cluster::start(1, &[]);
    let server = &mut cluster.servers[0];
    let depth = 100_000;
    let text = "{\"success\":[{\"request_txn\":".repeat(depth) + "{}" + &"}]}".repeat(depth);
    let (status, response) = http(server.client, "POST", "/v3/kv/txn", &text).expect("a response");
    assert_eq!(status, 400, "{response}");

    // The same in protobuf: transactions nested through their operations.
    let mut message: Vec<u8> = Vec::new();
    for _ in 0..2000 {
        for tag in [0x22, 0x12] {
            let mut outer = vec![tag];
            let mut length = message.len();
            while length >= 0x80 {
                outer.push(length as u8 | 0x80);
                length >>= 7;
            }
            outer.push(length as u8);
            outer.append(&mut message);
            message = outer;
        }
    }
    let mut framed = vec![0];
    framed.extend((message.len() as u32).to_be_bytes());
    framed.append(&mut message);
    let mut stream = connect(
        server,
        format!(
            "POST /etcdserverpb.KV/Txn HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\
             content-type: application/grpc\r\ncontent-length: {}\r\n\r\n",
            framed.len()
        )
        .as_bytes(),
    );
    stream.write_all(&framed).expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.contains("recursion%20limit"), "{response}");
    assert_served(server, "after deeply nested requests");
}

/// Rapid reset: the client cancels each request immediately, at no cost to itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(feature = "servers")]
#[ignore = "needs linux, time"]
async fn rapidly_cancelled_requests_are_tolerated() {
    const CONNECTIONS: usize = 4;
    const REQUESTS: usize = 5000;
    let mut cluster = Cluster::start(1, &[]);
    let server = &mut cluster.servers[0];
    let mut crowd = tokio::task::JoinSet::new();
    for _ in 0..CONNECTIONS {
        let kv = server.kv();
        crowd.spawn(async move {
            let mut left = 0;
            for _ in 0..REQUESTS {
                let mut kv = kv.clone();
                let request = pb::PutRequest { key: b"a".to_vec().into(), ..Default::default() };
                let asked = tokio::spawn(async move { kv.put(request).await.is_ok() });
                tokio::task::yield_now().await;
                asked.abort();
                left += usize::from(asked.await.is_err());
            }
            left
        });
    }
    let left: usize = crowd.join_all().await.into_iter().sum();
    assert!(left > REQUESTS, "only {left} requests were cancelled");
    assert_bounded(server, "after cancelled requests");
    assert_served(server, "after cancelled requests");
}

/// A thousand watchers share one connection, each with a large unread message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(feature = "servers")]
#[ignore = "needs linux, time"]
async fn a_crowd_of_watchers_that_read_nothing_is_bounded() {
    const WATCHERS: usize = 1000;
    const VALUE: usize = 1400 << 10;
    let mut cluster = Cluster::start(1, &["--retention", "all"]);
    let server = &mut cluster.servers[0];
    let key = b"big".to_vec();
    let value = vec![7; VALUE].into();
    let request = pb::PutRequest { key: key.clone().into(), value, ..Default::default() };
    server.kv().put(request).await.expect("the write succeeds");
    // The connection window fits all messages, and each stream window almost nothing.
    let endpoint = Endpoint::from_shared(format!("http://{}", server.endpoint()));
    let endpoint = endpoint.expect("an address").initial_connection_window_size(1 << 30);
    let channel = endpoint.initial_stream_window_size(1 << 10).connect_lazy();
    let mut streams = Vec::new();
    for _ in 0..WATCHERS {
        let create = pb::WatchCreateRequest {
            key: key.clone().into(),
            start_revision: 1,
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
        let mut client = WatchClient::new(channel.clone());
        streams.push(client.watch(requests).await.expect("it watches").into_inner());
    }
    // Wait until memory stops growing.
    let mut last = memory(server);
    let mut quiet = 0;
    while quiet < 5 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let now = memory(server);
        quiet = if now < last + (1 << 20) { quiet + 1 } else { 0 };
        last = now;
    }
    assert_bounded(server, "with 1,000 watchers that read nothing");
    assert_served(server, "beside watchers that read nothing");
}

/// The watchers never read, and their pending events total one gibibyte.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
async fn a_gibibyte_that_no_watcher_reads_costs_no_memory() {
    const WATCHERS: usize = 32;
    const PUTS: usize = 64;
    const VALUE: usize = 512 << 10;
    let mut cluster = Cluster::start(1, &["--retention", "all"]);
    let server = &mut cluster.servers[0];
    let mut streams = Vec::new();
    for _ in 0..WATCHERS {
        let create = pb::WatchCreateRequest { key: b"big".to_vec().into(), ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
        let mut client = WatchClient::new(server.channel()).max_decoding_message_size(64 << 20);
        let mut stream = client.watch(requests).await.expect("it watches").into_inner();
        stream.message().await.expect("it continues").expect("it was created");
        streams.push(stream);
    }
    let before = memory(server);
    let mut kv = server.kv();
    for put in 0..PUTS {
        let value = vec![put as u8; VALUE].into();
        let request = pb::PutRequest { key: b"big".to_vec().into(), value, ..Default::default() };
        kv.put(request).await.expect("the write succeeds");
    }
    let grown = memory(server).saturating_sub(before);
    println!(
        "{} MiB of events, memory grew by {} MiB",
        (WATCHERS * PUTS * VALUE) >> 20,
        grown >> 20
    );
    assert!(grown < MEMORY_MAX, "memory grew by {} MiB", grown >> 20);
    // The first watcher starts to read and must get every event.
    let mut seen = 0;
    while seen < PUTS {
        let response = streams[0].message().await.expect("it continues").expect("an event");
        for event in response.events {
            let value = event.kv.expect("a put").value;
            assert!(value.len() == VALUE && value[0] as usize == seen, "event {seen}");
            seen += 1;
        }
    }
}
