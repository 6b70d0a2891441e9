//! `althing txn serve` as its clients see it.

use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::sagas::Service;
use crate::support::{Background, althing, feed, http, stderr, wait_until};
use crate::txn::protocol;

/// A running coordinator.
pub(super) struct Server {
    pub(super) process: Background,
    pub(super) port: u16,
    pub(super) folder: TempDir,
}

impl Server {
    pub(super) fn start(variables: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        Self::start_in(folder, "--listen 127.0.0.1:0", variables)
    }

    pub(super) fn start_in(folder: TempDir, options: &str, variables: &[(&str, &str)]) -> Self {
        let mut command = txn(&folder, &["serve"]);
        command.args(options.split(' '));
        command.envs(variables.iter().copied());
        let process = Background::of(command);
        let line = process.wait_for_error("/v1/transactions");
        let port = line.trim_end_matches("/v1/transactions").rsplit(':').next();
        let port = port.and_then(|port| port.parse().ok()).expect("a port");
        Self { process, port, folder }
    }

    fn post(&self, path: &str, body: &str) -> u16 {
        http(self.port, "POST", &format!("/v1/transactions{path}"), body).expect("a response").0
    }

    pub(super) fn run(&self, line: &str, code: i32) -> String {
        self.command(&format!("txn {line}"), code)
    }

    /// Runs `althing`, checks its exit code, and returns all that it prints.
    pub(super) fn command(&self, line: &str, code: i32) -> String {
        let mut command = althing();
        command.current_dir(&self.folder).args(["--engine", "sqlite:db"]).args(line.split(' '));
        let output = feed(&mut command, b"");
        let printed = format!("{}{}", String::from_utf8_lossy(&output.stdout), stderr(&output));
        assert_eq!(output.status.code(), Some(code), "{line}: {printed}");
        assert!(!printed.contains("hunter"), "{printed}");
        printed
    }

    pub(super) fn shows(&self, id: &str, part: &str) {
        wait_until(part, || self.run(&format!("show {id}"), 0).contains(part));
    }

    pub(super) fn submit(&self, id: &str, steps: &str) -> u16 {
        self.post("", &format!(r#"{{"kind": "saga", "id": "{id}", "steps": [{steps}]}}"#))
    }
}

fn txn(folder: &TempDir, arguments: &[&str]) -> Command {
    let mut command = althing();
    command.current_dir(folder).arg("txn").args(arguments).args(["--engine", "sqlite:db"]);
    command
}

fn step(service: &Service, body: &str) -> String {
    format!(r#"{{"do": "{0}", "undo": "{0}", "body": {body}}}"#, service.url)
}

#[tokio::test(flavor = "multi_thread")]
async fn http_services_need_no_ca_certificates() {
    let service = Service::start().await;
    let server = Server::start(&[("SSL_CERT_FILE", "absent"), ("SSL_CERT_DIR", "absent")]);
    assert_eq!(server.submit("trip", &step(&service, "1")), 201);
    service.receives("1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_that_rebinds_its_name_reads_nothing() {
    althing_tls::ensure_default_provider();
    let client = reqwest::Client::builder().no_proxy().build().expect("a client");
    let status = async |server: &Server, host: &str, path: &str| {
        let request = client.get(format!("http://127.0.0.1:{}{path}", server.port));
        request.header("host", host).send().await.expect("a response").status()
    };
    let server = Server::start(&[("ALTHING_ALLOW_HOST", "a.example, Txn.example:80")]);
    for host in ["page.example:7070", "localhost.page.example", "127.0.0.1.example", "b.a.example"]
    {
        for path in ["/v1/transactions", "/v1/transactions/a"] {
            assert_eq!(status(&server, host, path).await, 403, "{host}");
        }
        assert_eq!(status(&server, host, "/metrics").await, 200, "{host}");
    }
    for host in
        ["localhost:1", "[::1]:1", "192.0.2.1", "txn", "a.b.svc.cluster.local", "txn.example."]
    {
        assert_eq!(status(&server, host, "/v1/transactions").await, 200, "{host}");
    }
    let channel = tonic::transport::Endpoint::try_from(format!("http://127.0.0.1:{}", server.port));
    let channel = channel.expect("a URL").origin("http://other.example".parse().expect("a URL"));
    let mut grpc = protocol::transactions_client::TransactionsClient::new(channel.connect_lazy());
    grpc.list(()).await.expect("gRPC works under any name");

    let open = Server::start(&[("ALTHING_ALLOW_HOST", "*")]);
    assert_eq!(status(&open, "page.example", "/v1/transactions").await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_arrive_as_written() {
    let service = Service::start().await;
    let server = Server::start(&[]);
    let body = |way: &str| format!(r#"{{"{way}":[19.90,1E2,-0,98765432109876543210987]}}"#);
    // The second step is sent after the stored saga has been rewritten.
    let steps = |way| format!("{},{}", step(&service, "0"), step(&service, &body(way)));
    let plan = format!(r#"{{"steps": [{}]}}"#, steps("file"));
    assert!(feed(&mut txn(&server.folder, &["submit", "a"]), plan.as_bytes()).status.success());
    assert_eq!(server.submit("b", &steps("http")), 201);
    assert_eq!(server.submit("b", &steps("http").replace(',', " ,\n")), 201, "the same saga");
    assert_eq!(server.submit("b", &steps("http").replace("987]", "988]")), 409, "another sum");

    assert_eq!(server.post("", r#"{"kind": "tcc", "id": "c", "timeout_seconds": 600}"#), 201);
    let reservation =
        step(&service, &body("tcc")).replace("undo", "cancel").replace("do", "confirm");
    assert_eq!(server.post("/c/reservations", &reservation), 200);
    assert_eq!(server.post("/c/confirm", ""), 200);

    let address = format!("http://127.0.0.1:{}", server.port);
    let client = protocol::transactions_client::TransactionsClient::connect(address).await;
    let r#do = service.url.clone();
    let undo = service.url.clone();
    let steps = vec![protocol::Step { r#do, undo, body: body("grpc"), ..Default::default() }];
    let saga = protocol::SubmitRequest { id: "d".to_owned(), steps, ..Default::default() };
    client.expect("the server listens").submit(saga).await.expect("it is valid");

    let (_, listed) = http(server.port, "GET", "/v1/transactions", "").expect("a response");
    for way in ["file", "http", "tcc", "grpc"] {
        assert!(listed.contains(&body(way)), "{listed}");
        service.receives(&body(way)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_get_the_documented_answer() {
    const JSON: (&str, &str) = ("content-type", "application/json");
    let server = Server::start(&[]);
    let (_, description) = http(server.port, "GET", "/openapi.json", "").expect("a response");
    let description: Value = serde_json::from_str(&description).expect("JSON");
    althing_tls::ensure_default_provider();
    let client = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0).build();
    let client = client.expect("a client");
    let large = " ".repeat((1 << 20) + 1);
    for (method, route, id, header, body, expected) in [
        ("POST", "", "", JSON, "{", 400),
        ("POST", "", "", JSON, "{}", 400),
        ("POST", "", "", JSON, r#"["tcc", "a", null, 1]"#, 400),
        ("POST", "", "", JSON, r#"{"kind": "saga", "id": "a"}"#, 400),
        ("POST", "", "", JSON, r#"{"kind": "saga", "id": "a", "steps": []}"#, 400),
        ("POST", "", "", JSON, r#"{"kind": "tcc", "id": "a", "timeout_seconds": -1}"#, 400),
        ("POST", "", "", JSON, r#"{"kind": "tcc", "id": "a", "extra": 1}"#, 400),
        ("POST", "", "", JSON, &large, 413),
        ("POST", "", "", ("content-type", "text/plain"), "", 415),
        ("POST", "/{id}/reservations", "a", JSON, "7", 400),
        ("POST", "/{id}/confirm", "a", JSON, "", 400),
        ("POST", "/{id}/cancel", "a", ("origin", "null"), "", 403),
        ("GET", "/{id}", "%ff", JSON, "", 400),
        ("DELETE", "/{id}", "%00", JSON, "", 400),
        ("PUT", "", "", JSON, "", 405),
        ("GET", "/{id}/other", "a", JSON, "", 404),
    ] {
        let route = format!("/v1/transactions{route}");
        let url = format!("http://127.0.0.1:{}{}", server.port, route.replace("{id}", id));
        let request = client.request(method.parse().expect("a method"), url);
        let response = request.header(header.0, header.1).body(body.to_owned()).send().await;
        let response = response.expect("a response");
        let case = format!("{method} {route} {body:.80}");
        assert_eq!(response.status(), expected, "{case}");
        assert_eq!(response.headers().contains_key("allow"), expected == 405, "{case}");
        assert!(response.json::<Value>().await.expect(&case)["error"].is_string(), "{case}");
        if let Some(operation) = description["paths"][&route].get(method.to_lowercase()) {
            assert!(operation["responses"][expected.to_string()].is_object(), "{case}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_gets_the_outcome_and_its_trace_reaches_the_steps() {
    let service = Service::start().await;
    let server = Server::start(&[]);
    let steps = json!([{ "do": service.at("echo"), "body": [1] }, { "do": service.at("refuse") }]);
    let headers = json!({ "Authorization": r#"Bearer hunter"2"# });
    let saga = json!({
        "kind": "saga", "id": "a", "steps": steps, "headers": headers, "wait_seconds": 90,
    });
    althing_tls::ensure_default_provider();
    let client = reqwest::Client::builder().no_proxy().build().expect("a client");
    for trace in ["first", "repeated"] {
        let request = client.post(format!("http://127.0.0.1:{}/v1/transactions", server.port));
        let response = request.header("traceparent", trace).json(&saga).send().await;
        let outcome: Value = response.expect("a response").json().await.expect("JSON");
        let reason = r#"no funds for "*** ***""#;
        assert_eq!(
            outcome,
            json!({ "id": "a", "state": "undone", "reason": reason, "results": { "0": [1] } })
        );
    }
    let [call] = &service.calls_to("echo")[..] else { panic!("it runs once") };
    assert_eq!(call.headers["traceparent"], "first");
    assert_eq!(call.headers["authorization"], r#"Bearer hunter"2"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_gets_a_stuck_saga_to_its_end() {
    let service = Service::start().await;
    let mut server = Server::start(&[]);
    let step = |action, undo| {
        json!({
            "do": service.at(action), "undo": service.at(undo),
            "backoff_seconds": [9000, 9000], "headers": { "authorization": "hunter1" },
        })
    };
    let steps = format!("{},{}", step("down/old/a", "down/undo"), step("refuse", "down/refund"));
    for id in ["a", "b"] {
        assert_eq!(server.submit(id, &steps), 201);
        server.shows(id, "0  cannot be done: HTTP status 503");
    }
    server.run("show a --wait 10ms -o json", 10);
    assert!(server.run("retry --all -o json", 0).contains(r#""retried":2"#));
    wait_until("both are retried", || service.calls_to("down/old/a").len() == 4);
    let url = &service.url;
    server.run("retry a --header Authorization=hunter2", 0);
    server.run("retry --all --header key=hunter3", 2);
    server.run(&format!("retry --all --header key=hunter3 --service {url}refuse"), 0);

    server.run(&format!("redirect --all --from {url}down/ol --to {url}new"), 3);
    server.run(&format!("redirect --all --from {url}down/old/ --to {url}new"), 0);
    server.shows("a", "undo:1 calls");
    assert!(server.run("settle a --call do:1 --reason late", 1).contains("undo:1 is due"));
    server.run("settle a --call undo:1 --reason cash", 0);
    server.run(&format!("redirect a --call undo:0 --to {url}undo"), 0);
    assert!(server.run("show a --wait 90s", 4).contains("by hand: settled undo:1: cash"));
    assert_eq!(service.calls_to("undo")[0].headers["authorization"], "hunter2");
    assert_eq!(service.calls_to("refuse")[0].headers["key"], "hunter3");
    assert!(!service.calls_to("undo")[0].headers.contains_key("key"));
    assert_eq!(server.submit("a", &steps), 201, "its client knows only the old addresses");
    assert_eq!(server.run("list --state running", 0), "b\trunning\n");
    assert_eq!(server.run("list --limit 1", 0), "a\tundone\n");
    assert_eq!(server.run("list --after a", 0), "b\trunning\n");

    server.process.signal(rustix::process::Signal::TERM);
    let (code, log) = server.process.ended();
    assert!(code == Some(0) && log.contains("keeps failing") && !log.contains("hunter"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_selects_the_sagas_to_cancel() {
    let service = Service::start().await;
    let server = Server::start(&[]);
    for (id, path, is_pivot) in [
        ("a1", "down/bank", false),
        ("a2", "down/bank", true),
        ("a3", "down/banking", false),
        ("b1", "down/bank", false),
    ] {
        let step = json!({ "do": service.at(path), "pivot": is_pivot });
        assert_eq!(server.submit(id, &step.to_string()), 201);
    }

    let filter = format!("--prefix a --service {}", service.at("down/bank"));
    assert_eq!(server.run(&format!("list {filter}"), 0), "a1\trunning\na2\trunning\n");
    server.run(&format!("cancel {filter}"), 2);
    server.run("cancel --all --prefix=", 2);
    server.run(&format!("cancel --all {filter} --older-than 1h"), 3);
    assert!(server.run(&format!("cancel --all {filter}"), 0).contains("1 of them go on"));
    assert_eq!(server.run("list --state undone", 0), "a1\tundone\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_answers_later_through_the_api() {
    let service = Service::start().await;
    let server = Server::start(&[]);
    let step = json!({ "do": service.at("status/202"), "callback_seconds": 9000 });
    let answer = |id: &str| {
        http(server.port, "POST", &format!("/v1/calls/{id}/0/do"), "{}").expect("a response").0
    };
    for id in ["a", "b"] {
        assert_eq!(server.submit(id, &step.to_string()), 201);
        server.shows(id, "0  waits for its callback until");
    }

    assert_eq!([answer("a"), answer("c")], [200, 404]);
    server.run("show a --wait 90s", 0);
    assert!(server.run("settle b --call do:0 --reason cash", 0).contains("do:0 has no answer"));
}
