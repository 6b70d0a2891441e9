//! Generates the metrics reference from the `/metrics` page of a running node.

use std::path::Path;
use std::time::Duration;

use crate::{Server, exchange};

const PAGE: &str = "../../docs/server/metrics.md";

const INTRODUCTION: &str = "\
# Metrics

A node serves its metrics at `/metrics`, on the client port and on the `--listen-metrics` port. The
endpoint needs no authentication. The format is OpenMetrics, or the Prometheus text format if the
`Accept` header prefers `text/plain`.

Metric names are stable. Many are etcd's names with the prefix `althing_` instead of `etcd_`. The
histogram buckets double from 16 microseconds to 8.4 seconds. The label `To` is the peer's member ID
in hexadecimal.

`UPDATE_GOLDENFILES=1 cargo test -p althing-node --test api metrics` generates this page.

| Name | Type | Labels | Meaning |
|---|---|---|---|
";

/// Returns the label names of a metric's first sample, without the bucket bound of histograms.
fn labels(exposition: &str, name: &str) -> String {
    let sample = exposition.lines().find(|line| line.starts_with(name)).expect("a sample");
    let Some((_, pairs)) = sample.split_once('{') else { return String::new() };
    let names = pairs.split(',').filter_map(|pair| Some(pair.split_once('=')?.0));
    let names = names.filter(|name| *name != "le").map(|name| format!("`{name}`"));
    names.collect::<Vec<_>>().join(", ")
}

/// Returns one table row for each metric in a Prometheus text exposition, sorted by name.
fn rows(exposition: &str) -> Vec<String> {
    let row = |line: &str| {
        let (name, help) = line.strip_prefix("# HELP ")?.split_once(' ')?;
        let prefix = format!("# TYPE {name} ");
        let kind = exposition.lines().find_map(|line| line.strip_prefix(&prefix)).expect("a type");
        Some(format!("| `{name}` | {kind} | {} | {help} |\n", labels(exposition, name)))
    };
    let mut rows: Vec<String> = exposition.lines().filter_map(row).collect();
    rows.sort();
    rows
}

#[tokio::test]
async fn the_metrics_reference_is_up_to_date() {
    let server = Server::start().await;
    // A single node has no peers, so the round-trip histogram would have no labeled sample.
    let handle = server.node.handle();
    handle.metrics.round_trips.observe(handle.node(), Duration::ZERO);

    let exposition = exchange(&server.address(), "GET /metrics", "Accept: text/plain\r\n").await;
    let rows = rows(&exposition);
    assert!(!rows.is_empty(), "{exposition}");
    let expected = INTRODUCTION.to_owned() + &rows.concat();

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, &expected).expect("the page is writable");
    }
    let actual = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(actual, expected, "{PAGE} is out of date; UPDATE_GOLDENFILES=1 rewrites it");
}
