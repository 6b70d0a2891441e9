//! Server settings that are checked when an engine is opened.

use std::process::Command;

use althing::{Althing, ErrorKind};
use althing_conformance::bank::insist;
use althing_conformance::{Deployment, Node, connect, servers};

use crate::{administer, lock_once};

async fn weaknesses(url: &str) -> Vec<&'static str> {
    connect(url).await.guarantees().weaknesses.iter().map(|weakness| weakness.word).collect()
}

/// Waits until a query returns a row.
async fn wait_for(server: &Deployment, query: &str) {
    insist(async || administer(server, query).await.pop().ok_or(query)).await;
}

#[tokio::test]
async fn postgres_on_zfs_with_a_wal_archiver_has_one_weakness() {
    let Some(server) = servers::postgres_with(&["full_page_writes=off"]) else { return };
    wait_for(&server, "SELECT 1").await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut command = Command::new("pg_receivewal");
    command.args(["--dbname", &server.url(), "--directory"]).arg(folder.path());
    let mut archiver = Node::new(folder.path(), "archiver", String::new(), command);
    archiver.start();
    wait_for(&server, "SELECT 1 FROM pg_stat_replication").await;
    assert_eq!(lock_once(&server.url()).await, Err(ErrorKind::Unsafe));
    for accepted in ["fsync", "full-page-writes"] {
        let url = format!("{}?accept={accepted}", server.url());
        assert_eq!(weaknesses(&url).await, ["full-page-writes"]);
    }
}

#[tokio::test]
async fn advisory_locks_are_refused_for_a_role_with_one_connection() {
    let Some(server) = servers::postgres() else { return };
    let role = "CREATE ROLE app LOGIN CONNECTION LIMIT 1; GRANT ALL ON SCHEMA public TO app";
    administer(&server, role).await;
    let url = format!("{}?mode=advisory", server.url().replace("postgres@", "app@"));
    let refused = Althing::connect(&url).await.expect_err("no lock could ever be taken");
    assert!(!refused.is_transient() && refused.to_string().contains("LIMIT"), "{refused}");
}
