//! Server settings that are checked when an engine is opened.

use althing::{Althing, ErrorKind};
use althing_conformance::{Node, TEST_TIMEOUT, connect, servers};
use althing_testbed::clean_command;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{administer, lock_once, wait_for};

async fn weaknesses(url: &str) -> Vec<&'static str> {
    connect(url).await.guarantees().weaknesses.iter().map(|weakness| weakness.word).collect()
}

#[tokio::test]
#[ignore = "needs postgres"]
async fn postgres_on_zfs_with_a_wal_archiver_has_one_weakness() {
    let server = servers::postgres_with(&["full_page_writes=off"]).expect("it is installed");
    wait_for(&server, "SELECT 1").await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut command = clean_command("pg_receivewal");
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
#[ignore = "needs postgres"]
async fn advisory_locks_are_refused_for_a_role_with_one_connection() {
    let server = servers::postgres().expect("it is installed");
    let role = "CREATE ROLE app LOGIN CONNECTION LIMIT 1; GRANT ALL ON SCHEMA public TO app";
    administer(&server, role).await;
    let url = format!("{}?mode=advisory", server.url().replace("postgres@", "app@"));
    let refused = Althing::connect(&url).await.expect_err("no lock could ever be taken");
    assert!(!refused.is_transient() && refused.to_string().contains("LIMIT"), "{refused}");
}

#[tokio::test]
#[ignore = "needs mariadb"]
async fn semi_sync_that_fell_back_counts_as_asynchronous() {
    let options = [
        "--log-bin",
        "--sync-binlog=1",
        "--server-id=2",
        "--rpl-semi-sync-master-enabled",
        "--rpl-semi-sync-master-timeout=1",
    ];
    let primary = servers::mysql_with(&options).expect("it is installed");
    let replica = servers::mysql().expect("it is installed");
    wait_for(&primary, "SELECT 1").await;
    let port = primary.addresses()[0].replace("127.0.0.1:", "");
    let source = format!("MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'root'");
    administer(&replica, &format!("CHANGE MASTER TO {source}; START SLAVE")).await;
    let dumps = "SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND = 'Binlog Dump'";
    wait_for(&primary, dumps).await;
    assert_eq!(weaknesses(&primary.url()).await, ["async-replica"]);
    administer(&primary, "SET GLOBAL innodb_flush_log_at_trx_commit = 3").await;
    assert_eq!(weaknesses(&primary.url()).await, ["async-replica"], "3 is durable");
}

#[tokio::test]
#[ignore = "needs mariadb"]
async fn read_only_can_be_a_word_as_in_mariadb_12() {
    let server = servers::mysql().expect("it is installed");
    connect(&server.url()).await;
    for (word, expected) in [("OFF", Ok(())), ("NO_LOCK", Err(ErrorKind::Unreachable))] {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a local address");
        tokio::spawn(rewrite_read_only(listener, server.addresses().remove(0), word));
        let url = server.url_through(&[format!("{address},{address}")]);
        assert_eq!(lock_once(&url).await, expected, "{word}");
    }
}

/// A proxy that makes an older server return `word` for the setting.
async fn rewrite_read_only(listener: TcpListener, server: String, word: &'static str) {
    const HEADER_BYTES: usize = 5;
    while let Ok((client, _)) = listener.accept().await {
        let (mut requests, mut client) = client.into_split();
        let server = TcpStream::connect(&server).await.expect("a server");
        let (mut responses, mut server) = server.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut client).await });
        tokio::spawn(async move {
            let mut buffer = vec![0; 4096];
            let query = format!("SELECT 'read_only', '{word}'");
            while let length @ 1.. = requests.read(&mut buffer).await? {
                let request = &mut buffer[..length];
                if String::from_utf8_lossy(request).contains("'read_only'") {
                    let padded = format!("{query:0$}", length - HEADER_BYTES);
                    request[HEADER_BYTES..].copy_from_slice(padded.as_bytes());
                }
                server.write_all(request).await?;
            }
            std::io::Result::Ok(())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs zookeeper"]
async fn zookeeper_clients_need_one_connection_each() {
    let server = servers::zookeeper_with(1, "maxClientCnxns=2").expect("it is installed");
    let clients = [connect(&server.url()).await, connect(&server.url()).await];
    let take_turns = async |client: &Althing| {
        for _ in 0..3 {
            let guard = client.lock("lock").acquire().wait(TEST_TIMEOUT).await.expect("its turn");
            client.kv().put("key", "value").await.expect("a write on the same connection");
            guard.release().await.expect("the release succeeds");
        }
    };
    join_all(clients.iter().map(take_turns)).await;
}

#[tokio::test]
#[ignore = "needs zookeeper"]
async fn zookeeper_with_only_local_sessions_is_reported() {
    let server = servers::zookeeper_with(1, "localSessionsEnabled=true").expect("it is installed");
    let lock = connect(&server.url()).await.lock("lock");
    let refused = lock.acquire().wait(TEST_TIMEOUT).await.expect_err("no ephemeral nodes");
    assert!(refused.to_string().contains("localSessionsUpgradingEnabled"), "{refused:?}");
}
