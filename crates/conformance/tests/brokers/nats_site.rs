//! NATS under a site's limits and logins.

use std::time::Duration;

use althing::queue::Message;
use althing::queue::engine::{MessageQueues, Outcome, Purge};
use althing::{Althing, Error, ErrorKind};
use althing_conformance::{Deployment, TEST_TIMEOUT};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use nkeys::KeyPair;
use serde_json::{Value, json};

use super::{assert_works, claim, finish, group, open, settle, subscribe};

/// Starts a server with this configuration.
pub(super) type Start = fn(&str) -> Option<Deployment>;

pub(super) async fn a_site_sets_limits(start: Start) {
    let limited_account = "no_auth_user: a\n\
        accounts { A { jetstream { max_file: 1MB }, users: [{ user: a, password: a }] } }";
    for configuration in ["jetstream { max_file_store: 1MB }", limited_account] {
        let server = start(configuration).expect("it is installed");
        a_full_storage_can_be_drained_purged_and_deleted(&server).await;
    }
    a_hint_names_the_option_that_a_limit_needs(start).await;
    a_file_logs_a_user_in(start).await;
}

async fn a_full_storage_can_be_drained_purged_and_deleted(server: &Deployment) {
    let queues = open(&server.url()).await;
    let dead = Outcome::Dead { reason: "bad".to_owned(), result: None };
    for key in [Some("k"), None] {
        let count = fill(&*queues, key).await;
        let consumer = subscribe(&*queues, "q", TEST_TIMEOUT).await;
        settle(&*consumer, &claim(&*consumer, 1).await, Outcome::Release).await;
        // A sender that retries does not take the room of the consumer.
        let count = count + fill(&*queues, key).await;
        settle(&*consumer, &claim(&*consumer, 1).await, dead.clone()).await;
        for _ in 1..count {
            finish(&*consumer, &claim(&*consumer, 1).await).await;
        }
        let count = fill(&*queues, key).await;
        assert!(count > 10, "only {count} fit after the backlog is gone");
        let purged = queues.purge(&group("q"), Purge::Unfinished).await;
        assert_eq!(purged.expect("it is purged"), count);
    }
    assert!(fill(&*queues, Some("k")).await > 10);
    queues.delete_group(&group("q")).await.expect("it is deleted");
    assert!(fill(&*queues, Some("k")).await > 10);
}

/// Sends ever smaller messages until none fits. Returns their number.
async fn fill(queues: &dyn MessageQueues, key: Option<&str>) -> u64 {
    let mut count = 0;
    for size in [20_000, 1000, 1] {
        let message = key.into_iter().fold(Message::new(vec![0; size]), Message::key);
        let error = loop {
            match queues.send("q", std::slice::from_ref(&message)).await {
                Ok(_) => count += 1,
                Err(error) => break error,
            }
        };
        assert!(error.next_step().is_some_and(|hint| hint.contains("is full")), "{error:?}");
    }
    count
}

async fn a_hint_names_the_option_that_a_limit_needs(start: Start) {
    let configuration = "no_auth_user: a\n\
        jetstream { domain: hub, limits { duplicate_window: \"10m\", max_ack_pending: 100 } }\n\
        accounts { A { jetstream { max_bytes_required: true }, \
                       users: [{ user: a, password: a }] } }";
    let server = start(configuration).expect("it is installed");
    let mut url = server.url() + "&domain=hub";
    for _ in 0..2 {
        let error = open(&url).await.send("q", &[Message::new("a")]).await.expect_err("a limit");
        let option = error.next_step().and_then(|hint| hint.rsplit('`').nth(1));
        url = format!("{url}&{}", option.unwrap_or_else(|| panic!("{error:?}")));
    }
    assert_works(&*open(&url).await, "q", "within the limits").await;
    // Only a client that creates streams needs the options.
    assert_works(&*open(&server.url()).await, "q", "without options").await;
    let sent = open(&url.replace("=hub", "=leaf")).await.send("q", &[Message::new("a")]).await;
    assert!(sent.expect_err("no such domain").next_step().is_some_and(|it| it.contains("domain")));

    let queues = open(&format!("{url}&replicas=3")).await;
    let error = queues.send("q", &[Message::new("a")]).await.expect_err("it has one replica");
    assert_eq!(error.kind(), ErrorKind::Unsafe);
    queues.create_group(&group("q")).await.expect("consumers go on");
}

async fn a_file_logs_a_user_in(start: Start) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let save = |text: String| {
        let path = folder.path().join(rand::random::<u64>().to_string());
        std::fs::write(&path, text).map(|()| path.display().to_string()).expect("a file")
    };
    let operator = KeyPair::new_operator();
    let user = KeyPair::new_user();
    let system = KeyPair::new_account();
    let account = KeyPair::new_account();
    let seed = user.seed().expect("it has one");
    let connect =
        async |url: String| -> Error { Althing::connect(&url).await.expect_err("no login") };

    let users = format!("authorization {{ users: [{{ nkey: {} }}] }}", user.public_key());
    let server = start(&users).expect("it is installed");
    let url = format!("{}&nkey={}", server.url(), save(format!("\u{feff}{seed}\r\n")));
    assert_works(&*open(&url).await, "q", "by a seed").await;
    assert_eq!(connect(server.url()).await.kind(), ErrorKind::Denied);
    let error = connect(format!("{}&nkey={seed}", server.url())).await;
    assert!(error.kind() == ErrorKind::Input && !format!("{error:?}").contains(&seed));

    let unlimited = json!({ "subs": -1, "data": -1, "payload": -1, "type": "user" });
    let limits = json!({
        "subs": -1, "data": -1, "payload": -1, "conn": -1, "imports": -1, "exports": -1,
        "wildcards": true, "disk_storage": -1, "streams": -1, "consumer": -1,
    });
    let server = start(&format!(
        "operator: {}\nsystem_account: {system_key}\nresolver: MEMORY\n\
         resolver_preload {{ {system_key}: {}, {}: {} }}",
        jwt(&operator, &operator, json!({ "type": "operator" })),
        jwt(&operator, &system, json!({ "type": "account" })),
        account.public_key(),
        jwt(&operator, &account, json!({ "type": "account", "limits": limits })),
        system_key = system.public_key(),
    ));
    let server = server.expect("it is installed");
    // The last line has no end, as after a copy from a web page.
    let credentials = save(format!(
        "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------",
        jwt(&account, &user, unlimited)
    ));
    let url = format!("{}&creds={credentials}", server.url());
    assert_works(&*open(&url).await, "q", "by credentials").await;
    let error = connect(format!("{}&creds={}", server.url(), save(seed.clone()))).await;
    assert!(error.kind() == ErrorKind::Input && !format!("{error:?}").contains(&seed));
}

fn jwt(issuer: &KeyPair, subject: &KeyPair, mut nats: Value) -> String {
    nats["version"] = 2.into();
    let header = json!({ "typ": "JWT", "alg": "ed25519-nkey" });
    let claims = json!({ "iss": issuer.public_key(), "sub": subject.public_key(), "nats": nats });
    let text = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{text}.{}", BASE64.encode(issuer.sign(text.as_bytes()).expect("it has a seed")))
}

pub(super) async fn a_ready_message_waits_for_no_copy_of_a_delayed_one(server: Deployment) {
    let queues = open(&server.url()).await;
    let lease = Duration::from_secs(3600);
    let reminders = vec![Message::new("reminder").delay(24 * lease); 600];
    queues.send("q", &reminders).await.expect("they are stored");
    let delayed = async || queues.counts(&group("q")).await.ok().flatten().map(|it| it.delayed);
    for _ in 0..2 {
        queues.send("q", &[Message::new("now")]).await.expect("it is stored");
        let consumer = subscribe(&*queues, "q", lease).await;
        finish(&*consumer, &claim(&*consumer, 1).await).await;
        assert_eq!(delayed().await, Some(0));
        consumer.close().await;
    }
    let idle = subscribe(&*queues, "q", lease).await;
    while delayed().await != Some(600) {
        assert!(idle.claim(1, Duration::ZERO).await.expect("an answer").is_empty());
    }
}

pub(super) async fn waiting_keys_hold_up_no_other(server: Deployment) {
    let queues = open(&server.url()).await;
    let tomorrow = Duration::from_secs(86_400);
    let reminder = |number: u32| Message::new("reminder").key(number.to_string()).delay(tomorrow);
    for first in [0, 900, 1800] {
        let batch: Vec<_> = (first..first + 900).map(reminder).collect();
        queues.send("q", &batch).await.expect("they are stored");
    }
    let batch = [Message::new("behind its reminder").key("2500"), Message::new("now").key("other")];
    queues.send("q", &batch).await.expect("they are stored");
    let consumer = subscribe(&*queues, "q", TEST_TIMEOUT).await;
    assert_eq!(claim(&*consumer, 1).await[0].message.body, b"now");
    assert!(consumer.claim(1, Duration::ZERO).await.expect("an answer").is_empty());
}
