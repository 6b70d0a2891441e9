//! Incidents on real servers, as `doctor`, a console that starts later and Prometheus name them.

use althing_conformance::servers;
use althing_testbed::{free_port, program};
use serde_json::Value;

use super::Console;
use super::stage::{Expected, Stage, has, until};
use crate::support::{Cluster, http_get};

const PREPARATION: &str = r#"
    seq -f '{"task":"charge","args":[%g],"kwargs":{}}' 30 | althing queue send payments --lines
    althing queue policy payments --attempts 25 --backoff 1h --backoff-max 1d
    (echo "KeyError: 'a'"; seq -f 'order %g does not exist' 12) | althing queue send orders --lines
    althing queue send lonely x
    seq 1200 | althing queue send hidden --lines --delay 20m
    seq 40 | althing queue send hidden --lines
    althing queue run hidden --backoff 9h --wait 2s -- sh -c '! grep -q [147]$'
    althing queue send poison x
    for _ in 1 2; do althing queue run poison --lease 2s -- sh -c 'kill -9 $PPID' || true; done
    althing queue send videos x --id film-7
    althing queue send paused x; althing queue pause paused
    seq 3 | althing queue send ledger --lines --order-key account-9
    printf '%s\n' 'Traceback:' '  File "<pay>"' '    send()' 'GatewayError: <b>502' > trace
    althing run crunch -- sh -c 'echo not a JPEG file >&2; exit 1' ::: 1 2 || true
    althing outbox init --from sqlite:shop.db
    althing txn submit order-1 saga.json"#;

const PROCESSES: &str = "\
    althing queue run payments -- sh -c 'cat trace >&2; exit 1'
    althing queue run orders -- sh -c 'cat >&2; exit 65'
    althing queue run videos -- sleep 600
    althing queue run ledger --backoff 1h -- sh -c 'echo overdrawn >&2; exit 1'
    althing cron sync '* * * * * *' -- sleep 600
    althing cron backup '*/3 * * * * *' --send night
    althing queue run night --attempts 1 -- sh -c 'echo no space left >&2; exit 1'
    althing cron export '* * * * * *' -- sh -c 'sleep 1; echo bucket is gone >&2; exit 1'
    althing lock billing
    althing lock billing
    althing txn serve --listen 127.0.0.1:0
    althing cron gone '* * * * * *' -- true";

const INCIDENTS: [Expected; 16] = [
    ("queue_failing", "payments", "charge: GatewayError: <b>502"),
    ("dead_messages", "orders", "does not exist (12 of 13)"),
    ("queue_failing", "hidden", "exit status: 1"),
    ("queue_failing", "poison", "crash"),
    ("no_worker", "lonely", ""),
    ("long_attempt", "videos", "film-7 still runs on"),
    ("queue_paused", "paused", ""),
    ("backlog", "ledger", "`account-9`, which is retrying: exit status: 1: overdrawn"),
    ("tick_overdue", "sync", "the tick before still runs on"),
    ("tick_overdue", "gone", "no process runs it"),
    ("tick_failed", "backup", "no space left"),
    ("tick_failed", "export", "bucket is gone"),
    ("long_wait", "billing", "held by"),
    ("job_failed", "crunch", "not a JPEG file"),
    ("relay_stalled", "mail", "no relay is running"),
    ("saga_failing", "order-1", "Do: "),
];

#[tokio::test]
#[ignore = "needs postgres, prometheus"]
async fn each_is_named_on_postgres() {
    each_is_named(&servers::postgres().expect("it is installed").url()).await;
}

#[tokio::test]
#[ignore = "needs prometheus, redis, soak"]
async fn each_is_named_on_redis() {
    each_is_named(&servers::redis().expect("it is installed").url()).await;
}

#[tokio::test]
#[ignore = "needs prometheus, soak"]
async fn each_is_named_on_a_cluster() {
    let cluster = Cluster::start(3, &[]);
    each_is_named(&format!("etcd://{}", cluster.endpoints())).await;
}

async fn each_is_named(engine: &str) {
    let mut stage = Stage::new(engine).await;
    let worker = free_port();
    a_busy_system_raises_nothing(&mut stage, worker);
    cause_incidents(&mut stage);
    let options = format!(
        "--max-wait 6s --max-attempt 6s --outbox sqlite:{}/shop.db",
        stage.folder.path().display()
    );
    stage.diagnoses(&options, &INCIDENTS);
    assert!(has(&stage.doctor(&options), &[("queue_failing", "shop", "")]).is_err());

    let port = free_port();
    let options = format!("{options} --listen-metrics 127.0.0.1:{port}");
    let start = || Console::start(engine, &Vec::from_iter(options.split(' ')));
    // Each try is the first look of another console.
    until(|| has(&serde_json::from_str(&start().get("/health.json")).expect("JSON"), &INCIDENTS));
    let console = start();
    for (_, name, cause) in INCIDENTS {
        console.wait_for("/", &format!("<bdi>{name}</bdi>"));
        console.wait_for("/", &cause.replace("<b>", "&lt;b&gt;"));
    }
    console.wait_for("/queue?name=hidden", "exit status: 1");
    console.wait_for("/workers", "id=film-7");
    console.wait_for("/schedules", "overdue tick");
    prometheus_fires(&mut stage, console, [port, worker]);
}

/// Each tenth message fails, and waits for its retry.
fn a_busy_system_raises_nothing(stage: &mut Stage, port: u16) {
    stage.run("seq 150 | althing queue send shop --lines; althing queue send shop x --delay 1h");
    let handler = "sh -c '! grep -q ^[0-9]*0$'";
    stage.start(&format!(
        "althing queue run shop --backoff 1h --listen-metrics 127.0.0.1:{port} -- {handler}
         althing cron tidy '*/5 * * * * *' --send shop
         althing elect leader a
         althing elect leader b"
    ));
    until(|| {
        let counts = stage.run("althing queue list shop -o json");
        let report = stage.doctor("--timeout 1m");
        assert_eq!(report["healthy"], true, "{report}");
        let is_listed = stage.run("althing worker list").contains("shop");
        (is_listed && counts.contains(r#""delayed":16"#)).then_some(()).ok_or(counts)
    });
}

fn cause_incidents(stage: &mut Stage) {
    let url = format!("http://127.0.0.1:{}/", free_port());
    stage.run(&format!(r#"echo '{{"steps": [{{"do": "{url}", "undo": "{url}"}}]}}' > saga.json"#));
    stage.run(PREPARATION);
    let database =
        rusqlite::Connection::open(stage.folder.path().join("shop.db")).expect("it opens");
    database
        .execute("INSERT INTO althing_outbox (queue, body) VALUES ('mail', x'00')", [])
        .expect("a row");
    stage.start(PROCESSES);
    until(|| {
        stage
            .output("althing cron show gone")
            .status
            .success()
            .then_some(())
            .ok_or_else(|| "no schedule".into())
    });
    stage.processes.pop();
}

fn prometheus_fires(stage: &mut Stage, console: Console, ports: [u16; 2]) {
    let ops = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ops");
    let targets = ports.map(|it| format!("127.0.0.1:{it}"));
    stage.run(&format!(
        "sed 's/for: .*/for: 2s/' '{ops}/work-alerts.yml' > rules.yml
         echo '{{global: {{scrape_interval: 3s, evaluation_interval: 1s}}, rule_files: [rules.yml],
           scrape_configs: [{{job_name: shop, static_configs: [{{targets: {targets:?}}}]}}]
         }}' > conf"
    ));
    let port = free_port();
    let options = "--config.file conf --storage.tsdb.path data --web.listen-address";
    stage.start(&format!("{:?} {options} 127.0.0.1:{port}", program("prometheus")));
    let has_series = |query: &str| {
        let encoded = String::from_iter(query.bytes().map(|it| format!("%{it:02x}")));
        let (_, body) =
            http_get(port, &format!("/api/v1/query?query={encoded}")).unwrap_or_default();
        body.contains(r#""metric":"#).then_some(()).ok_or_else(|| format!("{query}: {body}"))
    };
    let fires =
        |labels: &str| has_series(&format!("ALERTS{{alertstate='firing',severity!='',{labels}}}"));
    for (problem, name, _) in INCIDENTS {
        until(|| fires(&format!("problem='{problem}',name='{name}'")));
    }
    let dashboard = std::fs::read(format!("{ops}/work-grafana.json")).expect("it exists");
    let dashboard: Value = serde_json::from_slice(&dashboard).expect("JSON");
    for panel in dashboard["panels"].as_array().expect("a list") {
        let query = panel["targets"][0]["expr"].as_str().expect("a query").replace("$job", "shop");
        until(|| has_series(&query));
    }
    until(|| fires("alertname='AlthingNoReport'").err().map(drop).ok_or_else(|| "it fires".into()));
    until(|| {
        stage.run("seq 10 10 300 | althing queue send shop --lines");
        fires("alertname='AlthingAttemptsFail'")
    });
    stage.processes.remove(0);
    until(|| fires(&format!("alertname='AlthingNotReady',instance='{}'", targets[1])));
    drop(console);
    until(|| fires("alertname='AlthingNoReport'"));
}
