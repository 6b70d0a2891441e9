//! The URLs of Redis: topologies, logins and client certificates.

use althing::{Althing, Error, ErrorKind};
use althing_conformance::servers::RedisSetup;
use althing_conformance::{connect, retry};

#[cfg(feature = "servers")]
use crate::redis_failover::redis;

/// Checks the first error that a starting server cannot cause.
async fn assert_refused(url: &str, kind: ErrorKind, advice: &str) {
    let refused: Error = retry(async || match Althing::connect(url).await {
        Err(error) if error.is_transient() => Err(format!("{url}: {error:?}")),
        opened => Ok(opened.expect_err(url)),
    })
    .await;
    let text = format!("{}; {}", refused.message(), refused.next_step().unwrap_or_default());
    assert!(refused.kind() == kind && text.contains(advice), "{url}: {refused:?}");
    assert!(!format!("{refused:?}").contains("secret"), "{refused:?}");
}

async fn use_locks_and_queues(url: &str) -> Althing {
    let althing = connect(url).await;
    let guard = althing.lock("lock").acquire().await.expect("the lock is free");
    guard.release().await.expect("the release succeeds");
    let queue = althing.queue("queue");
    queue.send("message").await.expect("it is stored");
    let consumer = queue.consumer().start().await.expect("the consumer starts");
    consumer.receive().await.expect("a message").done().await.expect("the lease is held");
    assert_eq!(althing.list_queues().await.expect("a list").len(), 1);
    queue.delete().await.expect("it is deleted");
    althing
}

/// Returns the rules that the manual gives the user `app`, with its additions for queues and
/// clusters.
fn documented_user() -> Vec<&'static str> {
    let page = include_str!("../../../../docs/reference/engine-access.md");
    let blocks = page.split("```text\n").filter(|block| block.starts_with("ACL SETUSER app"));
    let blocks = blocks.map(|block| block.split("```").next().unwrap_or_default());
    let rules = blocks.flat_map(|block| block.split_whitespace().skip(3));
    ["--user", "app"].into_iter().chain(rules).collect()
}

#[tokio::test]
async fn an_incomplete_url_says_what_to_write() {
    for (url, advice) in [
        ("redis://127.0.0.1:1,127.0.0.1:2", "redis+sentinel://HOST,HOST/SERVICE"),
        ("redis+sentinel://127.0.0.1:1", "/SERVICE"),
        ("redis+sentinel://127.0.0.1:1/main/x", "not a number"),
        ("redis+sentinel://127.0.0.1:1/main?sentinel_user=app", "sentinel_password"),
        ("redis+sentinel://127.0.0.1:1/main?sentinel_pasword=secret", "unknown option"),
        ("redis+cluster://127.0.0.1:1/1", "no database"),
        ("redis+cluster://127.0.0.1:1?ca=file", "`rediss+cluster:`"),
        ("redis+cluster://127.0.0.1:1?replicas=all", "`replicas`"),
    ] {
        assert_refused(url, ErrorKind::Input, advice).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
async fn a_url_of_the_wrong_topology_says_what_to_write() {
    check_wrong_topologies(redis()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs valkey, soak"]
async fn a_url_of_the_wrong_topology_says_what_to_write_on_valkey() {
    check_wrong_topologies(RedisSetup::valkey().expect("it is installed")).await;
}

async fn check_wrong_topologies(setup: RedisSetup) {
    let monitored = setup.sentinel();
    let cluster = setup.cluster();
    let addresses = monitored.addresses();
    let node = &cluster.addresses()[0];
    let server = &addresses[0];
    let sentinel = &addresses[3];
    for (url, advice) in [
        (format!("redis://{sentinel}"), "redis+sentinel://"),
        (format!("redis://{sentinel}/1"), "redis+sentinel://"),
        (format!("redis://{node}"), "redis+cluster://"),
        (format!("redis+sentinel://{server}/main"), "not a sentinel"),
        (format!("redis+cluster://{server}"), "redis://"),
        (format!("redis+cluster://{sentinel}"), "redis+sentinel://"),
    ] {
        assert_refused(&url, ErrorKind::Unsupported, advice).await;
    }
    let unknown = format!("redis+sentinel://{sentinel}/other");
    assert_refused(&unknown, ErrorKind::Input, "SENTINEL MASTERS").await;
    let refused = Althing::connect(&format!("redis://{server}?replicas=3")).await;
    assert!(refused.expect_err("there are two").message().contains("fewer replicas"));
    for deployment in [&monitored, &cluster] {
        use_locks_and_queues(&deployment.url()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs openssl, redis"]
async fn client_certificates_and_the_documented_user_work_on_every_topology() {
    let setup = RedisSetup::redis().and_then(RedisSetup::with_tls).expect("it is installed");
    let stranger = RedisSetup::redis().and_then(RedisSetup::with_tls).expect("it is installed");
    let stranger = stranger.single();
    let foreign = stranger.url().split_once("&cert=").expect("a certificate").1.to_owned();
    let setup = setup.with_settings(&documented_user());
    for start in [RedisSetup::single, RedisSetup::sentinel, RedisSetup::cluster] {
        let deployment = start(&setup);
        let url = deployment.url().replace("://", "://app:PASSWORD@");
        use_locks_and_queues(&url).await;
        let (without, _) = url.split_once("&cert=").expect("a certificate");
        assert_refused(without, ErrorKind::Denied, "?cert=FILE&key=FILE").await;
        assert_refused(&format!("{without}&cert={foreign}"), ErrorKind::Denied, "?cert=").await;
        let (keyless, _) = url.split_once("&key=").expect("a key");
        assert_refused(keyless, ErrorKind::Input, "both `cert` and `key`").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs redis, soak"]
async fn sentinels_have_their_own_login_and_the_layout_of_one_server() {
    let setup = redis();
    let setup = setup.with_settings(&["--user", "app", "on", ">secret-a", "~*", "&*", "+@all"]);
    let deployment = setup.sentinel();
    let addresses = deployment.addresses();
    let user = "ACL SETUSER finder on >secret-b \
                +sentinel|ckquorum +sentinel|get-master-addr-by-name";
    for line in [user, "ACL SETUSER default resetpass >secret-c"] {
        assert_eq!(setup.command(&addresses[3], &line.split(' ').collect::<Vec<_>>()), "OK");
    }
    let url = format!("redis+sentinel://app:secret-a@{}/main/2", addresses[3]);
    for login in ["", "?sentinel_password=secret-a"] {
        assert_refused(&format!("{url}{login}"), ErrorKind::Denied, "sentinel_password=").await;
    }
    let direct = connect(&format!("redis://{}/2", addresses[0])).await;
    for login in ["sentinel_password=secret-c", "sentinel_user=finder&sentinel_password=secret-b"] {
        let althing = use_locks_and_queues(&format!("{url}?{login}")).await;
        assert!(!format!("{althing:?} {}", althing.guarantees().engine).contains("secret"));
        let _held = althing.lock(login).acquire().await.expect("the lock is free");
        assert!(direct.lock(login).try_acquire().await.expect("a response").is_none());
        althing.queue("shared").send(login).await.expect("it is stored");
        assert_eq!(direct.queue("shared").purge().await.expect("the queue exists"), 1);
        direct.queue("shared").delete().await.expect("it is deleted");
    }
}
