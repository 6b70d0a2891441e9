//! Failure modes of the SQLite file.

use std::time::Duration;

use althing::{Althing, ErrorKind};
use althing_conformance::TEST_TIMEOUT;
use tokio::time::timeout;

#[tokio::test]
async fn an_unusable_file_is_rejected() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| format!("sqlite:{}", folder.path().join(name).display());
    std::fs::write(folder.path().join("letter"), "Dear Ann, ".repeat(200))
        .expect("the file is written");
    for (url, kind) in [
        ("sqlite:".to_owned(), ErrorKind::Input),
        ("sqlite::memory:".to_owned(), ErrorKind::Input),
        (path("nowhere/locks.db"), ErrorKind::Input),
        (path("letter"), ErrorKind::Server),
        (path("locks.db?mode=memory"), ErrorKind::Input),
    ] {
        let refused = Althing::connect(&url).await.expect_err(&url);
        assert_eq!(refused.kind(), kind, "{url}: {refused}");
    }
    let letter = std::fs::read_to_string(folder.path().join("letter")).expect("it exists");
    assert!(letter.starts_with("Dear Ann"), "a file that is not a database was overwritten");
}

/// Lease times count from boot. A lease that began in the future is from an earlier boot, so its
/// holder is dead.
#[tokio::test]
async fn a_restart_of_the_machine_frees_everything() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("locks.db");
    let url = format!("sqlite:{}", file.display());
    let althing = Althing::connect(&url).await.expect("a file");
    let guard = althing.lock("lock").acquire().await.expect("the lock is free");
    let other = Althing::connect(&url).await.expect("a file");
    assert!(other.lock("lock").try_acquire().await.expect("a response").is_none());
    let connection = rusqlite::Connection::open(&file).expect("a file");
    connection.busy_timeout(TEST_TIMEOUT).expect("a time");
    let day = "UPDATE althing_leases SET begins = begins + 86400000000, ends = ends + 86400000000";
    connection.execute(day, []).expect("it is a table");
    let next =
        other.lock("lock").try_acquire().await.expect("a response").expect("the lock is free");
    assert!(next.token() > guard.token());
}

#[tokio::test]
async fn a_deleted_or_replaced_file_ends_the_lease() {
    for (name, is_replaced) in [("db", false), ("db", true), ("db-wal", false), ("db-shm", false)] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let url = format!("sqlite:{}", folder.path().join("db").display());
        let lock = Althing::connect(&url).await.expect("a file").lock("lock");
        let guard = lock.acquire().lease(Duration::from_secs(2)).await.expect("the lock is free");
        let file = folder.path().join(name);
        let moved = folder.path().join("moved");
        std::fs::rename(&file, &moved).expect(name);
        if is_replaced {
            std::fs::copy(moved, file).expect(name);
        }
        timeout(TEST_TIMEOUT, guard.lost()).await.expect("the holder notices");
        let refused = lock.acquire().await.expect_err("the old file excludes no other process");
        assert!(refused.message().contains("deleted or replaced"), "{refused}");
    }
}
