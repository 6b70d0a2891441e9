//! `althing queue` as a user runs it. The conformance suite covers the engines.

use std::time::Instant;

use althing_conformance::servers;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{self, Background, Cluster, Site, althing, code, feed, stderr, wait_until};

#[test]
fn messages_are_sent_received_and_counted() {
    let site = Site::new();
    site.prints("queue create mail");
    site.prints("queue create mail --group audit");
    let sent = site.json("queue send mail hello --id a --order-key k --header kind=greeting");
    assert_eq!(sent, json!({ "sent": 1, "duplicates": 0, "replaced": 0, "id": "a" }));
    for expected in ["2\n", "0\n"] {
        let output = site.feed("queue send mail --lines --id batch", "\u{feff}one\r\n\r\ntwo");
        assert_eq!(output.stdout, expected.as_bytes(), "{output:?}");
    }
    site.prints("queue send mail later --delay 1h");
    let first = site.json("queue receive mail");
    let expected =
        [json!("hello"), json!("a"), json!("k"), json!({ "kind": "greeting" }), json!(1)];
    assert_eq!(["body", "id", "key", "headers", "attempt"].map(|it| first[it].clone()), expected);
    assert_eq!(site.prints("queue receive mail --count 2"), "one\ntwo\n");
    assert_eq!(code(&site.feed("queue receive mail --wait 200ms", "")), Some(3));

    assert_eq!(site.prints("queue purge mail --group audit"), "4\n");
    let listed =
        "mail\taudit\t4\t0\t0\t0\t0\t0\t4\t2\t-\nmail\tdefault\t4\t3\t0\t0\t1\t0\t0\t2\t-\n";
    assert_eq!(site.prints("queue list"), listed);
    site.prints("queue delete mail --group audit");
    assert_eq!(site.json("queue list mail")["groups"][0]["delayed"], json!(1));
    for (line, input) in [
        ("queue send a/b x", ""),
        ("queue send mail x --key customer-7", ""),
        ("queue send mail --lines --id=", "x"),
        ("queue send mail", &"x".repeat(2 << 20)),
    ] {
        assert_eq!(code(&site.feed(line, input)), Some(2), "{line}");
    }
}

#[test]
fn a_handlers_exit_code_completes_retries_or_rejects() {
    let site = Site::new();
    site.feed("queue send mail --lines --id m", "0\n1\n65\n");
    let missing = site.command("queue run mail -- ./missing", "").output().expect("it starts");
    assert!(
        String::from_utf8_lossy(&missing.stderr).contains("cannot run `./missing`"),
        "{missing:?}"
    );
    let script =
        "read code; echo $ALTHING_MESSAGE_ID $ALTHING_ATTEMPT >> log; echo oops >&2; exit $code";
    let _handler =
        Background::of(site.command("queue run mail --attempts 2 --backoff 10ms", script));
    wait_until("two are dead", || site.json("queue list")["groups"][0]["dead"] == json!(2));
    let mut log: Vec<String> = site.file("log").lines().map(str::to_owned).collect();
    log.sort();
    assert_eq!(log, ["m-1 1", "m-2 1", "m-2 2", "m-3 1"]);
    let dead = "m-2\t2\texit status: 1: oops\t1\nm-3\t1\texit status: 65: oops\t65\n";
    assert_eq!(site.prints("queue failed mail"), dead);
    assert_eq!(code(&site.feed("queue retry mail --id m-1", "")), Some(3));
    assert_eq!(code(&site.feed("queue retry mail --id=", "")), Some(2));
    assert_eq!(site.prints("queue retry mail --id m-3"), "1\n");
    wait_until("it ran again", || site.file("log").lines().count() == 5);
}

#[test]
fn a_handler_dies_with_its_consumer_and_the_message_returns() {
    let site = Site::new();
    site.prints("queue send mail slow");
    // The body arrives after the watchdog knows the handler, so the kill cannot come before that.
    let script = "read body; echo $ALTHING_ATTEMPT $$; exec sleep 60";
    let mut attempts = Vec::new();
    for signal in [Signal::TERM, Signal::KILL, Signal::KILL] {
        let consumer = Background::of(site.command("queue run mail --lease 1s", script));
        let line = consumer.line();
        let (attempt, process) = line.split_once(' ').expect("two words");
        attempts.push(attempt.to_owned());
        consumer.signal(signal);
        if signal == Signal::TERM {
            consumer.wait_for_error("waiting for the running commands");
            // An earlier signal would repeat the first request.
            std::thread::sleep(std::time::Duration::from_millis(250));
            consumer.signal(signal);
        }
        support::wait_until_exited(process);
        wait_until("the message is ready", || {
            site.json("queue list")["groups"][0]["ready"] == json!(1)
        });
    }
    assert_eq!(attempts, ["1", "1", "2"], "a shutdown costs no attempt, and a crash does");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn neither_a_stop_nor_a_look_makes_a_message_dead() {
    let site = Site::new();
    site.prints("queue send mail healthy");
    // systemd signals the handler together with the consumer, in either order.
    for script in [
        "kill $PPID; kill $$",
        "trap 'exit 1' TERM; kill $PPID; sleep 0.5; kill $$",
        r#"setsid env -i sh -c ": > away; sleep 0.05; kill $PPID" 2>/dev/null &
           until [ -e away ]; do :; done; kill $$"#,
    ] {
        let output = feed(&mut site.command("queue run mail --attempts 1", script), b"");
        assert_eq!(
            (code(&output), &*site.prints("queue failed mail")),
            (Some(143), ""),
            "{script}"
        );
    }
    for _ in 0..5 {
        feed(&mut site.command("queue run mail --attempts 9 --lease 1s", "kill -9 $PPID"), b"");
    }
    let received = site.json("queue receive mail --wait 20s");
    assert!(received["body"] == "healthy" && received["attempt"].as_u64() > Some(5), "{received}");
}

#[test]
fn a_message_that_kills_a_consumer_with_several_slots_dies_alone() {
    let site = Site::new();
    site.feed("queue send mail --lines", "killer\na\nb\n");
    let script = r#"if [ "$(cat)" = killer ]; then sleep 0.5; kill -9 $PPID; fi
                    [ $ALTHING_ATTEMPT = 3 ] || sleep 5"#;
    let line = "queue run mail --slots 3 --attempts 2 --lease 2s --wait 3s";
    wait_until("no message is left", || {
        feed(&mut site.command(line, script), b"").status.success()
    });
    assert!(
        site.prints("queue failed mail")
            .lines()
            .map(|it| it.split('\t').nth(3))
            .eq([Some("killer")])
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_failed_attempt_is_logged_and_leaves_no_process() {
    let site = Site::new();
    site.prints("queue send mail body --id order-7");
    // The second attempt ignores SIGTERM, and hangs.
    let script = r#"for id in $(cat children 2>/dev/null); do grep -qs PPid /proc/$id/status &&
                      ! grep -qs zombie /proc/$id/status && echo alive; done
                    sleep 60 2>/dev/null >&2 & echo $! >> children
                    setsid sleep 60 2>/dev/null >&2 & echo $! >> children
                    printf 'no such customer\n\nNode.js v20\n' >&2
                    [ $ALTHING_ATTEMPT = 1 ] && kill -9 $$; trap '' TERM; sleep 60"#;
    let line = "queue run mail --attempts 2 --backoff 10ms --time-limit 2s --wait 2s";
    let output = feed(&mut site.command(line, script), b"");
    assert_eq!((code(&output), &output.stdout[..]), (Some(0), &b""[..]), "{output:?}");
    site.file("children").lines().for_each(support::wait_until_exited);
    let log = stderr(&output);
    for parts in
        [["has failed", "attempt=1", "signal: 9"], ["is dead", "attempt=2", "time limit of 2s"]]
    {
        let parts = [&parts[..], &["order-7", "no such customer"]].concat();
        assert!(
            log.lines().any(|line| parts.iter().all(|it| line.contains(it))),
            "{parts:?}: {log}"
        );
    }
    let dead = site.json("queue failed mail");
    assert!(
        dead["died_at"].is_string() && dead["reason"].to_string().contains("customer"),
        "{dead}"
    );
}

#[test]
fn a_command_that_outlasts_the_grace_time_costs_no_attempt() {
    let site = Site::new();
    site.prints("queue send mail slow");
    let script = "trap 'exit 0' TERM; kill $PPID; sleep 60 & wait";
    let output = feed(&mut site.command("queue run mail --attempts 1 --grace 200ms", script), b"");
    assert_eq!(code(&output), Some(143), "{output:?}");
    let ready = site.json("queue peek mail");
    assert_eq!((&ready["state"], &ready["attempts"]), (&json!("ready"), &json!(0)));
}

#[test]
fn an_operator_peeks_cancels_pauses_and_stores_a_policy() {
    let site = Site::new();
    site.feed("queue send mail --lines --id m --order-key k", "a\nb\nc\n");
    let later = site.json("queue send mail later --delay 1h")["id"].clone();
    site.prints("queue send urgent first");
    let column = |line: &str, index| {
        let cell = |row: &str| row.split('\t').nth(index).expect("a cell").to_owned();
        site.prints(line).lines().map(cell).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(column("queue peek mail", 1), "ready blocked blocked delayed");
    let cursor = site.json("queue peek mail --id m-2")["cursor"].clone();
    assert_eq!(
        column(&format!("queue peek mail --after {}", cursor.as_str().expect("text")), 5),
        "c later"
    );
    assert!(stderr(&site.feed("queue peek mail --limit 3", "")).contains("--after ready:"));
    assert_eq!(
        site.prints(&format!("queue cancel mail m-2 {}", later.as_str().expect("an ID"))),
        "2\n"
    );
    assert_eq!(code(&site.feed("queue cancel mail m-2", "")), Some(3));

    site.prints("queue policy mail --backoff 100ms");
    site.prints("queue policy mail --attempts 1 --backoff 1m");
    let stored = "--attempts 1 --backoff 1m --backoff-max 5h --max-running 2\n";
    assert_eq!(site.prints("queue policy mail --max-running 2"), stored);
    site.prints("queue pause mail");
    assert_eq!(site.json("queue list mail")["groups"][0]["paused"], json!(true));
    let run = || {
        feed(
            &mut site
                .command("queue run mail urgent --wait 2s", "echo $ALTHING_QUEUE; [ $(cat) != a ]"),
            b"",
        )
    };
    assert_eq!(run().stdout, b"urgent\n");
    site.prints("queue resume mail");
    site.prints("queue send urgent last");
    assert_eq!(run().stdout, b"mail\nmail\nurgent\n");
    assert_eq!(column("queue failed mail", 0), "m-1");

    for command in ["failed", "list", "peek", "retry", "purge", "delete", "pause", "policy"] {
        let output = site.feed(&format!("queue {command} mial"), "");
        assert!(code(&output) == Some(3) && stderr(&output).contains("`mail`?"), "{output:?}");
    }
    site.prints("queue delete mial --if-exists");
}

#[test]
fn without_an_engine_the_cluster_holds_the_queues() {
    let cluster = Cluster::start(1, &[]);
    let run = |words: &[&str]| support::run(&cluster.endpoints(), words, b"");
    assert_eq!(code(&run(&["queue", "send", "mail", "hello"])), Some(0));
    assert_eq!(run(&["queue", "receive", "mail"]).stdout, b"hello\n");
}

#[test]
fn a_relay_moves_rows_to_their_queue_and_reports_the_refused() {
    let site = Site::new();
    let outbox = |line: &str| {
        let mut command = althing();
        command.current_dir(site.path("")).env("ALTHING_OUTBOX_FROM", "sqlite:shop.db");
        command.arg("outbox").args(line.split(' '));
        command
    };
    let run = |line: &str| feed(&mut outbox(line), b"");
    let missing = run("relay --to sqlite:queues.db");
    assert!(String::from_utf8_lossy(&missing.stderr).contains("outbox init"), "{missing:?}");
    assert_eq!(code(&run("list --from redis://localhost")), Some(2));
    assert_eq!(code(&run("init")), Some(0));
    let shop = rusqlite::Connection::open(site.path("shop.db")).expect("it exists");
    let schema = String::from_utf8(run("schema sqlite").stdout).expect("text");
    let insert = "INSERT INTO althing_outbox (queue, body) VALUES ('a b', 'x'), ('mail', 'hello')";
    shop.execute_batch(&(schema + insert)).expect("the statements run");

    let port = althing_testbed::free_port();
    let line = format!("relay --to sqlite:engine.db --listen-metrics 127.0.0.1:{port}");
    let mut relay = althing_testbed::Process::spawn(&mut outbox(&line));
    assert_eq!(site.prints("queue receive mail --wait 1m"), "hello\n");
    let has_count = |(_, page): (u16, String)| page.contains("messaging_althing_outbox_relayed{");
    wait_until("the metric", || support::http_get(port, "/metrics").is_some_and(has_count));
    relay.signal(Signal::TERM);
    assert!(relay.wait().expect("it exits").success());
    let status = || serde_json::from_slice::<Value>(&run("list -o json").stdout).expect("JSON");
    assert_eq!(status()[0]["reason"], "invalid queue name \"a b\"");
    assert_eq!(code(&run("retry")), Some(0));
    assert_eq!((&status()[0]["pending"], &status()[0]["refused"]), (&json!(1), &json!(0)));

    shop.execute_batch("INSERT INTO althing_inbox VALUES ('a/b', 'c', '2020-01-01')")
        .expect("a row");
    assert_eq!(code(&run("prune --older-than 30")), Some(2));
    for (words, count) in [("30d --dry-run", b"1\n"), ("30d", b"1\n"), ("30d", b"0\n")] {
        assert_eq!(run(&format!("prune --older-than {words}")).stdout, count);
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs nats"]
fn a_group_that_lost_a_part_is_not_listed_as_empty() {
    let server = servers::nats().expect("it is installed");
    let queue = |words: &[&str]| {
        let mut command = althing();
        command.arg("queue").args(words).args(["--engine", &server.url(), "-o", "raw"]);
        command.output().expect("the binary starts")
    };
    wait_until("NATS is ready", || queue(&["create", "mail"]).status.success());
    assert!(queue(&["list"]).stdout.starts_with(b"mail"));
    let mut operator = std::net::TcpStream::connect(&server.addresses()[0]).expect("it connects");
    let subject = "$JS.API.CONSUMER.DELETE.althing-queue+mail.default";
    let request = format!("CONNECT {{}}\r\nPUB {subject} me 0\r\n\r\n");
    std::io::Write::write_all(&mut operator, request.as_bytes()).expect("it is sent");
    wait_until("the group is missed", || {
        let listed = queue(&["list"]);
        listed.stdout.is_empty() && String::from_utf8_lossy(&listed.stderr).contains("lacks a part")
    });
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs nats"]
fn a_header_beyond_the_environment_stops_no_consumer() {
    let server = servers::nats().expect("it is installed");
    let url = format!("{}&subject={{queue}}&dead=reject", server.url());
    let queue = |line: &str| {
        feed(althing().arg("queue").args(line.split(' ')).env("ALTHING_ENGINE", &url), b"")
    };
    wait_until("NATS is ready", || stderr(&queue("send mail a")).contains("no stream"));
    let mut other = std::net::TcpStream::connect(&server.addresses()[0]).expect("it connects");
    let mut write = |text: String| std::io::Write::write_all(&mut other, text.as_bytes());
    let create = "PUB $JS.API.STREAM.CREATE.mail me 15\r\n{\"name\":\"mail\"}";
    write(format!("CONNECT {{\"headers\":true}}\r\n{create}\r\n")).expect("it is sent");
    wait_until("the stream exists", || queue("create mail").status.success());
    // Each of these bytes takes three as text, and Linux allows 128 KiB in a variable.
    let headers = format!("NATS/1.0\r\nlarge: {}\r\n\r\n", "\u{1}".repeat(50_000));
    let size = headers.len();
    write(format!("HPUB mail {size} {size}\r\n{headers}\r\nPUB mail 4\r\nnext\r\n")).expect("sent");
    let output = queue("run mail --wait 3s -- cat");
    assert_eq!((code(&output), &output.stdout[..]), (Some(0), &b"next"[..]), "{output:?}");
    assert!(stderr(&output).contains("do not fit in the environment"), "{output:?}");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
fn an_outage_does_not_look_like_an_empty_queue() {
    let mut redis = servers::redis().expect("it is installed");
    let url = redis.url();
    let command = |line: &str| {
        let mut command = althing();
        command.args(line.split(' ')).env("ALTHING_ENGINE", &url);
        command
    };
    wait_until("Redis answers", || {
        feed(&mut command("queue send mail first"), b"").status.success()
    });
    assert_eq!(feed(&mut command("queue receive mail --wait 1ms"), b"").stdout, b"first\n");
    feed(&mut command("queue send mail second"), b"");
    let mut consumer = Background::of(command("queue run mail --wait 5s -- echo ran"));
    assert_eq!(consumer.line(), "ran");
    redis.nodes()[0].kill();
    assert!(matches!(consumer.ended().0, Some(5 | 6)));
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
fn every_command_warns_of_an_engine_that_forgets() {
    let redis = servers::redis_with(&["--appendonly", "no"]).expect("it is installed");
    let printed = |line: &str, options: &str| {
        let mut command = althing();
        command.args(line.split(' ')).env("ALTHING_ENGINE", redis.url() + options);
        Some(feed(&mut command, b"")).filter(|it| it.status.success()).map(|it| stderr(&it))
    };
    wait_until("Redis answers", || printed("lock list", "").is_some());
    for line in ["lock a -- true", "elect a b -- true", "queue send a b"] {
        assert!(printed(line, "").expect(line).contains("`appendonly` is off"), "{line}");
        assert_eq!(printed(line, "?accept=restart").expect(line), "");
        assert_eq!(printed(&format!("-o json {line}"), "").expect(line), "");
    }
}

#[test]
fn a_rate_outlasts_its_consumer_and_an_expired_message_takes_no_turn() {
    let site = Site::new();
    site.prints("queue send mail old --expires 1ms");
    site.feed("queue send mail --lines --expires 1h", "a\nb");
    assert_eq!(site.prints("queue policy mail --rate 1/h"), "--rate 1/1h\n");
    let start = || Background::of(site.command("queue run mail --wait 100ms", "cat; echo"));
    let first = start();
    assert_eq!(first.line(), "a");
    wait_until("it is done", || site.json("queue show mail")["done"] == 1);
    drop(first);
    let mut second = start();
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(site.prints("queue peek mail").contains("\tb"));
    site.prints("queue policy mail --rate 1/s");
    assert_eq!(second.line(), "b");
    assert_eq!(second.ended().0, Some(0));
    assert_eq!(
        ["expired", "dead"].map(|field| site.json("queue show mail")[field].clone()),
        [1, 0]
    );
    for line in [
        "policy mail --rate 5",
        "send mail x --header expires-unix-ms=soon",
        "policy mail --rate 0/s",
        "send mail x --delay 2s --expires 1s",
    ] {
        assert_eq!(code(&site.feed(&format!("queue {line}"), "")), Some(2), "{line}");
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres, redis, soak"]
fn eight_workers_keep_their_rate_while_some_are_killed() {
    const ROUNDS: usize = 10;
    for server in [servers::postgres(), servers::redis_with(&[])] {
        let server = server.expect("it is installed");
        let site = Site::new();
        let line = |words: &str| format!("queue {words} --engine {}", server.url());
        wait_until("it is ready", || site.feed(&line("create mail"), "").status.success());
        site.feed(&line("send mail --lines"), &"x\n".repeat(5000));
        site.prints(&line("policy mail --rate 100/s"));
        let start = || Background::of(site.command(&line("run mail"), "echo >>starts"));
        let mut workers = [(); 8].map(|()| start());
        let reaches = |count: usize| {
            wait_until("attempts start", || site.file("starts").len() >= count);
            Instant::now()
        };
        let began = reaches(100);
        let mut ended = began;
        for round in 1..=ROUNDS {
            workers[round % 8].signal(Signal::KILL);
            workers[round % 8] = start();
            ended = reaches(100 + 200 * round);
        }
        let rate = (200 * ROUNDS) as f64 / (ended - began).as_secs_f64();
        println!("{rate:.1} a second on {}", server.url());
        assert!((95.0..=105.0).contains(&rate), "{rate}");
    }
}

#[test]
fn a_short_run_gets_the_last_update_and_prunes_the_dead() {
    let site = Site::new();
    site.prints("queue send mail first");
    let sent = site.feed("queue send mail --lines --order-key k --replace -o json", "a\nb\nc");
    assert_eq!(serde_json::from_slice::<Value>(&sent.stdout).expect("JSON")["replaced"], 2);
    let update = || site.feed("queue send mail x --order-key x --replace --id x --expires 1ms", "");
    assert!([update(), update()].map(|it| stderr(&it).contains("new ID")) == [false, true]);
    let policy = "--max-dead 1 --dead-retention 1h";
    assert_eq!(site.prints(&format!("queue policy mail {policy}")).trim(), policy);
    let output = feed(&mut site.command("queue run mail --wait 200ms", "cat; exit 65"), b"");
    assert_eq!(output.stdout, b"firstc");
    assert_eq!(site.prints("queue retry mail"), "1\n");
    assert_eq!(site.prints("queue receive mail"), "c\n");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
fn services_wait_for_a_free_connection() {
    let server = servers::postgres().expect("it is installed");
    let url = server.url();
    let site = Site::new();
    let init = format!("outbox init --from {url}");
    wait_until("it is ready", || site.feed(&init, "").status.success());
    site.prints(&format!("run j --engine {url} --detach -- touch ::: ran"));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let connect = || runtime.block_on(tokio_postgres::connect(&url, tokio_postgres::NoTls)).ok();
    let (observer, connection) = connect().expect("it connects");
    runtime.spawn(connection);
    let sessions = "SELECT FROM pg_stat_activity WHERE backend_type = 'client backend'";
    let is_alone = || runtime.block_on(observer.execute(sessions, &[])).is_ok_and(|it| it == 1);
    wait_until("the other sessions have ended", is_alone);
    let crowd = Vec::from_iter(std::iter::from_fn(connect));
    let lines = [
        ("relay", format!("outbox relay --from {url} --to sqlite:queues.db")),
        ("work", format!("work --engine {url}")),
    ];
    let _services = lines.map(|(name, line)| {
        let log = std::fs::File::create(site.path(name)).expect("a file");
        let mut command = althing();
        command.current_dir(site.path("")).args(line.split(' ')).stderr(log);
        let service = althing_testbed::Process::spawn(command.args(["-o", "table"]));
        wait_until("it waits", || site.file(name).contains("waiting for a free connection"));
        service
    });
    drop(crowd);
    wait_until("both work", || {
        site.path("ran").exists() && site.file("relay").contains("relaying")
    });
}
