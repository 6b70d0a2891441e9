//! `althing kv` gives the same results on a cluster and on the other engines.

use althing_conformance::{connect, servers};

use crate::support::{Background, Cluster, Site, code, wait_until};

fn check(url: &str) {
    let site = Site::new();
    let kv = |line: &str| site.feed(&format!("kv {line} --engine {url}"), "");
    for pair in ["a/2 x", "a/1 y", "a% z", "a0 w", "键 v"] {
        assert!(kv(&format!("put {pair}")).status.success(), "{url}");
    }
    for (line, expected) in [
        ("get a/1", "y"),
        ("list a%", "a%\n"),
        ("list 键", "键\n"),
        ("get a/ --prefix", "a/1\ty\na/2\tx\n"),
        ("get a% a/2 --keys-only", "a%\na/1\n"),
        ("get b --from-key", "键\tv\n"),
        ("get a/ --prefix --count-only --limit 1", "2\n"),
        ("get a/ --prefix --order descend --limit 1", "a/2\tx\n"),
        ("get a/ --prefix --sort-by value --keys-only", "a/2\na/1\n"),
        ("get a/ --prefix --sort-by modify --keys-only", "a/2\na/1\n"),
        ("put a/1 new --prev", "y"),
        ("delete a/ --prefix --dry-run", "2\n"),
        ("delete a/ --prefix --prev", "a/1\tnew\na/2\tx\n"),
        ("delete a/1", "0\n"),
        ("delete a0", "1\n"),
    ] {
        let output = kv(line);
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{url} {line}: {output:?}");
    }
    assert_eq!(code(&kv("get a/1")), Some(3), "{url}");
    check_watch(&site, url);
}

fn check_watch(site: &Site, url: &str) {
    let kv = |line: &str| site.prints(&format!("kv {line} --engine {url}"));
    kv("put w/1 old");
    let line = format!(
        "exec althing kv watch w/ --prefix --prev --events 3 -o table --engine '{url}' > seen"
    );
    let mut watch = Background::of(site.shell(&line));

    for (lines_before, change) in (1..).zip(["put w/1 new", "delete w/1", "put w/2 last"]) {
        wait_until("the watch prints", || site.file("seen").lines().count() == lines_before);
        kv("put w0 outside");
        kv(change);
    }

    assert_eq!(watch.ended().0, Some(0), "{url}");
    let seen = site.file("seen");
    let words = seen.split_whitespace().skip(4).filter(|word| word.parse::<u64>().is_err());
    let expected = "PUT w/1 new (was old) DELETE w/1 (was new) PUT w/2 last";
    assert_eq!(Vec::from_iter(words).join(" "), expected, "{url}");

    kv("put w/0 newest");
    let line = format!("exec althing kv watch w/ --prefix --initial --events 3 --engine '{url}'");
    let watch = Background::of(site.shell(&line));
    let event = || [watch.line(), watch.line(), watch.line()].join(" ");
    assert_eq!([event(), event()], ["PUT w/2 last", "PUT w/0 newest"], "{url}");
    kv("put w/3 later");
    assert_eq!(event(), "PUT w/3 later", "{url}");

    let (exit, _, messages) = site.enter(&format!("althing kv watch w ./reload --engine '{url}'"));
    assert!(exit != Some(0) && messages.contains("is empty"), "{url}: {messages}");
}

#[test]
fn keys_behave_alike_on_a_cluster_and_in_a_file() {
    let cluster = Cluster::start(1, &[]);
    check(&format!("etcd://{}", cluster.endpoints()));
    check(&format!("etcd://{}?prefix=shop", cluster.endpoints()));
    check("sqlite:keys.db");
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb, postgres, redis"]
async fn keys_behave_alike_on_the_databases() {
    for server in [servers::mysql(), servers::postgres(), servers::redis()] {
        let server = server.expect("it is installed");
        connect(&server.url()).await;
        check(&server.url());
    }
}

#[tokio::test]
async fn a_range_spans_pages_and_spares_the_keys_of_jobs() {
    let site = Site::new();
    let url = format!("sqlite:{}", site.path("engine.db").display());
    site.prints("run kept -- true ::: a");
    let keys = connect(&url).await.kv();
    for number in 0..=althing::Page::LIMIT_MAX {
        keys.put(&number.to_string(), "").await.expect("it is written");
    }
    assert_eq!(code(&site.feed(&format!("kv get 1 --revision 1 --engine {url}"), "")), Some(2));
    assert_eq!(site.prints(&format!("kv delete 0 --from-key --engine {url}")), "1001\n");
    assert_eq!(
        site.prints(&format!("kv list althing/jobs/ --engine {url}")),
        "althing/jobs/kept\n"
    );
}
