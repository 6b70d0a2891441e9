//! Checks the files in `ops` and the runbook against the server.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use althing_testbed::{Node, clean_command, free_port, program};
use serde_json::Value;

use crate::support::{Cluster, althing, http_get, wait_until};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn file(name: &str) -> String {
    fs::read_to_string(root().join(name)).expect("it is part of the checkout")
}

/// Returns the metric names that occur in `text`.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words = text.split(|c| !is_part(c));
    words.filter(|word| word.starts_with("althing_")).map(str::to_owned).collect()
}

#[test]
fn every_metric_in_the_alerts_dashboard_and_runbook_is_exported() {
    let cluster = Cluster::start(3, &[]);
    let page = || http_get(cluster.servers[0].client, "/metrics").expect("a response").1;
    let round_trips = "althing_network_peer_round_trip_time_seconds_count{To=";
    let peers = |page: &str| page.matches(round_trips).count();
    wait_until("both peers have a round-trip time", || peers(&page()) == 2);
    let mut there = metrics_in(&page());
    there.extend(metrics_in(&page_of_a_coordinator()));
    there.extend(althing::health::Metric::ALL.iter().map(|it| it.name().to_owned()));
    // Quantiles cannot be computed from a histogram without this bucket.
    let ends = |suffix: &str| page().matches(suffix).count();
    assert_eq!(ends("le=\"+Inf\""), ends("_seconds_count"), "{}", page());
    let mut texts = vec![file("ops/alerts.yml"), file("ops/grafana.json")];
    for entry in fs::read_dir(root().join("docs/runbook")).expect("the runbook") {
        texts.push(fs::read_to_string(entry.expect("a page").path()).expect("text"));
    }
    let named: BTreeSet<String> = texts.iter().flat_map(|text| metrics_in(text)).collect();
    assert!(named.len() >= 15, "{named:?}");
    for metric in named.difference(&BTreeSet::from(["althing_node".to_owned()])) {
        let is_there = there.contains(metric)
            || there.contains(&format!("{metric}_bucket"))
            || there.contains(&format!("{metric}_total"));
        assert!(is_there, "{metric} is not exported");
    }
    serde_json::from_str::<Value>(&file("ops/grafana.json")).expect("the dashboard is JSON");
}

fn page_of_a_coordinator() -> String {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let engine = format!("sqlite:{}", folder.path().join("transactions.db").display());
    let mut command = althing();
    command.args(["txn", "serve", "--engine", &engine, "--listen", &address]);
    let mut node = Node::new(folder.path(), "coordinator", address, command);
    node.start();
    let page = || http_get(port, "/metrics").map(|(_, page)| page);
    let is_there = || page().is_some_and(|page| page.contains("althing_service"));
    wait_until("the coordinator exports metrics", is_there);
    page().expect("a response")
}

#[test]
fn every_alert_has_its_page() {
    let alerts = file("ops/alerts.yml") + &file("ops/work-alerts.yml");
    for problem in althing::health::Problem::ALL {
        let word = problem.word();
        let is_notice = matches!(word, "schedule_paused" | "postponed" | "unchecked" | "unused");
        assert!(alerts.contains(word) || is_notice, "{word} has no alert");
        assert!(alerts.contains(problem.runbook()));
        assert!(file("docs/reference/health.md").contains(&format!("`{word}`")), "{word}");
    }
    let after = |line: &str, key: &str| line.trim().strip_prefix(key).map(str::to_owned);
    let names: Vec<String> = alerts.lines().filter_map(|line| after(line, "- alert: ")).collect();
    let pages: Vec<String> = alerts.lines().filter_map(|line| after(line, "runbook: ")).collect();
    assert!(names.len() >= 10 && names.len() == pages.len(), "{names:?} {pages:?}");
    for (name, page) in names.iter().zip(&pages) {
        let (page, anchor) = page.split_once('#').expect(page);
        let text = file(page);
        let section = text.split("\n## ").find(|section| section.lines().next() == Some(name));
        assert!(section.is_some_and(|it| it.contains("**Do.**")), "{page} lacks {name}");
        assert_eq!(anchor, name.to_lowercase());
    }
}

#[test]
fn the_settings_of_the_package_start_a_node() {
    let output = althing()
        .args(["serve", "--check", "-o", "json", "--config"])
        .arg(root().join("ops/althing.toml"))
        .output()
        .expect("the binary starts");
    assert!(output.status.success(), "{output:?}");
    let settings: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(settings["initial-cluster"]["value"], "n1=127.0.0.1:2380");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs systemd"]
fn the_systemd_unit_is_valid() {
    let analyze = program("systemd");
    let folder = tempfile::tempdir().expect("a temporary folder");
    // `systemd-analyze` requires the unit's binary to exist.
    let unit =
        file("ops/althing.service").replace("/usr/bin/althing", env!("CARGO_BIN_EXE_althing"));
    let unit = unit.lines().filter(|line| !line.starts_with("Documentation=")).collect::<Vec<_>>();
    let path = folder.path().join("althing.service");
    fs::write(&path, unit.join("\n")).expect("writable");
    let output =
        clean_command(analyze).arg("verify").arg(&path).output().expect("the process runs");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!stderr.contains("althing.service"), "{stderr}");
}

#[test]
fn every_command_has_a_man_page() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let written = althing().arg("manual").arg(folder.path()).output().expect("the binary starts");
    assert!(written.status.success(), "{written:?}");
    let page = |name: &str| {
        let path = folder.path().join(name);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    };
    assert!(page("althing.1").contains("Exit codes"));
    assert!(!page("althing.1").contains(r"althing\-certificate"), "a hidden spelling is listed");
    for name in ["althing-server-serve.1", "althing-kv-put.1", "althing-server-certificate-node.1"]
    {
        assert!(page(name).contains(".SH SYNOPSIS"), "{name}");
    }
}

#[test]
fn cors_admits_only_the_listed_origins() {
    let cluster = Cluster::start(1, &["--cors", "https://a.example, HTTPS://B.example,"]);
    for (origin, status) in [("https://b.example", " 200 "), ("https://c.example", " 403 ")] {
        let port = cluster.servers[0].client;
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
        let head = format!("POST /v3/maintenance/status HTTP/1.0\r\nOrigin: {origin}");
        let request = format!("{head}\r\nContent-Length: 2\r\n\r\n{{}}");
        stream.write_all(request.as_bytes()).expect("it reads");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        assert!(response.lines().next().is_some_and(|line| line.contains(status)), "{response}");
    }
}
