//! Unix sockets and connection parameters.

use althing::{Althing, ErrorKind};
use althing_conformance::{connect, servers};

use super::{administer, lock_once, shared_folder};

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn postgres_takes_the_urls_of_libpq() {
    let folder = shared_folder();
    let path = folder.path().display().to_string();
    let setting = format!("unix_socket_directories={path}");
    let server = servers::postgres_with(&[&setting]).expect("it is installed");
    administer(&server, "CREATE SCHEMA chosen").await;
    let options = "options=-c%20search_path%3Dchosen&application_name=it's&connect_timeout=9\
                   &channel_binding=prefer&target_session_attrs=read-write&keepalives_count=2";
    let _open = connect(&format!("{}?{options}", server.url())).await;
    let seen = "SELECT DISTINCT schemaname FROM pg_tables, pg_stat_activity
                 WHERE tablename = 'althing_leases' AND application_name = 'it''s'";
    assert_eq!(administer(&server, seen).await, [["chosen"]]);
    let port = server.addresses()[0].replace("127.0.0.1:", "");
    for url in [
        format!("postgres:///postgres?host={path}&port={port}&user=postgres"),
        format!("postgres://postgres@:{port}/postgres?host={path}&sslmode=require"),
        format!("postgres://postgres@{}:{port}/postgres", path.replace('/', "%2F")),
        format!("postgres://?hostaddr=127.0.0.1&port={port}&user=postgres&dbname=postgres"),
    ] {
        assert_eq!(lock_once(&url).await, Ok(()));
    }
    assert_eq!(lock_once(&format!("{}?port=x", server.url())).await, Err(ErrorKind::Input));
}

#[tokio::test]
async fn a_refused_connection_has_one_cause_and_a_next_step() {
    for scheme in ["postgres", "mysql", "redis", "zookeeper", "etcd"] {
        let path = if scheme == "mysql" { "/app" } else { "" };
        let error = Althing::connect(&format!("{scheme}://127.0.0.1:1{path}")).await;
        let error = error.expect_err("no server listens on port 1");
        assert_eq!(error.kind(), ErrorKind::Unreachable, "{error}");
        assert!(error.next_step().is_some() && !error.message().contains("os error"), "{error}");
    }
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
async fn mysql_is_reached_through_its_socket() {
    let server = servers::mysql().expect("it is installed");
    let socket = &administer(&server, "SELECT @@socket").await[0][0];
    assert_eq!(lock_once(&format!("mysql://root@/app?socket={socket}")).await, Ok(()));
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
async fn redis_is_reached_through_its_socket() {
    let folder = shared_folder();
    let socket = folder.path().join("socket").display().to_string();
    let server = servers::redis_with(&["--unixsocket", &socket]).expect("it is installed");
    connect(&format!("{}/2", server.url())).await.kv().put("key", "").await.expect("a write");
    let local = connect(&format!("redis:///2?socket={socket}")).await;
    assert!(local.kv().get("key").await.expect("a response").is_some());
}
