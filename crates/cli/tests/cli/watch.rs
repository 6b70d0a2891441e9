//! `althing kv watch` against real servers, including server crashes.

use althing_etcd_api::etcdserverpb::CompactionRequest;
use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{self, Background, Cluster, System, free_port, on_althing_and_etcd};

on_althing_and_etcd!(
    changes_are_printed_in_each_format_and_with_each_filter,
    a_change_is_printed_immediately,
    a_command_is_run_for_each_change,
    a_watch_resumes_after_a_server_crash,
    a_watch_without_events_resumes_from_its_start_revision,
    a_compacted_revision_is_reported_with_a_hint
);

fn put(system: &System, key: &str, value: &str) -> i64 {
    let response = system.json(0, &["kv", "put", key, value], b"");
    response["revision"].as_i64().expect("a number")
}

fn compact(system: &System, revision: i64) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let request = CompactionRequest { revision, physical: true };
    runtime.expect("a runtime").block_on(async {
        KvClient::new(system.channel()).compact(request).await.expect("it compacts");
    });
}

fn changes_are_printed_in_each_format_and_with_each_filter(system: System) {
    let first = put(&system, "w/a", "1");
    put(&system, "w/b", "two\nlines");
    put(&system, "w/a", "3");
    system.prints(&["kv", "del", "w/a"]);
    put(&system, "x", "outside");
    let from = first.to_string();
    let watch =
        |more: &[&str]| system.prints(&[&["kv", "watch", "--revision", &from][..], more].concat());

    assert_eq!(
        watch(&["--prefix", "w/", "--events", "4"]),
        "PUT\nw/a\n1\nPUT\nw/b\ntwo\nlines\nPUT\nw/a\n3\nDELETE\nw/a\n\n"
    );
    assert_eq!(watch(&["w/a", "--no-put", "--events", "1"]), "DELETE\nw/a\n\n");
    assert_eq!(
        watch(&["w/a", "w/c", "--no-delete", "--events", "3"]),
        "PUT\nw/a\n1\nPUT\nw/b\ntwo\nlines\nPUT\nw/a\n3\n"
    );
    assert_eq!(watch(&["--from-key", "w/c", "--events", "1"]), "PUT\nx\noutside\n");

    let json = watch(&["w/a", "--prev-kv", "--events", "3", "-o", "json"]);
    let events: Vec<Value> =
        json.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect();
    assert_eq!(events[0]["previous"], Value::Null);
    assert_eq!(events[1]["previous"]["value"], json!("1"));
    assert_eq!((&events[1]["type"], &events[1]["version"]), (&json!("PUT"), &json!(2)));
    assert_eq!((&events[2]["type"], &events[2]["key"]), (&json!("DELETE"), &json!("w/a")));
    assert_eq!(events[2]["revision"], json!(first + 3));
    assert_eq!(events[2]["previous"]["value"], json!("3"));

    let table = watch(&["--prefix", "w/", "--prev-kv", "--events", "4", "-o", "table"]);
    let rows: Vec<Vec<&str>> = table.lines().map(|l| l.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["EVENT", "REVISION", "KEY", "VALUE"]);
    assert_eq!(rows[2][2..], ["w/b", "two\\nlines"]);
    assert_eq!(rows[3][2..], ["w/a", "3", "(was", "1)"]);
    assert_eq!(rows[4][0], "DELETE");
}

fn a_change_is_printed_immediately(system: System) {
    let mut watch = system.start(&["kv", "watch", "greeting", "-o", "json"]);
    // The watch starts at the current revision, at an unknown moment. Write until it reports an
    // event.
    let mut count = 0;
    let first = loop {
        count += 1;
        put(&system, "greeting", &count.to_string());
        if let Some(line) = watch.line_within(std::time::Duration::from_millis(100)) {
            break serde_json::from_str::<Value>(&line).expect("a line of JSON");
        }
    };
    let printed: u32 = first["value"].as_str().and_then(|v| v.parse().ok()).expect("a number");
    // After the first event, none may be missing.
    for expected in printed + 1..=count {
        assert_eq!(watch.json()["value"], json!(expected.to_string()));
    }
    system.prints(&["kv", "del", "greeting"]);
    assert_eq!(watch.json()["type"], json!("DELETE"));
    watch.signal(Signal::TERM);
    // The signal kills the process, which a shell reports as 143.
    assert_eq!(watch.ended().0, None);
}

fn a_command_is_run_for_each_change(system: System) {
    let first = put(&system, "c/1", "a b");
    put(&system, "c/2", "*");
    let from = first.to_string();
    let script = "echo \"$ALTHING_WATCH_TYPE $ALTHING_WATCH_KEY=$ALTHING_WATCH_VALUE \
                  $ALTHING_WATCH_REVISION\"";
    let watch = ["kv", "watch", "--prefix", "c/", "--revision", &from, "--events", "2", "--"];
    let printed = system.prints(&[&watch[..], &["sh", "-c", script]].concat());
    assert_eq!(printed, format!("PUT c/1=a b {first}\nPUT c/2=* {}\n", first + 1));

    // A value with a NUL byte cannot go into the environment. The command must still run.
    system.json(0, &["kv", "put", "c/3", "-"], b"a\0b");
    let from = (first + 2).to_string();
    let binary = ["kv", "watch", "--prefix", "c/", "--revision", &from, "--events", "1", "--"];
    let printed = system.prints(&[&binary[..], &["sh", "-c", script]].concat());
    assert_eq!(printed, format!("PUT c/3= {from}\n"));
    let warned = support::stderr(&system.run(&[&binary[..], &["true"]].concat()));
    assert!(warned.contains("ALTHING_WATCH_VALUE is unset"), "{warned}");

    let failed = system.run(&[&watch[..], &["sh", "-c", "exit 3"]].concat());
    assert_eq!(failed.status.code(), Some(1));
    let printed = String::from_utf8_lossy(&failed.stderr);
    assert!(printed.contains("exited with code 3"), "{printed}");
    assert!(printed.contains(&format!("--revision {first} ")), "{printed}");
}

fn a_watch_resumes_after_a_server_crash(mut system: System) {
    let first = put(&system, "r/0", "0");
    let dead = format!("127.0.0.1:{}", free_port());
    // No server listens at the first endpoint.
    let endpoints = format!("{dead},{}", system.endpoint);
    let from = (first + 1).to_string();
    let arguments = ["kv", "watch", "--prefix", "r/", "--revision", &from, "-o", "json"];
    let watch = Background::start(&endpoints, &arguments);
    let mut number = 0;
    for _ in 0..3 {
        for _ in 0..5 {
            number += 1;
            put(&system, &format!("r/{number}"), "x");
        }
        assert_eq!(watch.json()["key"], json!(format!("r/{}", number - 4)));
        system.kill();
        // The remaining events arrive before the crash or after the reconnect.
        let lost = watch.wait_for_error("resuming from revision");
        assert!(lost.contains(&system.endpoint), "{lost}");
        system.restart();
        watch.wait_for_error("resumed on");
        for expected in number - 3..=number {
            let event = watch.json();
            assert_eq!(event["key"], json!(format!("r/{expected}")));
            assert_eq!(event["revision"], json!(first + expected));
        }
    }
}

fn a_watch_without_events_resumes_from_its_start_revision(mut system: System) {
    let watch = system.start(&["kv", "watch", "quiet", "-o", "table"]);
    assert!(watch.line().starts_with("EVENT"), "the header shows that the watch has started");
    watch.signal(Signal::STOP);
    system.kill();
    system.restart();
    put(&system, "quiet", "missed");
    watch.signal(Signal::CONT);
    watch.wait_for_error("resumed on");
    let printed = watch.line();
    assert!(printed.starts_with("PUT") && printed.ends_with("missed"), "{printed}");
}

fn a_compacted_revision_is_reported_with_a_hint(mut system: System) {
    let first = put(&system, "f", "1");
    put(&system, "f", "2");
    let third = put(&system, "f", "3");
    compact(&system, third);
    let from = first.to_string();
    let printed = system.json(1, &["kv", "watch", "f", "--revision", &from], b"");
    let expected =
        format!("revision {first} is no longer available: the history was compacted up to {third}");
    assert_eq!(printed["message"], json!(expected));
    let hint = printed["hint"].as_str().expect("a hint");
    assert!(hint.contains(&format!("--revision {third}")), "{hint}");
    // The suggested revision works.
    let from = third.to_string();
    assert_eq!(
        system.prints(&["kv", "watch", "f", "--revision", &from, "--events", "1"]),
        "PUT\nf\n3\n"
    );

    // The same error occurs if the compaction happens while the watch is disconnected.
    let from = (third + 1).to_string();
    let mut watch = system.start(&["kv", "watch", "f", "--revision", &from]);
    put(&system, "f", "4");
    assert_eq!(watch.line(), "PUT");
    watch.signal(Signal::STOP);
    system.kill();
    system.restart();
    put(&system, "f", "5");
    let last = put(&system, "f", "6");
    compact(&system, last);
    watch.signal(Signal::CONT);
    let (code, printed) = watch.ended();
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains(&format!("compacted up to {last}")), "{printed}");
}

#[test]
fn a_watch_fails_if_the_revision_goes_back() {
    let mut old = System::althing();
    let new = System::althing();
    put(&old, "a", "1");
    let endpoints = format!("{},{}", old.endpoint, new.endpoint);
    let mut watch =
        Background::start(&endpoints, &["kv", "watch", "a", "--revision", "2", "-o", "json"]);
    assert_eq!(watch.json()["revision"], 2);

    old.kill();

    watch.wait_for_error("went back from 2 to 1");
    assert_eq!(watch.ended().0, Some(1));
}

#[test]
fn a_watch_warns_of_another_cluster_that_is_ahead() {
    let mut old = System::althing();
    let new = Cluster::start(3, &[]);
    put(&old, "a", "1");
    for _ in 0..2 {
        assert!(support::run(&new.endpoints(), &["kv", "put", "b", "1"], b"").status.success());
    }
    let endpoints = format!("{},{}", old.endpoint, new.endpoints());
    let watch =
        Background::start(&endpoints, &["kv", "watch", "a", "--revision", "2", "-o", "json"]);
    assert_eq!(watch.json()["revision"], 2);

    old.kill();

    watch.wait_for_error("the cluster has another ID");
}

#[test]
fn a_failure_at_an_existing_key_advises_no_revision() {
    let system = System::althing();
    put(&system, "a", "1");
    let failed =
        support::run(&system.endpoint, &["kv", "watch", "a", "--initial", "--", "false"], b"");
    assert!(support::stderr(&failed).contains("a new watch with --initial"), "{failed:?}");
}

#[test]
fn a_watch_that_cannot_begin_says_why() {
    let dead = format!("127.0.0.1:{}", free_port());
    let output = support::run(&dead, &["kv", "watch", "a"], b"");
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains(&dead), "{printed}");
    let output = support::run(&dead, &["kv", "watch", "a", "--no-put", "--no-delete"], b"");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}
