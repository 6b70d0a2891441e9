//! Cluster members that run inside the application's process.

use std::error::Error as _;
use std::path::Path;
use std::time::Duration;

use althing::{Althing, ErrorKind};
use althing_conformance::{TEST_TIMEOUT, free_port};
use althing_testbed::{clean_command, program};
use futures_util::future::try_join_all;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_keeps_its_data() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("althing://embedded?data={}", folder.path().display());
    let mut last = None;
    for round in 0..3 {
        let althing = Althing::connect(&url).await.expect("it starts");
        let guard =
            althing.lock("job").acquire().wait(TEST_TIMEOUT).await.expect("the lock is free");
        assert!(Some(guard.token()) > last, "{} after {last:?}", guard.token());
        last = Some(guard.token());
        let seen = althing.kv().get("round").await.expect("a response").map(|entry| entry.value);
        assert_eq!(seen, (round > 0).then(|| vec![round - 1]));
        althing.kv().put("round", [round]).await.expect("the write succeeds");
        guard.release().await.expect("the release succeeds");
        althing.close().await;
    }
}

/// Returns the URLs of three members with their data in this folder.
fn urls(folder: &Path) -> [String; 3] {
    let names = ["a", "b", "c"];
    let members = names.map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let data = |name| folder.join(name).display().to_string();
    names
        .map(|name| format!("althing://embedded?data={}&name={name}&members={members}", data(name)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_survive_the_loss_of_one() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let urls = urls(folder.path());
    let opened = try_join_all(urls.iter().map(|url| Althing::connect(url))).await;
    let [a, b, c] = opened.expect("they find each other").try_into().expect("three");
    let guard = a.lock("job").acquire().await.expect("the lock is free");
    assert!(b.lock("job").try_acquire().await.expect("a response").is_none());
    drop(c);
    guard.check().expect("two of three are enough");
    let token = guard.token();
    guard.release().await.expect("the release succeeds");
    let next = b.lock("job").acquire().wait(TEST_TIMEOUT).await.expect("the lock is free");
    assert!(next.token() > token);
    next.release().await.expect("the release succeeds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(feature = "servers")]
#[ignore = "needs etcdctl"]
async fn a_removed_member_reports_its_removal() {
    let etcdctl = program("etcdctl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let clients = format!("127.0.0.1:{}", free_port());
    let [a, b, c] = urls(folder.path());
    let a = format!("{a}&clients={clients}");
    let opened = try_join_all([&a, &b, &c].map(|url| Althing::connect(url))).await;
    let [_a, _b, third] = opened.expect("they find each other").try_into().expect("three");
    let run = |arguments: &[&str]| {
        let mut command = clean_command(&etcdctl);
        command.env("ETCDCTL_API", "3").args(["--endpoints", &clients]).args(arguments);
        let output = command.output().expect("the program starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    // A member publishes its name shortly after it starts.
    let id = loop {
        let members = run(&["member", "list"]);
        let of_c = members.lines().find(|line| line.contains(" c,"));
        if let Some((id, _)) = of_c.and_then(|line| line.split_once(',')) {
            break id.to_owned();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    third.close().await;
    run(&["member", "remove", &id]);
    let refused = timeout(TEST_TIMEOUT, Althing::connect(&c)).await.expect("a response");
    let refused = refused.expect_err("it was removed");
    let cause = refused.source().expect("a reason").to_string();
    assert!(cause.contains("permanently removed"), "{refused}: {cause}");
}

/// Closing waits for the member's clients to disconnect, and they run on the same thread.
#[tokio::test]
async fn closing_a_member_does_not_block_the_runtime() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("althing://embedded?data={}&clients=127.0.0.1:0", folder.path().display());
    let beside = Althing::connect("mem:").await.expect("it is always there");
    for _ in 0..3 {
        let althing = Althing::connect(&url).await.expect("it starts");
        althing
            .lock("job")
            .acquire()
            .await
            .expect("the lock is free")
            .release()
            .await
            .expect("held");
        let lease = Duration::from_secs(2);
        let guard = beside.lock("other").acquire().lease(lease).await.expect("the lock is free");
        althing.close().await;
        guard.check().expect("the lease was renewed during the close");
    }
}

#[tokio::test]
async fn invalid_and_unsafe_urls_are_rejected() {
    for (url, kind, named) in [
        ("althing://elsewhere", ErrorKind::Input, "etcd://"),
        ("althing://embedded", ErrorKind::Input, "data"),
        ("althing://embedded?data=x&members=a=127.0.0.1:0&name=b", ErrorKind::Input, "`b`"),
        ("althing://embedded?data=x&members=a", ErrorKind::Input, "name=host:port"),
        ("althing://embedded?data=x&cert=x", ErrorKind::Input, "`ca`"),
        ("althing://embedded?data=x&clients=192.0.2.1:0", ErrorKind::Unsafe, "client traffic"),
        (
            "althing://embedded?data=x&clients=[::]:0&cert=x&key=x&ca=x",
            ErrorKind::Unsafe,
            "only `client_ca` turns on TLS",
        ),
        (
            "althing://embedded?data=x&members=a=127.0.0.1:0,b=10.0.0.1:1&name=a",
            ErrorKind::Unsafe,
            "TLS",
        ),
    ] {
        let refused = Althing::connect(url).await.expect_err(url);
        assert_eq!(refused.kind(), kind, "{refused}");
        assert!(refused.to_string().contains(named), "{refused}");
    }
}
