//! A disk without room: whoever wants more is told so, what is held stays held, and it works again
//! once there is room.

use std::path::Path;
use std::time::{Duration, Instant};

use althing::{Althing, ErrorKind};
use althing_conformance::servers::{self, SmallDisk};
use althing_conformance::{Deployment, TEST_TIMEOUT, connect};

#[tokio::test(flavor = "multi_thread")]
async fn postgres_tells_of_a_full_disk_and_goes_on_after_it() {
    goes_on_after_it(200, |folder| servers::postgres_on(folder, &["min_wal_size=32MB"])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_tells_of_a_full_disk_and_goes_on_after_it() {
    goes_on_after_it(400, |folder| servers::mysql_on(folder, &[])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_tells_of_a_full_disk_and_goes_on_after_it() {
    goes_on_after_it(16, |folder| {
        let url = format!("sqlite:{}", folder.join("locks.db").display());
        Some(Deployment::local(url))
    })
    .await;
}

async fn goes_on_after_it(megabytes: u32, start: impl FnOnce(&Path) -> Option<Deployment>) {
    let Some(disk) = SmallDisk::mount(megabytes) else { return };
    let Some(deployment) = start(disk.path()) else { return };
    let (one, other) = (connect(&deployment.url()).await, connect(&deployment.url()).await);
    let wish = |althing: &Althing| althing.lock("held").acquire().lease(2 * TEST_TIMEOUT);
    let held = wish(&one).await.expect("it is free");
    one.kv().put("small", "1").await.expect("there is room");
    disk.fill();
    let value: [u8; 4000] = rand::random();
    let mut last = 0;
    // What files have left is used up first.
    let refused = loop {
        match one.kv().put(&last.to_string(), value).await {
            Ok(_) => last += 1,
            Err(refused) => break refused,
        }
        assert!(last < 10_000, "it writes where there is no room");
    };
    assert_eq!(refused.kind(), ErrorKind::Server, "{refused}");
    assert!(refused.next_step().is_some_and(|hint| hint.contains("make room")), "{refused}");
    let kept = one.kv().get(&last.to_string()).await.expect("an answer");
    assert_eq!(kept, None, "what was refused was written");
    held.check().expect("its lease is longer than that");
    disk.clear();
    let start = Instant::now();
    while let Err(error) = one.kv().put(&last.to_string(), value).await {
        assert!(start.elapsed() < TEST_TIMEOUT, "{error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let small = one.kv().get("small").await.expect("an answer").expect("nothing is lost");
    assert_eq!(small.value, b"1");
    let taken = other.lock("held").try_acquire().await.expect("an answer");
    assert!(taken.is_none(), "a full disk forgot who holds");
    let token = held.token();
    held.release().await.expect("it was held all the time");
    let next = wish(&other).within(TEST_TIMEOUT).await.expect("it is free");
    assert!(next.token() > token);
    next.release().await.expect("it was held");
    drop((one, other, deployment));
}
