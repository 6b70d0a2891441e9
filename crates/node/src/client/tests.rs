//! Tests the client server over loopback sockets with a fake driver. The fake applies proposals
//! immediately, unless a test pauses it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use althing_core::{ClusterId, Index, NodeId};
use althing_keyspace::Keyspace;
use althing_replication::runtime::Request::Read;
use althing_replication::runtime::{ProposedCommand, Requests};
use http::Response;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::either::Either::{Left, Right};
use tonic::body::Body;
use tonic::{Code, Status};

use super::status::remap_oversized_message_status;
use super::*;
use crate::handle::{Applied, Handle, NodeInfo, Request as DriverRequest, Shared, TimeLimits};

/// A server under test.
struct Server {
    address: SocketAddr,
    shared: Arc<Shared>,
    /// The kinds of request that the fake driver received: `propose` or `read`.
    received: mpsc::UnboundedReceiver<&'static str>,
    /// Pauses the fake driver while `false`.
    responding: watch::Sender<bool>,
    /// Keeps the node's stop signal open. These tests never send it.
    _stop: watch::Sender<bool>,
    shutdown: Option<oneshot::Sender<()>>,
    serving: JoinHandle<()>,
}

impl Server {
    async fn start(limits: Limits) -> Self {
        let node = NodeId::new(2).expect("not zero");
        let name = "only".to_owned();
        let keyspace = Keyspace::new();
        let info = NodeInfo {
            options: crate::Options::default(),
            consensus: crate::Consensus::Raft,
            cluster: ClusterId(1),
            node,
            name,
            initial_members: BTreeMap::new(),
            quota_bytes: 1 << 20,
            limits: TimeLimits {
                timeout: Duration::from_secs(5),
                lease_seconds_min: 2,
                token_ttl: Duration::from_secs(300),
            },
        };
        let (stop, stopping) = watch::channel(false);
        let shared = Arc::new(Shared::new(info, stopping, keyspace));
        let (handle, inbox) = Handle::new(Arc::clone(&shared));
        let (note, received) = mpsc::unbounded_channel();
        let (responding, is_responding) = watch::channel(true);
        tokio::spawn(fake_driver(Arc::clone(&shared), inbox, note, is_responding));

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
        let address = listener.local_addr().expect("it is bound");
        let (shutdown, told) = oneshot::channel::<()>();
        let (_, life) = watch::channel(crate::life::Life::Serving(handle));
        let port = Port { tls: None, life, limits: limits.clone(), is_for_monitoring: false };
        let build = move |handle| Services::new(handle, &limits, &TokenSettings::default());
        let serving = tokio::spawn(serve(listener, port, build, async {
            // Dropping the sender also stops the server.
            let _ = told.await;
        }));
        Self {
            address,
            shared,
            received,
            responding,
            _stop: stop,
            shutdown: Some(shutdown),
            serving,
        }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.expect("the server listens")
    }

    /// Posts JSON on a new connection and returns the response head and body.
    async fn post(&self, path: &str, body: &str) -> String {
        read_to_end(self.start_post(path, body).await).await
    }

    async fn start_post(&self, path: &str, body: &str) -> TcpStream {
        let mut stream = self.connect().await;
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.expect("the server reads");
        stream
    }

    async fn get(&self, path: &str) -> String {
        let mut stream = self.connect().await;
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("the server reads");
        read_to_end(stream).await
    }

    fn shut_down(&mut self) {
        let shutdown = self.shutdown.take().expect("shut down once");
        shutdown.send(()).expect("the server waits for this");
    }
}

async fn fake_driver(
    shared: Arc<Shared>,
    mut inbox: Requests<DriverRequest>,
    note: mpsc::UnboundedSender<&'static str>,
    mut responding: watch::Receiver<bool>,
) {
    let mut index = Index::ZERO;
    loop {
        let request = tokio::select! {
            Some(request) = inbox.own.recv() => Left(request),
            Some(request) = inbox.common.recv() => Right(request),
            else => return,
        };
        // The test may have dropped the receiver.
        let _ = note.send(if matches!(request, Right(Read { .. })) { "read" } else { "propose" });
        let _ = responding.wait_for(|responding| *responding).await;
        match request {
            Right(Read { respond }) => drop(respond.send(Ok(()))),
            // Leases and members are tested with real nodes.
            Left(DriverRequest::Lease { .. }) | Right(_) => {}
            Left(DriverRequest::Propose { payload, respond, .. }) => {
                index = index.next();
                let command = ProposedCommand::decode(&payload).expect("a valid envelope").command;
                let applied = shared.keyspace_mut().apply(index, command);
                let applied = applied.map(|reply| Applied { reply, term: 3, index });
                drop(respond.send(Ok(applied)));
            }
        }
    }
}

async fn read_to_end(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    // A connection reset also ends the response.
    let _ = stream.read_to_end(&mut bytes).await;
    String::from_utf8_lossy(&bytes).into_owned()
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

#[tokio::test]
async fn a_written_key_can_be_read() {
    let mut server = Server::start(Limits::default()).await;
    let response = server.post("/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await;
    let header = r#"{"header":{"cluster_id":"1","member_id":"2","revision":"2","raft_term":"3"}}"#;
    assert!(response.starts_with("HTTP/1.1 200") && response.ends_with(header), "{response}");
    let response = server.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await;
    assert!(response.contains(r#""value":"Yg==""#), "{response}");
    assert_eq!(server.received.try_recv(), Ok("propose"));
    assert_eq!(server.received.try_recv(), Ok("read"));
    let puts = server.shared.metrics.requests.get(crate::metrics::Method::Put, Code::Ok);
    assert_eq!(puts, 1);
}

#[tokio::test]
async fn only_serializable_reads_skip_the_read_index() {
    let mut server = Server::start(Limits::default()).await;
    let range = r#"{"key":"YQ==","serializable":true}"#;
    server.post("/v3/kv/range", range).await;
    assert_eq!(server.received.try_recv(), Ok("read"), "the first read catches up");
    server.post("/v3/kv/range", range).await;
    server.post("/v3/kv/txn", &format!(r#"{{"success":[{{"request_range":{range}}}]}}"#)).await;
    assert!(server.received.try_recv().is_err(), "a serializable read is local");
    for txn in [
        r#"{"success":[{"request_range":{"key":"YQ=="}}]}"#,
        // A transaction with only comparisons is linearizable.
        r#"{"compare":[{"key":"YQ==","create_revision":"0","target":"CREATE"}]}"#,
    ] {
        server.post("/v3/kv/txn", txn).await;
        assert_eq!(server.received.try_recv(), Ok("read"), "{txn}");
    }
    server.post("/v3/kv/txn", r#"{"failure":[{"request_delete_range":{"key":"YQ=="}}]}"#).await;
    assert_eq!(server.received.try_recv(), Ok("propose"), "either branch may write");
}

#[tokio::test]
async fn an_oversized_request_never_reaches_the_driver() {
    let mut server = Server::start(Limits::default()).await;
    let value = "AAAA".repeat(REQUEST_BYTES_MAX / 3);
    let response =
        server.post("/v3/kv/put", &format!(r#"{{"key":"YQ==","value":"{value}"}}"#)).await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    assert!(response.contains("etcdserver: request is too large"), "{response}");
    let many = vec![r#"{"request_put":{"key":"YQ=="}}"#; 129].join(",");
    let response = server.post("/v3/kv/txn", &format!(r#"{{"success":[{many}]}}"#)).await;
    assert!(response.contains("etcdserver: too many operations in txn request"), "{response}");
    assert!(server.received.try_recv().is_err());
}

#[tokio::test]
async fn a_full_store_is_ready_but_not_healthy() {
    let server = Server::start(Limits::default()).await;
    assert!(server.get("/health").await.contains("RAFT NO LEADER"), "the fake has no leader");
    let response = server.get("/readyz").await;
    assert!(response.contains("[-]non_learner failed"), "the fake is no voter: {response}");
    assert!(server.get("/readyz/space").await.starts_with("HTTP/1.1 200"));
    // The quota is a mebibyte.
    let value = "AAAA".repeat((1 << 20) / 3 - 500);
    server.post("/v3/kv/put", &format!(r#"{{"key":"YQ==","value":"{value}"}}"#)).await;
    let response = server.post("/v3/kv/put", r#"{"key":"YQ==","value":"YQ=="}"#).await;
    assert!(response.starts_with("HTTP/1.1 200"), "there is still room for a little: {response}");
    while server.post("/v3/kv/put", r#"{"key":"YQ=="}"#).await.starts_with("HTTP/1.1 200") {}
    let response = server.get("/readyz?verbose&exclude=non_learner").await;
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("[+]storage"), "{response}");
    assert!(server.get("/readyz/space").await.contains("[-]space failed: "));
    assert!(server.get("/health").await.contains("ALARM NOSPACE"));
    assert!(server.post("/v3/maintenance/alarm", "{}").await.contains("NOSPACE"));
    assert!(server.get("/livez").await.starts_with("HTTP/1.1 200"), "a restart would not help");
}

#[tokio::test]
async fn a_watch_from_a_negative_revision_is_cancelled() {
    let server = Server::start(Limits::default()).await;
    let request = r#"{"create_request":{"key":"YQ==","start_revision":-1}}"#;
    let mut stream = server.start_post("/v3/watch", request).await;
    let mut response = String::new();
    // The stream stays open, and each of its messages is one line.
    while !response.ends_with("}\n") {
        response.push(stream.read_u8().await.expect("a message").into());
    }
    assert!(response.contains("required revision has been compacted"), "{response}");
}

/// Clients check the HTTP status of a stream, not the error in its body.
#[tokio::test]
async fn an_initial_stream_error_sets_the_http_status() {
    let server = Server::start(Limits::default()).await;
    for path in ["/v3/lease/keepalive", "/v3/watch"] {
        let response = server.post(path, "[]").await;
        assert!(
            response.starts_with("HTTP/1.1 400") && response.contains("\"error\""),
            "{response}"
        );
    }
}

#[tokio::test]
async fn one_port_serves_http1_and_http2() {
    let server = Server::start(Limits::default()).await;
    assert!(server.get("/version").await.contains(r#""etcdserver":"3.7.4""#));
    let mut stream = server.connect().await;
    stream.write_all(PREFACE).await.expect("the server reads");
    let mut frame = [0; 9];
    stream.read_exact(&mut frame).await.expect("the server's settings");
    assert_eq!(frame[3], 4, "the first frame of HTTP/2 has the type of settings");
}

#[tokio::test]
async fn unknown_routes_fail_in_the_protocol_of_the_request() {
    let server = Server::start(Limits::default()).await;
    let response = server.post("/v3/maintenance/later", "{}").await;
    assert!(response.starts_with("HTTP/1.1 501") && response.contains("\"code\":12"), "{response}");
    assert!(server.post("/v3/nothing", "{}").await.starts_with("HTTP/1.1 404"));
    assert!(server.get("/nothing").await.starts_with("HTTP/1.1 404"));
    let mut stream = server.connect().await;
    let request = "POST /etcdserverpb.Moon/Land HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\
        Content-Type: application/grpc\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(request.as_bytes()).await.expect("the server reads");
    let response = read_to_end(stream).await;
    assert!(
        response.starts_with("HTTP/1.1 200") && response.contains("grpc-status: 12"),
        "{response}"
    );
}

#[tokio::test]
async fn a_connection_above_the_limit_is_closed() {
    let server = Server::start(Limits { connections: 2, ..Limits::default() }).await;
    let mut first = server.connect().await;
    let second = server.connect().await;
    assert_eq!(read_to_end(server.connect().await).await, "", "there is no third slot");
    first.write_all(b"GET /version HTTP/1.0\r\n\r\n").await.expect("the server reads");
    assert!(read_to_end(first).await.contains("200 OK"));
    drop(second);
    // The slot is released once the server notices the closed connection.
    while !server.get("/version").await.contains("200 OK") {}
    assert!(server.shared.metrics.client_connections_refused.get() >= 1);
}

#[tokio::test]
async fn idle_and_malformed_connections_are_closed() {
    let limits = Limits { first_bytes_timeout: Duration::from_millis(50), ..Limits::default() };
    let server = Server::start(limits).await;
    for input in [&b""[..], b"PRI * HT", &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3]] {
        let mut stream = server.connect().await;
        stream.write_all(input).await.expect("the server reads");
        let response = read_to_end(stream).await;
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 400"), "{response}");
    }
    let mut silent = server.connect().await;
    assert_eq!(silent.read(&mut [0; 1]).await.expect("an orderly end"), 0);
    assert!(server.get("/version").await.contains("200 OK"));
}

#[tokio::test]
async fn a_client_that_stops_reading_is_disconnected() {
    // Enough responses to overflow the socket buffers.
    const ANSWERS: usize = 100;
    let limits = Limits { response_timeout: Duration::from_millis(200), ..Limits::default() };
    let server = Server::start(limits).await;
    let value = "AAAA".repeat((1 << 19) / 3);
    server.post("/v3/kv/put", &format!(r#"{{"key":"YQ==","value":"{value}"}}"#)).await;
    let connections = async |count| {
        while server.shared.metrics.client_connections.get() != count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    connections(0).await;
    let mut stream = server.connect().await;
    let request = "POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 14\r\n\r\n\
        {\"key\":\"YQ==\"}";
    stream.write_all(request.repeat(ANSWERS).as_bytes()).await.expect("the server reads");
    connections(1).await;
    let hung_up = tokio::time::timeout(Duration::from_secs(60), connections(0)).await;
    hung_up.expect("the client is disconnected");
    let responses = read_to_end(stream).await;
    assert!(responses.matches("HTTP/1.1 200").count() < ANSWERS);
}

#[tokio::test]
async fn a_shutdown_lets_requests_in_flight_end() {
    let mut server = Server::start(Limits::default()).await;
    server.responding.send_replace(false);
    let mut stream = server.connect().await;
    let request = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 14\r\n\r\n";
    stream.write_all(request.as_bytes()).await.expect("the server reads");
    stream.write_all(br#"{"key":"YQ=="}"#).await.expect("the server reads");
    assert_eq!(server.received.recv().await, Some("propose"));
    server.shut_down();
    while TcpStream::connect(server.address).await.is_ok() {}
    assert!(!server.serving.is_finished(), "the request is still in flight");
    server.responding.send_replace(true);
    assert!(read_to_end(stream).await.contains(r#""revision":"2""#));
    server.serving.await.expect("it ends without a panic");
}

#[tokio::test]
async fn a_shutdown_ends_after_the_grace_period() {
    let limits = Limits { shutdown_grace: Duration::from_millis(50), ..Limits::default() };
    let mut server = Server::start(limits).await;
    let mut unresponsive = server.connect().await;
    unresponsive.write_all(PREFACE).await.expect("the server reads");
    let mut frame = [0; 9];
    unresponsive.read_exact(&mut frame).await.expect("the server's settings");
    // The client acknowledges nothing from here on.
    server.shut_down();
    server.serving.await.expect("it ends without a panic");
}

#[test]
fn a_message_over_the_limit_is_a_resource_exhausted() {
    let code = |response: &Response<Body>| {
        Status::from_header_map(response.headers()).map(|status| status.code())
    };
    let by_tonic = Status::out_of_range(
        "Error, decoded message length too large: found 9 bytes, the limit is: 1 bytes",
    );
    let response = remap_oversized_message_status(by_tonic.into_http());
    assert_eq!(code(&response), Some(Code::ResourceExhausted));
    let told = Status::from_header_map(response.headers()).expect("a status");
    assert_eq!(told.message(), "grpc: received message larger than max (1)");
    let by_the_keyspace =
        Status::out_of_range("etcdserver: mvcc: required revision has been compacted");
    let response = remap_oversized_message_status(by_the_keyspace.into_http());
    assert_eq!(code(&response), Some(Code::OutOfRange));
}
