//! What the probes, the log and the report say of a server that is neither healthy nor dead.

use std::process::Stdio;

use althing_conformance::servers::{self, RedisSetup};
use althing_testbed::{Process, free_port};
use serde_json::Value;

use super::Console;
use super::stage::{Stage, until};
use crate::support::http_get;

fn responds(port: u16, route: &str, status: u16, text: &str) {
    until(|| match http_get(port, route) {
        Some((found, body)) if found == status && body.contains(text) => Ok(()),
        other => Err(format!("{route} lacks {status} {text}: {other:?}")),
    });
}

/// Starts `althing WORDS`, and returns the port of its probes.
fn monitored(stage: &mut Stage, words: &str, rest: &str) -> u16 {
    let port = free_port();
    stage.start(&format!(
        "althing {words} --log-format json --listen-metrics 127.0.0.1:{port} {rest} 2>{port}.log"
    ));
    responds(port, "/readyz", 200, "ok");
    port
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
async fn each_service_is_live_but_not_ready_without_its_engine() {
    let mut redis = servers::redis().expect("it is installed");
    let mut stage = Stage::new(&redis.url()).await;
    stage.run("althing outbox init --from sqlite:a.db; echo a > file");
    let services = [
        ("queue run mail", "-- true"),
        ("cron night '0 3 * * *'", "-- true"),
        ("work", ""),
        ("outbox relay --from sqlite:a.db", ""),
        ("lock one --lease 10m", ""),
        ("elect leader me --lease 10m", ""),
        ("share data file --listen 127.0.0.1:0", ""),
        ("console --listen 127.0.0.1:0", ""),
    ];
    let ports = services.map(|(words, rest)| monitored(&mut stage, words, rest));
    responds(ports[7], "/metrics", 200, "althing_queue_messages");
    redis.nodes()[0].pause();
    for port in ports {
        responds(port, "/readyz", 503, "the engine");
        responds(port, "/livez", 200, "ok");
    }
    let (_, metrics) = http_get(ports[7], "/metrics").expect("a response");
    assert!(metrics.contains("unreadable") && !metrics.contains("althing_queue_messages"));
    stage.diagnoses("--timeout 1s", &[("unreadable", "", "has not responded")]);
    redis.nodes()[0].resume();
    ports.iter().for_each(|port| responds(*port, "/readyz", 200, "ok"));
    let log = stage.run("cat *.log; ! althing queue show none --log-format json 2>&1");
    for line in log.lines() {
        let line: Value = serde_json::from_str(line).expect(line);
        assert!(["timestamp", "level", "message"].iter().all(|it| line[it].is_string()), "{line}");
    }
    assert!(["INFO", "WARN", "ERROR"].iter().all(|it| log.contains(it)), "{log}");
}

#[tokio::test]
async fn a_process_whose_log_is_blocked_is_not_live() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::new(&format!("sqlite:{}/a.db", folder.path().display())).await;
    let port = free_port();
    let line = format!(
        "exec althing queue run a --listen-metrics 127.0.0.1:{port} -- sh -c 'seq 99999 >&2'"
    );
    let _worker = Process::spawn(stage.shell(&line).stderr(Stdio::piped()));
    responds(port, "/livez", 200, "ok");
    stage.run("althing queue send a x");
    responds(port, "/livez", 503, "blocked");
    assert_eq!(stage.output("althing doctor --engine sqlite:typo.db").status.code(), Some(3));
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
async fn a_full_unsafe_or_demoted_redis_is_not_healthy() {
    let setup = RedisSetup::redis().expect("it is installed");
    let redis = setup.single();
    let stage = Stage::new(&redis.url()).await;
    let command =
        |line: &str| setup.command(&redis.addresses()[0], &Vec::from_iter(line.split(' ')));
    assert_eq!(stage.doctor("")["healthy"], true);
    let console = Console::start(&stage.engine, &["--max-wait", "2s"]);
    console.wait_for("/", "Nothing needs attention");
    command("config set maxmemory 100kb");
    stage.diagnoses("", &[("writes_blocked", "engine", "is full")]);
    command("config set maxmemory 1gb maxmemory-policy allkeys-lru");
    stage.diagnoses("", &[("unsafe_setting", "eviction", "noeviction")]);
    console.wait_for("/metrics", "unsafe_setting");
    command(&format!("replicaof 127.0.0.1 {}", free_port()));
    stage.diagnoses("", &[("unreadable", "", "is a replica")]);
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn a_read_only_session_tells_a_blocked_or_demoted_postgres() {
    let postgres = servers::postgres().expect("it is installed");
    let url = postgres.url();
    let mut stage = Stage::new(&url).await;
    let psql = format!("psql '{url}' -Xc");
    stage.run(&format!(
        "althing queue send mail x --id order-7 --delay 1h; althing outbox init --from '{url}'
         {psql} \"CREATE USER looker PASSWORD 'pw' IN ROLE pg_read_all_data\"
         {psql} 'ALTER USER looker SET default_transaction_read_only = on'"
    ));
    let tasks = althing_conformance::connect(&url).await.tasks("numbers");
    let hour = std::time::Duration::from_hours(1);
    let sending = tasks.send(&crate::tasks::Power { exponent: 1 }).id("power-1").delay(hour);
    sending.submit(hour).await.expect("it is stored").cancel().await.expect("it is deleted");
    let worker = monitored(&mut stage, "queue run mail", "-- true");
    let relay = monitored(&mut stage, &format!("outbox relay --from '{url}'"), "");
    stage.engine = format!("postgres://looker:pw@{}", url.split_once('@').expect("a user").1);
    let console = Console::start(&stage.engine, &["--outbox", &stage.engine]);
    console.wait_for("/", "Nothing needs attention");
    console.wait_for("/find?id=order-7", "Scheduled");
    console.wait_for("/find?id=power-1", "Cancelled");

    stage.run(&format!("{psql} 'ALTER TABLE althing_outbox RENAME TO other'"));
    responds(relay, "/readyz", 503, "cannot relay");
    stage.run(&format!("{psql} 'ALTER TABLE other RENAME TO althing_outbox'"));
    responds(relay, "/readyz", 200, "ok");

    stage.start(&format!(
        "{psql} 'LOCK althing_queue_messages IN EXCLUSIVE MODE; SELECT pg_sleep(600)'"
    ));
    stage
        .diagnoses("", &[("writes_blocked", "engine", "ExclusiveLock on the table althing_queue")]);
    responds(worker, "/readyz", 503, "");
    stage.run(&format!(
        "{psql} \"SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query LIKE 'LOCK%'\""
    ));
    responds(worker, "/readyz", 200, "ok");

    stage.run(&format!(
        "{psql} 'ALTER SYSTEM SET default_transaction_read_only = on' -c 'SELECT pg_reload_conf()'"
    ));
    console.wait_for("/", "pg_show_all_file_settings");
    let grant = "GRANT EXECUTE ON FUNCTION pg_show_all_file_settings TO looker";
    stage.run(&format!("{psql} 'BEGIN READ WRITE; {grant}; COMMIT'"));
    console.wait_for("/", "Takes no writes");
    stage.engine = url;
    stage.diagnoses("", &[("writes_blocked", "engine", "read-only")]);
    responds(worker, "/readyz", 503, "");
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn a_migration_behind_a_long_read_names_that_session() {
    let postgres = servers::postgres().expect("it is installed");
    let mut stage = Stage::new(&postgres.url()).await;
    assert_eq!(stage.doctor("")["healthy"], true);
    assert!(stage.run("althing doctor").contains("nothing uses it"));
    assert!(!stage.run(r"psql $ALTHING_ENGINE -Xc '\dt'").contains("althing_queue"));
    stage.run("althing queue send mail x");
    assert!(!stage.run("althing doctor").contains("nothing uses it"));
    stage.start("psql $ALTHING_ENGINE -Xc 'SELECT pg_sleep(600) FROM althing_queue_messages'");
    let reader = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let pid = || stage.run(&format!("psql $ALTHING_ENGINE -XAtc \"{reader}\""));
    crate::support::wait_until("it reads", || !pid().is_empty());
    let cause = format!("waits for the session with PID {}", pid().trim());
    stage.start("psql $ALTHING_ENGINE -Xc 'ALTER TABLE althing_queue_messages ADD extra int'");
    stage.diagnoses("", &[("writes_blocked", "engine", cause.leak())]);
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
async fn a_backup_that_locks_mariadb_is_not_healthy() {
    use mysql_async::prelude::Queryable as _;
    let mariadb = servers::mysql().expect("it is installed");
    let stage = Stage::new(&mariadb.url()).await;
    stage.run("althing queue create mail");
    assert_eq!(stage.doctor("")["healthy"], true);
    let mut backup = mysql_async::Conn::from_url(mariadb.url()).await.expect("it connects");
    backup.query_drop("FLUSH TABLES WITH READ LOCK").await.expect("it locks");
    stage.diagnoses("", &[("writes_blocked", "engine", "wait for a lock")]);
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn a_standby_without_its_primary_is_not_healthy() {
    let mut postgres = servers::postgres().expect("it is installed");
    let mut stage = Stage::new(&postgres.url()).await;
    stage.run("touch $(psql $ALTHING_ENGINE -XAtc 'SHOW data_directory')/standby.signal");
    postgres.nodes()[0].kill();
    postgres.nodes()[0].start();
    stage.engine += "?accept=read-only";
    stage.diagnoses("", &[("writes_blocked", "engine", "has lost its primary")]);
}

#[tokio::test]
async fn work_that_waits_for_other_work_is_healthy() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut stage = Stage::new(&format!("sqlite:{}/a.db", folder.path().display())).await;
    let submit =
        |name| format!("althing run {name} --detach -- sh -c 'touch $0; sleep 600' ::: {name}");
    stage.run(&submit("a"));
    stage.start("althing cron slow '* * * * * *' --time-limit 1h -- sleep 600");
    stage.diagnoses("", &[("job_stalled", "a", "")]);
    stage.start("althing work -j1");
    crate::support::wait_until("the slot is taken", || stage.folder.path().join("a").exists());
    stage.run(&submit("b"));
    until(|| {
        let report = stage.doctor("--max-wait 1s");
        (report["healthy"] == true).then_some(()).ok_or_else(|| report.to_string())
    });
}

#[tokio::test]
async fn a_transaction_that_stays_open_on_sqlite_is_not_healthy() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("a.db");
    let stage = Stage::new(&format!("sqlite:{}", file.display())).await;
    let console = Console::start(&stage.engine, &[]);
    console.wait_for("/", "Nothing needs attention");
    let other = rusqlite::Connection::open(file).expect("it opens");
    other.execute_batch("BEGIN IMMEDIATE").expect("it locks");
    console.wait_for("/metrics", "writes_blocked");
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn a_monitoring_login_sees_a_forgotten_transaction() {
    let postgres = servers::postgres().expect("it is installed");
    let mut stage = Stage::new(&postgres.url()).await;
    let user = "CREATE USER looker PASSWORD 'pw' IN ROLE pg_read_all_data, pg_monitor";
    stage.run(&format!("althing queue create mail; psql $ALTHING_ENGINE -Xc \"{user}\""));
    let statement = "SELECT FROM althing_queue_groups FOR UPDATE; SELECT pg_sleep(600)";
    stage.start(&format!("psql $ALTHING_ENGINE -Xc '{statement}'"));
    stage.engine =
        format!("postgres://looker:pw@{}", stage.engine.split_once('@').expect("a user").1);
    stage.diagnoses("", &[("writes_blocked", "engine", "holds RowShareLock")]);
}
