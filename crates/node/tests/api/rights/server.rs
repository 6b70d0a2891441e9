//! A test node with authentication enabled.

use std::net::TcpListener;
use std::time::Duration;

use althing_node::{Listeners, MemberAddress, Node, Settings};
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::Status;
use tonic::transport::Channel;

use super::Caller;
use super::call::{Transport, grpc, json as post};
use super::cases::{Case, bytes};

/// The node and the tokens of its users.
pub(crate) struct Server {
    _node: Node,
    _data: TempDir,
    address: String,
    channel: Channel,
    ann: String,
    root: String,
}

impl Server {
    pub(crate) async fn start() -> Self {
        althing_os::process::raise_file_limit();

        let data = TempDir::new().expect("there is room for a folder");
        let bind = || TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let listeners = Listeners { client: bind(), peer: bind() };
        let peer = listeners.peer.local_addr().expect("it is bound").to_string();
        let members = vec![MemberAddress { name: "only".to_owned(), peer }];
        let mut settings = Settings::new("only", data.path(), members);
        settings.election_timeout = Duration::from_millis(100);
        settings.heartbeat_interval = Duration::from_millis(20);
        settings.limits.shutdown_grace = Duration::from_millis(50);
        let node = Node::start(settings, listeners).expect("the node starts");
        let address = node.client_address().to_string();
        let channel = Channel::from_shared(format!("http://{address}")).expect("an address");
        let channel = channel.connect().await.expect("the node listens");
        let ann = String::new();
        let root = String::new();
        let mut server = Self { _node: node, _data: data, address, channel, ann, root };
        server.create_users().await;
        server.prepare().await;
        server
    }

    async fn create_users(&mut self) {
        for (name, password) in [("root", "r"), ("ann", "a")] {
            self.call_as_root("Auth.UserAdd", json!({ "name": name, "password": password })).await;
        }
        self.call_as_root("Auth.RoleAdd", json!({ "name": "r" })).await;
        for (key, end, kind) in
            [("read", "", "READ"), ("write", "", "WRITE"), ("both/", "both0", "READWRITE")]
        {
            let perm = json!({ "permType": kind, "key": bytes(key), "range_end": bytes(end) });
            self.call_as_root("Auth.RoleGrantPermission", json!({ "name": "r", "perm": perm }))
                .await;
        }
        self.call_as_root("Auth.UserGrantRole", json!({ "user": "ann", "role": "r" })).await;
        self.call_as_root("Auth.UserGrantRole", json!({ "user": "root", "role": "root" })).await;
        self.enable_auth().await;
    }

    /// Enables authentication and logs in both users.
    pub(crate) async fn enable_auth(&mut self) {
        (self.root, self.ann) = (String::new(), String::new());
        self.call_as_root("Auth.AuthEnable", json!({})).await;
        self.root = self.sign_in("root", "r").await;
        self.ann = self.sign_in("ann", "a").await;
    }

    async fn sign_in(&self, name: &str, password: &str) -> String {
        let body = json!({ "name": name, "password": password });
        let response = self.call_as_root("Auth.Authenticate", body).await;
        let response: Value = serde_json::from_str(&response).expect("an object");
        response["token"].as_str().expect("a token").to_owned()
    }

    /// Creates any missing fixtures: leases 1 to 3, keys that ann may and may not write, and
    /// election leaders.
    pub(crate) async fn prepare(&self) {
        for id in ["1", "2", "3"] {
            let body = json!({ "ID": id, "TTL": "1000" }).to_string();
            // The lease may exist already.
            let _ = grpc(self.channel.clone(), "Lease.LeaseGrant", &self.root, &body).await;
        }
        for (key, lease) in
            [("both/9", "1"), ("other", "2"), ("both/led/1", "0"), ("others/1", "0")]
        {
            let body = json!({ "key": bytes(key), "value": bytes("1"), "lease": lease });
            self.call_as_root("KV.Put", body).await;
        }
    }

    /// Revokes lease 3, so that its locks do not block later cases.
    pub(crate) async fn clean_up(&self) {
        let body = json!({ "ID": "3" }).to_string();
        // The lease may be gone, or the case may have invalidated the root token.
        let _ = grpc(self.channel.clone(), "Lease.LeaseRevoke", &self.root, &body).await;
    }

    /// Makes a call as root and panics if it fails.
    async fn call_as_root(&self, call: &str, body: Value) -> String {
        let response = grpc(self.channel.clone(), call, &self.root, &body.to_string()).await;
        response.unwrap_or_else(|status| panic!("{call}: {status}"))
    }

    /// Sends the request of a case with the given identity.
    pub(crate) async fn send(
        &self,
        case: &Case,
        transport: Transport,
        caller: Caller,
    ) -> Result<String, Status> {
        let token = match caller {
            Caller::Anonymous => "",
            Caller::Ann => &self.ann,
            Caller::Root => &self.root,
        };
        let body = case.body.to_string();
        match transport {
            Transport::Json => {
                let path = case.path.expect("the case has a gateway path");
                post(&self.address, path, token, &body).await
            }
            Transport::Grpc if case.path == Some("/v3/kv/txn") => {
                grpc(self.channel.clone(), "KV.Txn", token, &body).await
            }
            Transport::Grpc => grpc(self.channel.clone(), case.call, token, &body).await,
        }
    }
}
