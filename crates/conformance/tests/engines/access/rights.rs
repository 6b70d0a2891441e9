//! The least privileges in `docs/reference/engine-access.md` are enough for everything the library
//! offers.

use std::future::IntoFuture as _;
use std::num::NonZeroU32;
use std::time::Duration;

use althing::Althing;
use althing::engine::Kind;
use althing::kv::Write;
use althing_conformance::retry;
use althing_conformance::{Deployment, Proxy, TEST_TIMEOUT, connect, servers};
use althing_testbed::{clean_command, program};
use tokio::time::{sleep, timeout};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

use super::administer;

/// The code block of the page that starts with these words.
fn documented(start: &str) -> &'static str {
    let page = include_str!("../../../../../docs/reference/engine-access.md");
    let mut blocks = page.split("```").filter_map(|block| Some(block.split_once('\n')?.1));
    blocks.find(|block| block.starts_with(start)).expect(start)
}

/// Uses every feature through the URL, in which `HOST` stands for the first server.
async fn use_everything(server: &Deployment, url: &str) {
    let address = &server.addresses()[0];
    let proxy = Proxy::open(address).await;
    let near = connect(&url.replace("HOST", address)).await;
    let far = connect(&url.replace("HOST", &proxy.address().to_string())).await;
    let guard = near.lock("lock").acquire().await.expect("the lock is free");
    let waiting = tokio::spawn(far.lock("lock").acquire().wait(TEST_TIMEOUT).into_future());
    let places = async || near.list_members(Kind::Lock, "lock").await.expect("a list");
    retry(async || places().await.into_iter().nth(1).ok_or("no waiter")).await;
    // A watch that is cut off takes the same path as a wait of more than a minute.
    for step in [Proxy::heal, Proxy::cut, Proxy::heal] {
        step(&proxy);
        sleep(Duration::from_millis(30)).await;
    }
    let lease = near.engine().grant(TEST_TIMEOUT).await.expect("a lease");
    assert!(near.engine().renew(&lease).await.expect("a renewal"));
    near.engine().revoke(&lease).await.expect("a revocation");
    if !near.guarantees().ends_with_connection {
        assert_eq!(near.list_resources().await.expect("a list").len(), 1);
        assert_eq!(near.count_members().await.expect("the counts").len(), 1);
    }
    timeout(TEST_TIMEOUT, use_other_primitives(&near)).await.expect("every watch fires");
    guard.release().await.expect("the release succeeds");
    waiting
        .await
        .expect("no panic")
        .expect("its turn")
        .release()
        .await
        .expect("the release succeeds");
    near.close().await;
}

async fn use_other_primitives(althing: &Althing) {
    let one = NonZeroU32::MIN;
    for acquire in [
        althing.rw_lock("rw").write(),
        althing.semaphore("semaphore", one).acquire(),
        althing.group("group").join("member"),
    ] {
        acquire.await.expect("the lock is free").release().await.expect("the release succeeds");
    }
    althing.barrier("barrier", one).wait().await.expect("it opens");
    let election = althing.election("election");
    let leader = election.campaign("old").await.expect("it leads");
    let mut observer = election.observe().expect("a valid name");
    observer.changed().await.expect("the leader");
    tokio::try_join!(observer.changed(), leader.set_payload("new")).expect("a change");
    assert_eq!(observer.leader().expect("a leader").payload, b"new");
    leader.release().await.expect("it led");

    let kv = althing.kv();
    kv.put("key", "value").await.expect("a write");
    let mut watch = kv.watch("");
    watch.changed().await.expect("the entries");
    let (changes, ()) = tokio::try_join!(watch.changed(), kv.delete("key")).expect("a change");
    assert_eq!(changes.len(), 1);
    if althing.guarantees().has_expiring_entries {
        kv.write(Write::put("brief", "").ttl(TEST_TIMEOUT)).await.expect("a write");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcd-3.7, etcdctl"]
async fn etcd_and_althing_need_readwrite_on_the_prefix() {
    let etcdctl = program("etcdctl");
    let ours = ["raft", "paxos"].into_iter().map(servers::althing);
    let theirs = [servers::etcd, servers::etcd_3_7].into_iter();
    for server in theirs.map(|start| start().expect("it is installed")).chain(ours) {
        // The user may not inspect this lease.
        let other = connect(&server.url()).await.lock("other");
        let _held = other.acquire().lease(10 * TEST_TIMEOUT).await.expect("the lock is free");
        let users = ["user add root:pw", "user grant-role root root", "user add app:pw"];
        for line in users.into_iter().chain(documented("etcdctl").lines()).chain(["auth enable"]) {
            let mut command = clean_command(&etcdctl);
            command.args(["--endpoints", &server.addresses()[0], "--command-timeout=60s"]);
            let done = command.args(line.trim_start_matches("etcdctl ").split(' ')).output();
            assert!(done.as_ref().is_ok_and(|done| done.status.success()), "{line}: {done:?}");
        }
        use_everything(&server, "etcd://app:pw@HOST?prefix=app").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis"]
async fn redis_needs_the_documented_acl() {
    let rules = documented("ACL SETUSER").split_whitespace().skip(2);
    let settings: Vec<&str> = ["--user"].into_iter().chain(rules).collect();
    let server = servers::redis_with(&settings).expect("it is installed");
    use_everything(&server, "redis://app:PASSWORD@HOST/1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn postgres_needs_the_documented_grants() {
    let server = servers::postgres().expect("it is installed");
    connect(&server.url()).await;
    administer(&server, "CREATE ROLE app LOGIN; REVOKE ALL ON SCHEMA public FROM PUBLIC").await;
    administer(&server, documented("GRANT USAGE")).await;
    use_everything(&server, "postgres://app@HOST/postgres").await;
    use_everything(&server, "postgres://app@HOST/postgres?mode=advisory").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn mysql_needs_the_documented_grants() {
    let server = servers::mysql().expect("it is installed");
    connect(&server.url()).await;
    administer(&server, &format!("CREATE USER app; {}", documented("GRANT SELECT").trim())).await;
    use_everything(&server, "mysql://app@HOST/app").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs zookeeper"]
async fn zookeeper_needs_rights_on_its_root_node_only() {
    let server = servers::zookeeper_with(1, "").expect("it is installed");
    let address = &server.addresses()[0];
    let open = async || Client::connector().with_auth("digest", b"app:pw").connect(address).await;
    let client = retry(open).await;
    let own = [Acl::new(Permission::CREATE | Permission::READ, AuthId::authed())];
    let mode = CreateMode::Persistent.with_acls(Acls::new(&own));
    client.create("/app", b"", &mode).await.expect("a node");
    let closed = [Acl::new(Permission::ADMIN, AuthId::anyone())];
    client.set_acl("/", &closed, None).await.expect("a new ACL");
    use_everything(&server, "zookeeper://app:pw@HOST/app").await;
}
