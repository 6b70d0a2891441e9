//! What a later release has stored is refused by its name, and stays as it is.

use althing_conformance::dumps;

use crate::support::{Cluster, Site, code, stderr, wait_until};

#[track_caller]
fn assert_refused(site: &Site, line: &str, subject: &str) {
    let output = site.feed(line, "");
    let message = stderr(&output);
    let is_named = message.contains(subject) && message.contains("and this Althing reads up to");
    assert!(code(&output) == Some(1) && is_named, "{line}: {output:?}");
}

#[test]
fn a_newer_record_is_refused() {
    let site = Site::new();
    let newer = r#"{"format":99,"changed":true}"#;
    for (key, line, subject) in [
        ("althing/jobs/a", "job show a", "the job `a` has format 99"),
        ("althing/schedules/a", "cron show a", "the schedule in the key"),
        ("althing/crontabs/b", "cron pause b", "the crontab in the key"),
        ("althing-transactions/a", "txn cancel a", "the transaction `a` has format 99"),
        ("althing-transactions/a", "txn list", "the transaction `a` has format 99"),
    ] {
        site.prints(&format!("kv put {key} {newer}"));
        assert_refused(&site, line, subject);
        assert_eq!(site.prints(&format!("kv get {key}")).trim(), newer);
    }
}

#[test]
fn newer_tables_of_sqlite_are_refused() {
    for part in ["locks", "queues"] {
        let site = Site::new();
        site.prints("queue send mail a");
        let file = rusqlite::Connection::open(site.path("engine.db")).expect("it exists");
        let changed = file.execute("UPDATE althing_formats SET format = 99 WHERE part = ?", [part]);
        assert_eq!(changed, Ok(1));
        assert_refused(&site, "queue send mail b", &format!("the schema of {part}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_queue_of_a_cluster_is_refused() {
    use althing_etcd_api::etcdserverpb::{PutRequest, RangeRequest};

    let cluster = Cluster::start(1, &[]);
    let site = Site::new();
    let engine = format!("--endpoints {}", cluster.endpoints());
    site.prints(&format!("queue send mail a {engine}"));

    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let pairs = cluster.servers[0].kv().range(all).await.expect("a response").into_inner().kvs;
    let key = pairs.into_iter().find(|pair| pair.key.ends_with(b"/format")).expect("a key").key;
    let put = PutRequest { key, value: "3".into(), ..Default::default() };
    cluster.servers[0].kv().put(put).await.expect("a response");
    assert_refused(&site, &format!("queue purge mail {engine}"), "the queue `mail/default`");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb, postgres"]
fn a_newer_schema_is_refused() {
    for (name, create) in [
        (
            "postgres",
            "CREATE FUNCTION althing_queue_schema_5() RETURNS int LANGUAGE sql AS 'SELECT 1'",
        ),
        ("mariadb", "CREATE PROCEDURE althing_queue_schema_5() SELECT 1"),
    ] {
        let server = dumps::start(name);
        let site = Site::new();
        let send = format!("queue send mail a --engine {}", server.url());
        wait_until("the server starts", || site.feed(&send, "").status.success());
        dumps::run_sql(name, &server, create.as_bytes());
        assert_refused(&site, &send, "`althing_queue_schema_5` has format 5");
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
fn newer_keys_of_redis_are_refused() {
    let setup = althing_conformance::servers::RedisSetup::redis().expect("it is installed");
    let server = setup.single();
    let address = &server.addresses()[0];
    wait_until("it starts", || setup.command(address, &["SET", "{althing}:format", "2"]) == "OK");
    assert_refused(&Site::new(), &format!("lock list --engine {}", server.url()), "has format 2");
}
