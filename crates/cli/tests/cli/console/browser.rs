//! Runs the tests in `crates/console/browser` on real servers.

use std::process::Command;

use althing_conformance::{connect, servers};
use althing_testbed::lab_page;
use serde_json::Value;

use crate::support::{Cluster, althing, tool};

/// Runs one file. The engine is `database` unless `engine` names another.
async fn browse(test: &str, file: &str, engine: Option<String>, nodes: Value) {
    // The tools from npm are beside the lab's page.
    let (Some(lab), Some(node), Some(chromium), Some(database)) = (
        lab_page(test),
        tool(test, "node", "nodejs"),
        tool(test, "chromium", "chromium"),
        servers::postgres_with(&["max_prepared_transactions=10"]),
    ) else {
        return;
    };
    let engine = engine.unwrap_or_else(|| database.url());
    for url in [&engine, &database.url()] {
        connect(url).await.close().await;
    }
    let output = Command::new(node)
        .args(["--test", "--test-reporter=spec"])
        .arg(format!("{}/../console/browser/{file}", env!("CARGO_MANIFEST_DIR")))
        .env("ALTHING", althing().get_program())
        .envs([
            ("ALTHING_ENGINE", engine),
            ("DATABASE", database.url()),
            ("NODES", nodes.to_string()),
        ])
        .envs([("ALTHING_LAB_PAGE", lab), ("CHROMIUM", chromium)])
        .output();
    let output = output.expect("node starts");
    println!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(output.status.success());
}

async fn browse_a_cluster(test: &str, file: &str) {
    let mut cluster = Cluster::start(3, &[]);
    for server in &cluster.servers {
        server.wait_until_started().await;
    }
    let nodes =
        cluster.servers.iter_mut().map(|it| (it.name.clone(), Value::from(it.process().id())));
    let nodes = Value::Object(nodes.collect());
    browse(test, file, Some(format!("etcd://{}", cluster.endpoints())), nodes).await;
}

#[tokio::test]
async fn it_works_on_postgres() {
    browse("it_works_on_postgres", "behaviour.mjs", None, serde_json::json!({})).await;
}

#[tokio::test]
async fn it_works_on_redis() {
    let Some(redis) = servers::redis() else { return };
    let engine = Some(redis.url());
    browse("it_works_on_redis", "behaviour.mjs", engine, serde_json::json!({})).await;
}

#[tokio::test]
async fn it_works_on_a_cluster() {
    browse_a_cluster("it_works_on_a_cluster", "behaviour.mjs").await;
}

/// `cargo xtask console` runs this for the screenshots.
#[tokio::test]
async fn it_is_accessible() {
    browse_a_cluster("it_is_accessible", "looks.mjs").await;
}
