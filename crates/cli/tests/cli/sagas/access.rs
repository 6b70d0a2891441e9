//! Who may use a coordinator, what it calls for them, and what keeps an operator from stopping it.

use std::fs;

use serde_json::json;
use tonic::Code;

use super::Service;
use super::serve::Server;
use crate::support::wait_until;
use crate::txn::protocol::transactions_client::TransactionsClient;
use crate::txn::protocol::{Step, SubmitRequest};

const TOKEN: &str = "hunter2-hunter2-hunter2";

#[tokio::test(flavor = "multi_thread")]
async fn the_api_takes_a_token_over_tls_and_calls_only_its_targets() {
    let service = Service::start().await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let chain = pair.cert.pem();
    for (name, text) in
        [("token", TOKEN), ("chain", &chain), ("key", &pair.signing_key.serialize_pem())]
    {
        fs::write(folder.path().join(name), format!("{text}\r\n")).expect("it is writable");
    }
    let options = format!(
        "--listen 127.0.0.1:0 --token-file token --tls-cert chain --tls-key key \
         --allow-target {},task:mail",
        service.at("bank"),
    );
    let server = Server::start_in(folder, &options, &[]);
    let url = format!("https://127.0.0.1:{}", server.port);
    let _silent = std::net::TcpStream::connect(("127.0.0.1", server.port)).expect("it listens");

    althing_tls::ensure_default_provider();
    let trusted = reqwest::Certificate::from_pem(chain.as_bytes()).expect("a certificate");
    let client =
        reqwest::Client::builder().no_proxy().tls_certs_only([trusted]).build().expect("a client");
    let post = async |token: &str, path: &str, body| {
        let request = client.post(format!("{url}/v1/transactions{path}")).bearer_auth(token);
        request.json(&body).send().await.expect("a response").status().as_u16()
    };

    let bank = service.at("bank");
    for (token, step, expected) in [
        ("another", json!({ "do": bank }), 401),
        (TOKEN, json!({ "do": format!("{bank}ing") }), 403),
        (TOKEN, json!({ "do": format!("{bank}/../admin") }), 403),
        (TOKEN, json!({ "do": format!("{bank}/..%2fadmin") }), 403),
        (TOKEN, json!({ "do": bank, "undo": "task:mailer/a" }), 403),
        (TOKEN, json!({ "do": bank, "headers": { "Host": "admin" } }), 403),
        (TOKEN, json!({ "do": format!("{bank}/charge"), "undo": "task:mail/a" }), 201),
    ] {
        let saga = json!({ "kind": "saga", "id": "a", "steps": [step] });
        assert_eq!(post(token, "", saga).await, expected, "{step}");
    }
    assert_eq!(
        post(TOKEN, "/b/reservations", json!({ "confirm": bank, "cancel": service.url })).await,
        403
    );
    assert_eq!(client.get(format!("{url}/livez")).send().await.expect("a response").status(), 200);

    let tls = tonic::transport::ClientTlsConfig::new()
        .ca_certificate(tonic::transport::Certificate::from_pem(&chain));
    let endpoint = tonic::transport::Endpoint::try_from(url).and_then(|it| it.tls_config(tls));
    let mut grpc = TransactionsClient::new(endpoint.expect("a URL").connect_lazy());
    assert_eq!(grpc.list(()).await.expect_err("no token").code(), Code::Unauthenticated);
    let steps = vec![Step { r#do: service.url.clone(), ..Step::default() }];
    let mut saga =
        tonic::Request::new(SubmitRequest { id: "c".to_owned(), steps, ..Default::default() });
    saga.metadata_mut().insert("authorization", format!("Bearer {TOKEN}").parse().expect("text"));
    assert_eq!(grpc.submit(saga).await.expect_err("no target").code(), Code::PermissionDenied);
}

#[tokio::test]
async fn doctor_names_a_coordinator_that_admits_anybody() {
    let url = "mem:open-api";
    let coordinator = althing::services::Coordinator::new(
        &althing::Althing::connect(url).await.expect("it opens"),
    );
    coordinator.declare_open_api("0.0.0.0:7070".to_owned());
    tokio::spawn(coordinator.run());

    let health =
        althing::health::Health::new(althing::health::Scope::new(url.parse().expect("a URL")))
            .await
            .expect("it opens");
    let is_named = |finding: &althing::health::Finding| finding.problem.word() == "open_api";
    super::until("the finding", async || health.report().await.findings.iter().any(is_named)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_output_has_a_secret_header() {
    let service = Service::start().await;
    let server = Server::start(&[]);
    let headers = json!({ "authorization": format!("Bearer {TOKEN}") });
    let steps = json!([
        { "do": service.at("whoami"), "headers": headers },
        { "do": service.at("status/500"), "headers": headers, "inputs": { "me": 0 } },
    ]);
    assert_eq!(server.submit("a", steps.to_string().trim_matches(['[', ']'])), 201);
    server.shows("a", "says");
    assert!(service.calls_to("status/500")[0].body.contains(TOKEN), "a step gets the true result");

    for line in
        ["txn show a -o json", "kv get althing-transactions/a", "kv get --prefix althing -o json"]
    {
        assert!(server.command(line, 0).contains("Bearer ***"), "{line}");
    }
    server.run("cancel a", 0);
    assert!(server.run("show a --wait 90s -o json", 4).contains("Bearer ***"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_gets_plain_calls_only_by_its_own_variable_and_none_to_loopback() {
    let proxy = Service::start().await;
    let service = Service::start().await;
    let server = Server::start(&[
        ("HTTP_PROXY", &service.url),
        ("ALTHING_HTTP_PROXY", &proxy.url),
        ("NO_PROXY", ""),
    ]);
    let steps =
        format!(r#"{{"do": "http://bank.invalid/far"}}, {{"do": "{}"}}"#, service.at("near"));
    assert_eq!(server.submit("a", &steps), 201);

    server.run("show a --wait 90s", 0);
    let paths =
        |service: &Service| Vec::from_iter(service.calls().into_iter().map(|call| call.path));
    assert_eq!([paths(&proxy), paths(&service)], [["far"], ["near"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_spare_the_queues_of_the_coordinator_and_doctor_names_a_pause() {
    let server = Server::start(&[]);
    assert_eq!(server.submit("a", r#"{"do": "wait:1h"}"#), 201);
    server.shows("a", "waits until");
    for line in [
        "purge althing.saga-starts",
        "delete althing.saga-turns",
        "cancel althing.saga-turns a",
        "receive althing.saga-turns",
        "run mail,althing.saga-turns -- true",
    ] {
        assert!(server.command(&format!("queue {line}"), 2).contains("--force"), "{line}");
    }
    server.command("queue purge althing.saga-turns --dead", 0);
    wait_until("the turn", || {
        server.command("queue purge althing.saga-turns --force", 0).starts_with('1')
    });

    server.command("queue pause althing.saga-turns", 0);
    assert!(server.command("doctor", 1).contains("queue resume althing.saga-turns"));
}
