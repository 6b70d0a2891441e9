//! Members of a cluster that live in the processes that use them.

use std::error::Error as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use althing::{Althing, ErrorKind};
use althing_conformance::{TEST_TIMEOUT, free_port, servers};
use futures_util::future::try_join_all;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_remembers() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("althing://embedded?data={}", folder.path().display());
    let mut last = None;
    for round in 0..3 {
        let althing = Althing::connect(&url).await.expect("it starts");
        let guard = althing.lock("job").acquire().within(TEST_TIMEOUT).await.expect("it is free");
        assert!(Some(guard.token()) > last, "{} after {last:?}", guard.token());
        last = Some(guard.token());
        let seen = althing.kv().get("round").await.expect("an answer").map(|entry| entry.value);
        assert_eq!(seen, (round > 0).then(|| vec![round - 1]));
        althing.kv().put("round", [round]).await.expect("it is written");
        guard.release().await.expect("it was held");
        althing.close().await;
    }
}

/// Three members with their data in this folder.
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
    let guard = a.lock("job").acquire().await.expect("it is free");
    assert!(b.lock("job").try_acquire().await.expect("an answer").is_none());
    drop(c);
    guard.check().expect("two of three are enough");
    let token = guard.token();
    guard.release().await.expect("it was held");
    let next = b.lock("job").acquire().within(TEST_TIMEOUT).await.expect("it is free");
    assert!(next.token() > token);
    next.release().await.expect("it was held");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_removed_says_so() {
    let Some(etcdctl) = servers::tool("etcdctl", "etcd-client") else { return };
    let folder = tempfile::tempdir().expect("a temporary folder");
    let clients = format!("127.0.0.1:{}", free_port());
    let [a, b, c] = urls(folder.path());
    let a = format!("{a}&clients={clients}");
    let opened = try_join_all([&a, &b, &c].map(|url| Althing::connect(url))).await;
    let [_a, _b, third] = opened.expect("they find each other").try_into().expect("three");
    let run = |arguments: &[&str]| {
        let mut command = Command::new(&etcdctl);
        command.env("ETCDCTL_API", "3").args(["--endpoints", &clients]).args(arguments);
        let output = command.output().expect("it can be started");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    // It says its name a moment after it has come.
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
    let refused = timeout(TEST_TIMEOUT, Althing::connect(&c)).await.expect("an answer");
    let refused = refused.expect_err("it was removed");
    let cause = refused.source().expect("a reason").to_string();
    assert!(cause.contains("for good"), "{refused}: {cause}");
}

/// It waits for its clients to hang up, which live on the same thread.
#[tokio::test]
async fn closing_a_member_holds_nobody_up() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("althing://embedded?data={}&clients=127.0.0.1:0", folder.path().display());
    let beside = Althing::connect("mem:").await.expect("it is always there");
    for _ in 0..3 {
        let althing = Althing::connect(&url).await.expect("it starts");
        althing.lock("job").acquire().await.expect("it is free").release().await.expect("held");
        let lease = Duration::from_secs(2);
        let guard = beside.lock("other").acquire().lease(lease).await.expect("it is free");
        althing.close().await;
        guard.check().expect("it is renewed meanwhile");
    }
}

#[tokio::test]
async fn what_would_harm_is_refused() {
    for (url, kind, named) in [
        ("althing://elsewhere", ErrorKind::Input, "etcd://"),
        ("althing://embedded", ErrorKind::Input, "data"),
        ("althing://embedded?data=x&members=a=127.0.0.1:0&name=b", ErrorKind::Input, "`b`"),
        ("althing://embedded?data=x&members=a", ErrorKind::Input, "name=host:port"),
        ("althing://embedded?data=x&cert=x", ErrorKind::Input, "`ca`"),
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
