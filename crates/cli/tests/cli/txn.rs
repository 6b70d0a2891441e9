//! `althing txn`: lost service responses, killed coordinators, and orphaned prepared transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing::transaction::{Protocol, Transactions};
use althing_conformance::{Node, TEST_TIMEOUT, free_port, servers};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpSocket};

use crate::support::stderr;
use crate::support::{Cluster, System, althing, http_get, retry};

/// The effects that a mock service has applied, by transaction and branch. It tolerates reordered
/// and repeated calls, as a service with a [`Barrier`](althing::transaction::Barrier) does.
#[derive(Debug, Default)]
struct Ledger {
    done: BTreeSet<String>,
    undone: BTreeSet<String>,
    calls: u64,
}

type Shared = Arc<Mutex<Ledger>>;

/// Applies each call, except that `/no` rejects the action. Every third call returns 500 after it
/// was applied.
async fn serve(State(ledger): State<Shared>, headers: HeaderMap, uri: Uri) -> StatusCode {
    let header = |name: &str| headers[name].to_str().expect("valid text").to_owned();
    let transaction = header("althing-transaction");
    // Strip the suffix that distinguishes sagas with the same name.
    let submitted = transaction.split_once('.').map_or(&*transaction, |(submitted, _)| submitted);
    let name = format!("{submitted}/{}", header("althing-branch"));
    let mut ledger = ledger.lock().expect("no panic");
    ledger.calls += 1;
    match &*header("althing-operation") {
        "do" if uri.path() == "/no" => return StatusCode::CONFLICT,
        "do" | "confirm" => {
            if !ledger.undone.contains(&name) {
                ledger.done.insert(name);
            }
        }
        _ => {
            ledger.done.remove(&name);
            ledger.undone.insert(name);
        }
    }
    if ledger.calls.is_multiple_of(3) { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK }
}

/// Starts the mock service. Returns its URL and its state.
async fn service() -> (String, Shared) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let service = format!("http://{}", listener.local_addr().expect("a local address"));
    (service, begin(listener))
}

fn begin(listener: TcpListener) -> Shared {
    let ledger = Shared::default();
    let routes = Router::new().fallback(serve).with_state(ledger.clone());
    tokio::spawn(async move { axum::serve(listener, routes).await });
    ledger
}

fn run(arguments: &[&str]) -> Output {
    althing().args(arguments).output().expect("the process runs")
}

fn prints(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn coordinator(folder: &Path, engine: &str, number: usize) -> Node {
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = althing();
    command.args(["txn", "serve", "--engine", engine, "--listen", &address]);
    let mut node = Node::new(folder, &format!("coordinator-{number}"), address, command);
    node.start();
    node
}

/// Fetches a monitoring page from a coordinator. Returns the status and body.
fn probe(coordinator: &Node, path: &str) -> Option<(u16, String)> {
    let (_, port) = coordinator.address().rsplit_once(':').expect("a port");
    http_get(port.parse().expect("a number"), path)
}

/// Returns the state of every transaction, by name.
fn states(engine: &str) -> BTreeMap<String, String> {
    let list = prints(&["txn", "list", "--engine", engine]);
    let state = |line: &str| {
        let (name, state) = line.split_once('\t').expect("two columns");
        (name.to_owned(), state.to_owned())
    };
    list.lines().map(state).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn sagas_are_atomic_despite_lost_responses_and_killed_coordinators() {
    let (service, ledger) = service().await;

    let folder = tempfile::tempdir().expect("a temporary folder");
    let engine = format!("sqlite:{}", folder.path().join("transactions.db").display());
    let mut coordinators: Vec<Node> =
        (0..2).map(|number| coordinator(folder.path(), &engine, number)).collect();
    const SAGAS: usize = 24;
    for number in 0..SAGAS {
        // The last step of every third saga is rejected.
        let last = if number.is_multiple_of(3) { "no" } else { "yes" };
        let step = |word: &str| json!({ "do": format!("{service}/{word}"), "undo": service });
        let plan = json!({ "steps": [step("yes"), step("yes"), step(last)] });
        let file = folder.path().join("plan.json");
        std::fs::write(&file, plan.to_string()).expect("the write succeeds");
        let name = format!("saga-{number}");
        let file = file.to_str().expect("a plain path");
        for _ in 0..2 {
            // Submitting again is idempotent.
            prints(&["txn", "submit", &name, file, "--engine", &engine]);
        }
        if number == SAGAS / 2 {
            coordinators[0].kill();
        }
    }
    let began = Instant::now();
    while states(&engine).values().any(|state| state == "running") {
        assert!(began.elapsed() < TEST_TIMEOUT, "{:?}", states(&engine));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let states = states(&engine);
    assert_eq!(states.len(), SAGAS);
    let ledger = ledger.lock().expect("no panic");
    for (name, state) in states {
        let number: usize = name.trim_start_matches("saga-").parse().expect("a number");
        let wanted = if number.is_multiple_of(3) { "undone" } else { "done" };
        assert_eq!(
            state,
            wanted,
            "{}",
            prints(&["txn", "show", &name, "-o", "json", "--engine", &engine])
        );
        let steps = ledger.done.iter().filter(|done| done.starts_with(&format!("{name}/"))).count();
        assert_eq!(steps, if state == "done" { 3 } else { 0 }, "{name}");
    }
}

/// An operator must be able to see which service fails, and why.
#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_service_is_reported_until_it_recovers() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let engine = format!("sqlite:{}", folder.path().join("transactions.db").display());
    let coordinator = coordinator(folder.path(), &engine, 0);
    // The socket is bound but not listening, so connections are refused.
    let away = TcpSocket::new_v4().expect("a socket");
    away.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let url = format!("http://{}/yes", away.local_addr().expect("a local address"));
    let plan = folder.path().join("plan.json");
    let step = json!({ "do": url, "undo": url });
    std::fs::write(&plan, json!({ "steps": [step] }).to_string()).expect("the write succeeds");
    let plan = plan.to_str().expect("a plain path");
    prints(&["txn", "submit", "trip", plan, "--engine", &engine]);
    let shown = || prints(&["txn", "show", "trip", "--engine", &engine]);
    let shows = async |part: &str| {
        let began = Instant::now();
        while !shown().contains(part) {
            assert!(began.elapsed() < TEST_TIMEOUT, "{}", shown());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let counts = async |count: &str| {
        let began = Instant::now();
        let page = || probe(&coordinator, "/metrics").map(|(_, page)| page).unwrap_or_default();
        while !page().lines().any(|line| line == count) {
            assert!(began.elapsed() < TEST_TIMEOUT, "{}", page());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    shows("0  cannot be done: Connection refused").await;
    counts("althing_service_calls_failing 1").await;
    counts("althing_service_transactions 1").await;
    counts("althing_service_coordinator_leads 1").await;
    prints(&["txn", "cancel", "trip", "--engine", &engine]);
    shows("0  cannot be undone: Connection refused").await;
    assert!(!shown().contains("be done"), "a cancelled saga no longer reports the action's error");
    let ledger = begin(away.listen(16).expect("a local address"));
    shows("trip: undone").await;
    assert!(!shown().contains("cannot"), "{}", shown());
    assert_eq!(ledger.lock().expect("no panic").done.len(), 0);
    counts("althing_service_calls_failing 0").await;
    counts("althing_service_transactions 0").await;
}

/// Without its engine, a coordinator must get no traffic. It stays live, because a restart would
/// not help.
#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_is_not_ready_while_its_engine_is_down() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut cluster = Cluster::start(1, &[]);
    let engine = format!("etcd://{}", cluster.endpoints().trim_start_matches("http://"));
    let coordinator = coordinator(folder.path(), &engine, 0);
    let is = async |status: u16| {
        let began = Instant::now();
        let ready = || probe(&coordinator, "/readyz");
        while ready().is_none_or(|(it, _)| it != status) {
            assert!(began.elapsed() < TEST_TIMEOUT, "{:?}", ready());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    is(200).await;
    cluster.servers[0].kill();
    is(503).await;
    let (_, why) = probe(&coordinator, "/readyz").expect("a response");
    assert!(why.starts_with("the engine is unavailable: "), "{why}");
    assert_eq!(probe(&coordinator, "/livez").expect("a response").0, 200);
    cluster.servers[0].start();
    is(200).await;
}

/// No coordinator runs, so the commands only store their requests.
#[test]
fn commands_report_their_result_as_json() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let engine = format!("sqlite:{}", folder.path().join("transactions.db").display());
    let plan = folder.path().join("plan.json");
    let step = json!({ "do": "http://127.0.0.1:1/do", "undo": "http://127.0.0.1:1/undo" });
    std::fs::write(&plan, json!({ "steps": [step] }).to_string()).expect("the write succeeds");
    let plan = plan.to_str().expect("a plain path");
    let printed = |arguments: &[&str]| {
        let output = run(&[&["txn"], arguments, &["--engine", &engine, "-o", "json"]].concat());
        let printed = if output.status.success() { &output.stdout } else { &output.stderr };
        (output.status.code(), serde_json::from_slice::<Value>(printed).expect("JSON"))
    };
    assert_eq!(printed(&["submit", "trip", plan]), (Some(0), json!({ "submitted": "trip" })));
    assert_eq!(printed(&["cancel", "trip"]), (Some(0), json!({ "cancelled": "trip" })));
    let (code, failure) = printed(&["delete", "trip"]);
    assert_eq!(
        (code, &failure["message"]),
        (Some(10), &json!("transaction trip has not finished"))
    );
    for word in ["cancel", "delete", "show"] {
        let (code, failure) = printed(&[word, "nothing"]);
        assert_eq!((code, &failure["code"]), (Some(3), &json!(3)), "{word}: {failure}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reservations_are_confirmed_or_cancelled_over_http() {
    let (service, ledger) = service().await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let engine = format!("sqlite:{}", folder.path().join("transactions.db").display());
    let coordinator = coordinator(folder.path(), &engine, 0);
    let base = format!("http://{}/v1/transactions", coordinator.address());

    althing_tls::ensure_default_provider();
    let client = reqwest::Client::builder().no_proxy().build().expect("a client");
    let ask = async |path: &str, body: Value| {
        let send = async || client.post(format!("{base}{path}")).json(&body).send().await;
        let response = retry(send).await;
        (response.status().as_u16(), response.json::<Value>().await.expect("JSON"))
    };
    for (name, decision) in [("trip", "confirm"), ("no-trip", "cancel")] {
        assert_eq!(ask("", json!({ "kind": "tcc", "id": name })).await.0, 201);
        for branch in 0..2 {
            let reservation = json!({ "confirm": service, "cancel": service });
            let (status, response) = ask(&format!("/{name}/reservations"), reservation).await;
            assert_eq!((status, &response["branch"]), (200, &json!(branch)));
        }
        assert_eq!(ask(&format!("/{name}/{decision}"), json!({})).await.0, 200);
        let other = if decision == "confirm" { "cancel" } else { "confirm" };
        assert_eq!(ask(&format!("/{name}/{other}"), json!({})).await.0, 409);
        let wanted = if decision == "confirm" { "done" } else { "undone" };
        let began = Instant::now();
        while states(&engine)[name] != wanted {
            assert!(began.elapsed() < TEST_TIMEOUT, "{:?}", states(&engine));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    let done: Vec<String> = ledger.lock().expect("no panic").done.iter().cloned().collect();
    assert_eq!(done, ["trip/0", "trip/1"]);
    assert_eq!(ask("", json!({ "kind": "saga", "id": "a b", "steps": [] })).await.0, 400);
    assert_eq!(ask("/nothing/confirm", json!({})).await.0, 400);
    // A body too deeply nested to be parsed again is rejected. Storing it would block the
    // transaction.
    assert_eq!(ask("", json!({ "kind": "tcc", "id": "deep" })).await.0, 201);
    let body = (0..125).fold(json!(null), |inner, _| json!([inner]));
    let reservation = json!({ "confirm": service, "cancel": service, "body": body });
    assert_eq!(ask("/deep/reservations", reservation).await.0, 400);
    assert_eq!(ask("/deep/cancel", json!({})).await.0, 200);
    // A web page must not be able to decide a transaction.
    let page = client.post(format!("{base}/deep/confirm")).header("origin", "https://page.test");
    assert_eq!(page.send().await.expect("a response").status(), 403);
    prints(&["txn", "delete", "trip", "--engine", &engine]);
    assert_eq!(run(&["txn", "show", "trip", "--engine", &engine]).status.code(), Some(3));
}

/// The generated gRPC client.
#[allow(warnings, reason = "generated code")]
pub(crate) mod protocol {
    include!("../../generated/althing.transactions.v1.rs");
}

async fn grpc_client(
    address: &str,
) -> protocol::transactions_client::TransactionsClient<tonic::transport::Channel> {
    let began = Instant::now();
    loop {
        match protocol::transactions_client::TransactionsClient::connect(format!(
            "http://{address}"
        ))
        .await
        {
            Ok(client) => return client,
            Err(error) => assert!(began.elapsed() < TEST_TIMEOUT, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sagas_and_reservations_work_over_grpc() {
    let (service, ledger) = service().await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let engine = format!("sqlite:{}", folder.path().join("transactions.db").display());
    let coordinator = coordinator(folder.path(), &engine, 0);
    let began = Instant::now();
    let mut client = grpc_client(coordinator.address()).await;
    let name = |id: &str| protocol::Name { id: id.to_owned() };
    let step = |after: &[u32]| protocol::Step {
        r#do: format!("{service}/yes"),
        undo: service.clone(),
        after: Some(protocol::Steps { places: after.to_vec() }),
        body: r#"{"order": 17}"#.to_owned(),
        settings: Some(protocol::Settings { timeout_seconds: Some(90.0), ..Default::default() }),
    };
    let saga = protocol::SubmitRequest {
        id: "order".to_owned(),
        steps: vec![step(&[]), step(&[]), step(&[0, 1])],
        ..Default::default()
    };
    client.submit(saga).await.expect("the saga is accepted");
    let wait = protocol::WaitRequest { id: "order".to_owned(), seconds: TEST_TIMEOUT.as_secs() };
    assert_eq!(client.wait(wait).await.expect("it exists").into_inner().state, "done");
    let trip = protocol::BeginRequest { id: "trip".to_owned(), timeout_seconds: Some(1000) };
    client.begin(trip).await.expect("the branch begins");
    let reservation = protocol::ReserveRequest {
        id: "trip".to_owned(),
        confirm: service.clone(),
        cancel: service.clone(),
        ..Default::default()
    };
    let reserved =
        client.reserve(reservation).await.expect("the reservation is accepted").into_inner();
    assert_eq!(reserved.branch, 0);
    client.confirm(name("trip")).await.expect("it is confirmed");
    let refused = client.cancel(name("trip")).await.expect_err("it was confirmed");
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    let missing = client.get(name("nothing")).await.expect_err("there is none");
    assert_eq!(missing.code(), tonic::Code::NotFound);
    client.retry(()).await.expect("the retry is accepted");
    let rest = protocol::FindRequest { after: Some("order".to_owned()), ..Default::default() };
    assert_eq!(client.find(rest).await.expect("a list").into_inner().transactions[0].id, "trip");
    loop {
        let all = client.list(()).await.expect("the engine is there").into_inner().transactions;
        assert_eq!(all.iter().map(|one| &*one.id).collect::<Vec<_>>(), ["order", "trip"]);
        if all.iter().all(|one| one.state == "done") {
            break;
        }
        assert!(began.elapsed() < TEST_TIMEOUT, "{all:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(ledger.lock().expect("no panic").done.len(), 4);
    client.forget(name("order")).await.expect("it has ended");
    client.get(name("order")).await.expect_err("it is forgotten");

    let settings = protocol::Settings { callback_seconds: Some(1000.0), ..Default::default() };
    let pay =
        protocol::Step { r#do: "task:bank/pay".into(), settings: Some(settings), ..step(&[]) };
    let saga =
        protocol::SubmitRequest { id: "paid".into(), steps: vec![pay], ..Default::default() };
    client.submit(saga).await.expect("the saga is accepted");
    let answer = protocol::AnswerRequest { key: "paid/0/do".into(), ..Default::default() };
    client.answer(answer.clone()).await.expect("the call is due");
    assert_eq!(client.get(name("paid")).await.expect("it exists").into_inner().state, "done");
    let refusal = protocol::AnswerRequest { refusal: Some("declined".into()), ..answer };
    let late = client.answer(refusal).await.expect_err("it has another answer");
    assert_eq!(late.code(), tonic::Code::FailedPrecondition);
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn orphaned_prepared_transactions_are_found_and_resolved() {
    let setting = "max_prepared_transactions=10";
    let server = servers::postgres_with(&[setting]).expect("it is installed");
    let began = Instant::now();
    let (client, connection) = loop {
        match tokio_postgres::connect(&server.url(), tokio_postgres::NoTls).await {
            Ok(connected) => break connected,
            Err(error) => assert!(began.elapsed() < TEST_TIMEOUT, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    tokio::spawn(connection);
    for name in ["it''s old", "older"] {
        let statements =
            format!("BEGIN; CREATE TABLE t{} (id int); PREPARE TRANSACTION '{name}'", name.len());
        client.batch_execute(&statements).await.expect("the statement succeeds");
    }
    let database = format!("--database=bank={}", server.url());
    let orphans = prints(&["txn", "orphans", &database]);
    assert_eq!(orphans.lines().collect::<BTreeSet<_>>(), ["bank\tit's old", "bank\tolder"].into());
    let spaced = format!("# ours\r\nbank = {},\r\n", server.url());
    assert_eq!(prints(&["txn", "orphans", "--database", &spaced]).lines().count(), 2);
    let old = run(&["txn", "orphans", &database, "--older-than", "1ms"]);
    assert_eq!(old.status.code(), Some(1), "monitoring can rely on the exit code");
    prints(&["txn", "resolve", &database, "it's old", "--commit"]);
    prints(&["txn", "resolve", &database, "older", "--rollback"]);
    assert_eq!(prints(&["txn", "orphans", &database]), "");
    let missing = run(&["txn", "resolve", &database, "older", "--rollback"]);
    assert_eq!(missing.status.code(), Some(3));
    client
        .batch_execute("BEGIN; PREPARE TRANSACTION 'two\nrows'")
        .await
        .expect("the statement succeeds");
    assert!(prints(&["txn", "orphans", &database, "-o", "table"]).contains(r"two\nrows"));
    prints(&["txn", "resolve", &database, r"two\nrows", "--rollback"]);
    client.batch_execute("SELECT * FROM t9").await.expect("it was committed");
    let folder = tempfile::tempdir().expect("a temporary folder");
    for log in [format!("file:{}", folder.path().join("decisions").display()), server.url()] {
        assert_eq!(
            prints(&["txn", "sweep", "--log", &log, &database]),
            "0 committed, 0 rolled back\n"
        );
    }
    let typo = format!("file:{}", folder.path().join("typo").display());
    for is_new in [true, false] {
        let swept = run(&["txn", "sweep", "--log", &typo, &database]);
        assert_eq!(stderr(&swept).contains("--log is new"), is_new, "{swept:?}");
    }
    let log = format!("{}?lease_seconds=3600", server.url());
    let manager = Transactions::with_log(log).open().await.expect("a log");
    let running = manager.begin(Protocol::TwoPhase);
    let prepare = format!("BEGIN; PREPARE TRANSACTION 'althing:{}:1'", running.id());
    client.batch_execute(&prepare).await.expect("the statement succeeds");
    assert!(prints(&["txn", "sweep", "--log", &server.url(), &database]).contains("\n1 skipped"));
    client.batch_execute("CREATE DATABASE other").await.expect("the statement succeeds");
    let other = format!("{}/other", database.rsplit_once('/').expect("a URL").0);
    let refused = run(&["txn", "sweep", "--log", &server.url(), &other]);
    assert!(stderr(&refused).contains("another database under the name `bank`"), "{refused:?}");

    let refuse_markers = "ALTER TABLE althing_transactions ADD CHECK (false) NOT VALID";
    let roll_back = format!("ROLLBACK PREPARED 'althing:{}:1'", running.id());
    for statement in [&roll_back, refuse_markers] {
        client.batch_execute(statement).await.expect("the statement succeeds");
    }
    let copy = database.replace("bank=", "copy=");
    let unbound = run(&["txn", "sweep", "--log", &server.url(), &copy]);
    assert!(stderr(&unbound).contains("cannot tie the name `copy`"), "{unbound:?}");
}

/// Checks the claims that the help text makes about each protocol.
#[test]
fn simulated_protocols_behave_as_documented() {
    for (protocol, option, is_well) in [
        ("two-phase", None, true),
        ("two-phase", Some("--without-coordinator"), false),
        ("three-phase", None, false),
        ("quorum-three-phase", None, true),
        ("paxos-commit", Some("--without-coordinator"), true),
    ] {
        let arguments = ["txn", "simulate", protocol].into_iter().chain(option);
        let output = run(&arguments.collect::<Vec<_>>());
        assert_eq!(output.status.success(), is_well, "{protocol}: {output:?}");
    }
}

/// Runs the `bank` example for a few seconds.
#[test]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb, postgres"]
fn the_bank_of_the_readme_loses_nothing() {
    let example = althing_testbed::example("bank");
    let output =
        Command::new(example).args(["--seconds", "3", "--clients", "10", "--chaos"]).output();
    let output = output.expect("the process runs");
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(printed.contains("the total is unchanged"));
}

#[test]
fn a_listing_hides_the_start_of_a_saga() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let engine = format!("--engine=sqlite:{}/db", folder.path().display());
    let queue = althing::services::STARTS_QUEUE;
    prints(&["queue", "send", queue, "hunter2", "--header=althing-saga=order", &engine]);
    for format in ["raw", "json"] {
        let listed = prints(&["queue", "peek", queue, "-o", format, &engine]);
        assert!(listed.contains("order") && !listed.contains("hunter2"), "{listed}");
    }
}

#[test]
fn the_keys_of_a_cluster_hide_the_start_of_a_saga() {
    let system = System::althing();
    for (queue, body) in [(althing::services::STARTS_QUEUE, "hunter2"), ("mail", "greeting")] {
        system.prints(&["queue", "send", queue, body, "--header=althing-saga=order"]);
    }

    let listed = system.prints(&["kv", "get", "--prefix", "", "-o", "raw"]);
    assert!(listed.contains("greeting") && !listed.contains("hunter2"), "{listed}");
}
