//! Tests of the gateway's streams over a WebSocket.

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::gateway::Lines;
use crate::{Server, wait_until, within_timeout};

const CREATE: &str = r#"{"create_request":{"key":"YQ=="}}"#;

#[derive(Debug)]
struct Socket(WebSocketStream<TcpStream>);

impl Socket {
    /// Uses the sample key of RFC 6455. The error is the response head.
    async fn open(server: &Server, path: &str, headers: &str) -> Result<Self, String> {
        let mut stream = TcpStream::connect(server.address()).await.expect("the node listens");
        let request = format!(
            "GET {path} HTTP/1.1\r\n{headers}\r\nConnection: Upgrade\r\nUpgrade: WebSocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.expect("the node reads");
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(
                within_timeout("the head", stream.read_u8()).await.expect("a response").into(),
            );
        }
        if !head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=") {
            return Err(head);
        }
        Ok(Self(WebSocketStream::from_raw_socket(stream, Role::Client, None).await))
    }

    async fn send(&mut self, text: &str) -> Option<Value> {
        self.0.send(Message::text(text)).await.ok()?;
        self.next().await
    }

    /// Returns `None` when the socket closes.
    async fn next(&mut self) -> Option<Value> {
        let Message::Text(text) = within_timeout("a message", self.0.next()).await?.ok()? else {
            return None;
        };
        Some(serde_json::from_str(&text).expect("one JSON document"))
    }
}

#[tokio::test]
async fn a_watch_delivers_events_and_ends_with_its_socket() {
    let server = Server::start().await;
    let mut socket = Socket::open(&server, "/v3/watch", "Host: a").await.expect("an upgrade");
    assert_eq!(socket.send(CREATE).await.expect("a response")["result"]["created"], true);
    for count in [1, 100_000, 2] {
        server.put("a", &"abc".repeat(count)).await;
        let message = socket.next().await.expect("an event");
        assert_eq!(message["result"]["events"][0]["kv"]["value"], "YWJj".repeat(count));
    }
    socket.0.send(Message::Ping("p".into())).await.expect("the node reads");
    assert!(matches!(within_timeout("a pong", socket.0.next()).await, Some(Ok(Message::Pong(_)))));
    assert!(server.metric("althing_server_client_connections").await >= 2.0);
    drop(socket);
    wait_until("the end", async || server.metric("althing_mvcc_watcher_total").await == 0.0).await;
}

#[tokio::test]
async fn invalid_and_oversized_messages_close_the_socket() {
    let server = Server::start().await;
    let open =
        async || Socket::open(&server, "/v3/lease/keepalive", "Host: a").await.expect("an upgrade");
    let mut socket = open().await;
    assert_eq!(socket.send(r#"{"ID":7}"#).await.expect("a response")["result"]["ID"], "7");
    assert_eq!(socket.send("nonsense").await.expect("an error")["error"]["grpc_code"], 3);
    assert_eq!(socket.next().await, None);
    assert_eq!(open().await.send(&"{}".repeat(10_000)).await, None);
}

#[tokio::test]
async fn foreign_origins_cannot_open_a_socket() {
    let origins = "http://console.example".parse().expect("an origin");
    let server = Server::start_with(|settings| settings.allowed_origins = origins).await;
    for (host, origin, is_allowed) in [
        ("127.0.0.1:1", "console.example", true),
        ("127.0.0.1:1", "127.0.0.1:1", true),
        ("127.0.0.1:1", "127.0.0.1:2", false),
        ("rebound.example", "rebound.example", false),
    ] {
        let headers = format!("Host: {host}\r\nOrigin: http://{origin}");
        let opened = Socket::open(&server, "/v3/watch", &headers).await;
        assert_eq!(opened.is_ok(), is_allowed, "{origin}: {opened:?}");
    }
}

#[tokio::test]
async fn a_watch_needs_a_token_when_authentication_is_enabled() {
    let server = Server::start().await;
    let root = json!({ "name": "root", "password": "p", "user": "root", "role": "root" });
    let mut response = Value::Null;
    for call in ["user/add", "user/grant", "enable", "authenticate"] {
        response = Lines::only(&server, &format!("/v3/auth/{call}"), &root.to_string()).await;
    }
    let token = response["token"].as_str().expect("a token");
    for (header, is_rejected) in [
        ("Other:", true),
        ("Grpc-Metadata-Token:", false),
        ("Sec-WebSocket-Protocol: Bearer,", false),
    ] {
        let headers = format!("Host: a\r\n{header} {token}");
        let mut socket = Socket::open(&server, "/v3/watch", &headers).await.expect("an upgrade");
        let created = socket.send(CREATE).await.expect("a response");
        assert_eq!(created["result"]["canceled"] == true, is_rejected, "{header} {created}");
    }
}
