//! The engines that run inside the process, driven through the library.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use althing::Althing;

#[tokio::test]
async fn an_uncontended_loop_yields_to_other_tasks() {
    let althing = Althing::connect("mem:busy").await.expect("the memory engine opens");
    let lock = althing.lock("job");
    // The first acquire yields anyway, because it opens the session.
    let mut guard = lock.acquire().await.expect("the lock is free");
    let has_run = Arc::new(AtomicBool::new(false));
    let flag = has_run.clone();
    tokio::spawn(async move { flag.store(true, Ordering::Relaxed) });
    for _ in 0..10_000 {
        guard.release().await.expect("the lock is held");
        guard = lock.acquire().await.expect("the lock is free");
    }
    assert!(has_run.load(Ordering::Relaxed));
}

#[cfg(feature = "embedded")]
#[tokio::test]
async fn close_waits_for_the_embedded_node_to_stop() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("althing://embedded?data={}", folder.path().display());
    let althing = Althing::connect(&url).await.expect("the node starts");
    let guard = althing.lock("job").acquire().await.expect("the lock is free");
    guard.release().await.expect("the lock was held");

    let folder_lock = std::fs::File::open(folder.path().join("lock")).expect("the node created it");
    assert!(folder_lock.try_lock().is_err(), "a running node locks its data folder");
    althing.close().await;
    folder_lock.try_lock().expect("a stopped node has unlocked its data folder");
}
