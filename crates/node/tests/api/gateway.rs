//! Tests of the JSON gateway, whose streams have one response per line.

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::{Server, exchange, within_timeout};

/// The response to a POST request, read line by line.
pub(crate) struct Lines(BufReader<TcpStream>);

impl Lines {
    async fn post(server: &Server, path: &str, body: &str) -> Self {
        let mut stream = TcpStream::connect(server.address()).await.expect("the node listens");
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.expect("the node reads");
        Self(BufReader::new(stream))
    }

    /// Returns the next line that is a JSON object, or `None` at the end.
    async fn next(&mut self) -> Option<Value> {
        within_timeout("a line", async {
            loop {
                let mut line = String::new();
                if self.0.read_line(&mut line).await.expect("it can be read") == 0 {
                    return None;
                }
                if line.starts_with('{') {
                    return Some(serde_json::from_str(&line).expect("a line of JSON"));
                }
            }
        })
        .await
    }

    pub(crate) async fn only(server: &Server, path: &str, body: &str) -> Value {
        Self::post(server, path, body).await.next().await.expect("a response")
    }
}

/// Sends a put with these extra headers and returns the status line.
async fn put_with(server: &Server, fields: &str) -> String {
    let mut stream = TcpStream::connect(server.address()).await.expect("the node listens");
    let body = r#"{"key":"YQ=="}"#;
    let request = format!(
        "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n{fields}\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.expect("the node reads");
    let mut first = String::new();
    let answered = async { BufReader::new(stream).read_line(&mut first).await };
    within_timeout("a response", answered).await.expect("it can be read");
    first.trim().to_owned()
}

#[tokio::test]
async fn foreign_origins_and_excess_headers_are_rejected() {
    let server = Server::start().await;
    assert_eq!(put_with(&server, "").await, "HTTP/1.1 200 OK");
    let page = put_with(&server, "Origin: http://elsewhere.example\r\n").await;
    assert_eq!(page, "HTTP/1.1 403 Forbidden");
    let crowded = put_with(&server, &"a: b\r\n".repeat(70)).await;
    assert_eq!(crowded, "HTTP/1.1 431 Request Header Fields Too Large");
}

#[tokio::test]
async fn a_watch_goes_on_after_the_request_has_ended() {
    let server = Server::start().await;
    let body = r#"{"create_request":{"key":"YQ==","start_revision":"3"}}"#;
    let mut watch = Lines::post(&server, "/v3/watch", body).await;
    let created = watch.next().await.expect("a response");
    assert_eq!(created["result"]["created"], json!(true), "{created}");
    for number in ["1", "2"] {
        server.put("a", number).await;
        let received = watch.next().await.expect("an event");
        let event = &received["result"]["events"][0];
        assert_eq!(
            (&event["kv"]["key"], &event["type"]),
            (&json!("YQ=="), &Value::Null),
            "{received}"
        );
    }
    server.delete("a", "").await;
    let received = watch.next().await.expect("an event");
    assert_eq!(received["result"]["events"][0]["type"], json!("DELETE"), "{received}");
}

#[tokio::test]
async fn two_requests_in_one_body_are_two_watches() {
    let server = Server::start().await;
    let body = r#"{"create_request":{"key":"YQ=="}} {"createRequest":{"key":"Yg=="}}"#;
    let mut watch = Lines::post(&server, "/v3/watch", body).await;
    for _ in 0..2 {
        assert_eq!(watch.next().await.expect("a response")["result"]["created"], json!(true));
    }
    server.put("b", "").await;
    assert_eq!(watch.next().await.expect("an event")["result"]["watch_id"], json!("1"));
}

#[tokio::test]
async fn leases_are_granted_renewed_and_revoked() {
    let server = Server::start().await;
    let granted = Lines::only(&server, "/v3/lease/grant", r#"{"TTL":"30","ID":"7"}"#).await;
    assert_eq!((&granted["ID"], &granted["TTL"]), (&json!("7"), &json!("30")), "{granted}");
    let mut kept = Lines::post(&server, "/v3/lease/keepalive", r#"{"ID":7}{"ID":8}"#).await;
    let mut responses = vec![kept.next().await.expect("one"), kept.next().await.expect("two")];
    responses.sort_by_key(|response| response["result"]["ID"].to_string());
    assert_eq!(responses[0]["result"]["TTL"], json!("30"), "{responses:?}");
    assert_eq!(responses[1]["result"].get("TTL"), None, "there is no such lease: {responses:?}");
    assert_eq!(kept.next().await, None, "it ends with its requests");
    for path in ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"] {
        let time = Lines::only(&server, path, r#"{"ID":7}"#).await;
        assert_eq!(time["grantedTTL"], json!("30"), "{time}");
    }
    let listed = Lines::only(&server, "/v3/lease/leases", "").await;
    assert_eq!(listed["leases"], json!([{ "ID": "7" }]));
    Lines::only(&server, "/v3/lease/revoke", r#"{"ID":7}"#).await;
    let again = Lines::only(&server, "/v3/kv/lease/revoke", r#"{"ID":7}"#).await;
    assert_eq!(again["code"], json!(5), "{again}");
}

#[tokio::test]
async fn locks_and_elections_are_served() {
    let server = Server::start().await;
    let locked = Lines::only(&server, "/v3/lock/lock", r#"{"name":"bA=="}"#).await;
    let key = locked["key"].as_str().expect("a key").to_owned();
    Lines::only(&server, "/v3/lock/unlock", &json!({ "key": key }).to_string()).await;
    let body = r#"{"name":"ZQ==","value":"bWU="}"#;
    let won = Lines::only(&server, "/v3/election/campaign", body).await;
    assert_eq!(won["leader"]["name"], json!("ZQ=="), "{won}");
    let mut observed = Lines::post(&server, "/v3/election/observe", r#"{"name":"ZQ=="}"#).await;
    let seen = observed.next().await.expect("a leader");
    assert_eq!(seen["result"]["kv"]["value"], json!("bWU="), "{seen}");
    let resign = json!({ "leader": won["leader"] }).to_string();
    Lines::only(&server, "/v3/election/resign", &resign).await;
    let no_leader = Lines::only(&server, "/v3/election/leader", r#"{"name":"ZQ=="}"#).await;
    assert_eq!(no_leader["error"], json!("election: no leader"), "{no_leader}");
}

#[tokio::test]
async fn invalid_json_is_reported_in_the_stream() {
    let server = Server::start().await;
    let mut watch = Lines::post(&server, "/v3/watch", "nonsense").await;
    let response = watch.next().await.expect("a response");
    assert_eq!(response["error"]["grpc_code"], json!(3), "{response}");
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn hash_and_hashkv_have_separate_paths() {
    let server = Server::start().await;
    let keys = Lines::only(&server, "/v3/maintenance/hashkv", "{}").await;
    assert_eq!(keys["compact_revision"], json!("-1"), "{keys}");
    let state = Lines::only(&server, "/v3/maintenance/hash", "{}").await;
    assert!(state["hash"].is_u64() && state.get("compact_revision").is_none(), "{state}");
    let at_revision = Lines::only(&server, "/v3/maintenance/hash", r#"{"revision":2}"#).await;
    assert_eq!(at_revision["hash"], keys["hash"]);
}

#[tokio::test]
async fn the_metrics_format_follows_the_accept_header() {
    let server = Server::start().await;
    for (accept, is_plain) in [
        ("text/plain;version=0.0.4", true),
        ("application/openmetrics-text;q=0.2, text/plain", true),
        ("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3", false),
        ("*/*", false),
    ] {
        let page =
            exchange(&server.address(), "GET /metrics", &format!("Accept: {accept}\r\n")).await;
        assert_eq!(page.contains("content-type: text/plain"), is_plain, "{accept}");
        assert_eq!(page.contains("# TYPE althing_mvcc_events_total counter"), is_plain, "{accept}");
        assert_eq!(page.contains("# EOF"), !is_plain, "{accept}");
    }
}

#[tokio::test]
async fn only_allowed_origins_get_cors_headers() {
    let origins = "https://a.example".parse().expect("an origin");
    let server = Server::start_with(|settings| settings.allowed_origins = origins).await;
    let send = async |target, origin| {
        let headers = format!("Origin: {origin}\r\nAccess-Control-Request-Headers: token\r\n");
        exchange(&server.address(), target, &headers).await
    };
    for (target, expected) in [
        ("OPTIONS /v3/kv/put", "access-control-allow-headers: token"),
        ("POST /v3/lease/leases", "200 OK"),
        ("POST /v3/kv/put", "400 Bad Request"),
    ] {
        let allowed = send(target, "https://a.example").await;
        assert!(allowed.contains("allow-origin: https://a.example\r\n"), "{allowed}");
        assert!(allowed.contains(expected), "{allowed}");
        let other = send(target, "https://a.example.test").await;
        assert!(other.contains("403 Forbidden") && !other.contains("access-control"), "{other}");
    }
}
