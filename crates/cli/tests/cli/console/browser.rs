//! Runs the tests in `crates/console/browser` on real servers.

use althing_conformance::{connect, servers};
use althing_testbed::{clean_command, is_soak, need, program};
use serde_json::Value;

use crate::support::{Cluster, althing};

/// Runs one file. The engine is `database` unless `engine` names another.
async fn browse(file: &str, engine: Option<String>, nodes: Value) {
    // The tools from npm are beside the lab's page.
    let lab = program("lab");
    let node = need("nodejs").path("node");
    let chromium = program("chromium");
    let database =
        servers::postgres_with(&["max_prepared_transactions=10"]).expect("it is installed");
    let engine = engine.unwrap_or_else(|| database.url());
    for url in [&engine, &database.url()] {
        connect(url).await.close().await;
    }
    // The output is not collected, so that a run which hangs shows how far it got.
    let status = clean_command(node)
        .args(["--test", "--test-reporter=spec"])
        .arg(format!("{}/../console/browser/{file}", env!("CARGO_MANIFEST_DIR")))
        .env("ALTHING", althing().get_program())
        .envs([
            ("ALTHING_ENGINE", engine),
            ("DATABASE", database.url()),
            ("NODES", nodes.to_string()),
        ])
        .envs([("ALTHING_LAB_PAGE", lab), ("CHROMIUM", chromium)])
        .envs(std::env::vars_os().filter(|(name, _)| name == "ALTHING_SCREENSHOTS"))
        .envs(is_soak().then_some(("ALTHING_SOAK", "1")))
        // The standard output has the verdicts.
        .stdout(std::io::stderr())
        .status();
    assert!(status.expect("node starts").success());
}

async fn browse_a_cluster(file: &str) {
    let mut cluster = Cluster::start(3, &[]);
    for server in &cluster.servers {
        server.wait_until_started().await;
    }
    let nodes =
        cluster.servers.iter_mut().map(|it| (it.name.clone(), Value::from(it.process().id())));
    let nodes = Value::Object(nodes.collect());
    browse(file, Some(format!("etcd://{}", cluster.endpoints())), nodes).await;
}

#[tokio::test]
#[ignore = "needs chromium, lab, nodejs, postgres, soak"]
async fn it_works_on_postgres() {
    browse("behaviour.mjs", None, serde_json::json!({})).await;
}

#[tokio::test]
#[ignore = "needs chromium, lab, nodejs, postgres, redis, soak"]
async fn it_works_on_redis() {
    let redis = servers::redis().expect("it is installed");
    let engine = Some(redis.url());
    browse("behaviour.mjs", engine, serde_json::json!({})).await;
}

/// A cluster has every page that the other engines have, and one more.
#[tokio::test]
#[ignore = "needs chromium, lab, nodejs, postgres"]
async fn it_works_on_a_cluster() {
    browse_a_cluster("behaviour.mjs").await;
}

/// `cargo xtask console` runs this for the screenshots.
#[tokio::test]
#[ignore = "needs chromium, lab, nodejs, postgres"]
async fn it_is_accessible() {
    browse_a_cluster("looks.mjs").await;
}
