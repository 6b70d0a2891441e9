//! Tests of the client API over real sockets, against a node with a real log.

mod auth;
#[cfg(feature = "soak")]
mod backup;
mod gateway;
mod grpc_health;
mod gzip;
mod history;
mod lease;
mod metrics;
mod range_stream;
mod rights;
mod space;
mod wait_queue;
mod watch;
mod websocket;

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use althing_node::{Listeners, MemberAddress, Node, Settings};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use tempfile::TempDir;
use tonic::transport::Channel;

/// Timeout for operations that are expected to succeed.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A single-node cluster.
struct Server {
    node: Node,
    settings: Settings,
    peer: SocketAddr,
    data: TempDir,
}

impl Server {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    async fn start_with(change: impl FnOnce(&mut Settings)) -> Self {
        // The nodes of many tests share this process, and a shell on macOS allows 256 files.
        althing_os::process::raise_file_limit();

        let data = TempDir::new().expect("there is room for a folder");
        let bind = || TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let listeners = Listeners { client: bind(), peer: bind() };
        let peer = listeners.peer.local_addr().expect("it is bound");
        let members = vec![MemberAddress { name: "only".to_owned(), peer: peer.to_string() }];
        let mut settings = Settings::new("only", data.path(), members);
        if let Ok(consensus) = std::env::var("ALTHING_TEST_CONSENSUS") {
            settings.consensus = consensus.parse().expect("it names a protocol");
        }
        settings.election_timeout = Duration::from_millis(100);
        settings.heartbeat_interval = Duration::from_millis(20);
        // Dropping the node blocks the runtime that would close the test's connections.
        settings.limits.shutdown_grace = Duration::from_millis(50);
        change(&mut settings);
        let node = Node::start(settings.clone(), listeners).expect("the node starts");
        let server = Self { node, settings, peer, data };
        server.put("ready", "").await;
        server
    }

    /// Restarts the node with the same data folder and addresses.
    async fn restart(self) -> Self {
        let Self { node, settings, peer, data } = self;
        let client = node.client_address();
        tokio::task::spawn_blocking(move || node.stop()).await.expect("it stops");
        let bind = |address| TcpListener::bind(address).expect("the port was just released");
        let listeners = Listeners { client: bind(client), peer: bind(peer) };
        let node = Node::start(settings.clone(), listeners).expect("the node starts");
        Self { node, settings, peer, data }
    }

    /// Stops the node while the test's connections still answer, so that it need not wait for them.
    async fn stop(self) {
        tokio::task::spawn_blocking(move || drop(self)).await.expect("it stops");
    }

    fn address(&self) -> String {
        self.node.client_address().to_string()
    }

    async fn channel(&self) -> Channel {
        let endpoint = Channel::from_shared(format!("http://{}", self.address()));
        endpoint.expect("an address").connect().await.expect("the node listens")
    }

    async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel().await)
    }

    async fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel().await)
    }

    /// Writes a key and returns the revision of the write.
    async fn put(&self, key: &str, value: &str) -> i64 {
        self.put_with_lease(key, value, 0).await
    }

    async fn put_with_lease(&self, key: &str, value: &str, lease: i64) -> i64 {
        let request = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease,
            ..Default::default()
        };
        let response = self.kv().await.put(request).await.expect("the put succeeds").into_inner();
        response.header.expect("a header").revision
    }

    async fn delete(&self, key: &str, range_end: &str) -> i64 {
        let key = key.to_owned().into();
        let range_end = range_end.to_owned().into();
        let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        let response =
            self.kv().await.delete_range(request).await.expect("the call succeeds").into_inner();
        response.header.expect("a header").revision
    }

    async fn compact(&self, revision: i64) {
        let request = pb::CompactionRequest { revision, physical: true };
        self.kv().await.compact(request).await.expect("the revision exists");
    }

    async fn grant(&self, ttl: i64) -> i64 {
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        self.lease().await.lease_grant(request).await.expect("it is granted").into_inner().id
    }

    async fn revoke(&self, id: i64) {
        let request = pb::LeaseRevokeRequest { id };
        self.lease().await.lease_revoke(request).await.expect("it exists");
    }

    async fn exists(&self, key: &str) -> bool {
        let request = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
        self.kv().await.range(request).await.expect("the read succeeds").into_inner().count == 1
    }

    /// Returns the value of a metric, or zero if it is absent.
    async fn metric(&self, name: &str) -> f64 {
        let page = get(&self.address(), "/metrics").await;
        let line = page.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
        line.map_or(0.0, |value| value.parse().expect("a number"))
    }
}

/// Sends a GET request and returns the whole response.
async fn get(address: &str, path: &str) -> String {
    exchange(address, &format!("GET {path}"), "").await
}

/// Sends a request without a body and returns the whole response. Each header ends with CRLF.
async fn exchange(address: &str, target: &str, headers: &str) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("the node listens");
    let request = format!("{target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.expect("the node reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("the page is text");
    response
}

/// Awaits `future`, and panics if it times out.
async fn within_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(TIMEOUT, future).await;
    outcome.unwrap_or_else(|_| panic!("waited {TIMEOUT:?} for {what}"))
}

/// Polls the condition until it is true, and panics if that times out.
async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    within_timeout(what, async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}
