//! The public API on the in-memory engine.

use std::time::Duration;

use althing::kv::{Change, Write};
use althing::{Althing, Error, ErrorKind, Kind, Resource};
use futures_util::{FutureExt as _, StreamExt as _};

type Result<T = ()> = std::result::Result<T, Error>;

const SHORT: Duration = Duration::from_millis(200);
const LONG: Duration = Duration::from_secs(60);

fn error_kind<T>(result: Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

#[tokio::test]
async fn wait_and_no_wait_fail_while_the_lock_is_held() -> Result {
    let lock = Althing::connect("mem:wait").await?.lock("job");
    let guard = lock.acquire().no_wait().await?;
    assert_eq!(error_kind(lock.acquire().no_wait().await), Some(ErrorKind::Busy));
    assert_eq!(error_kind(lock.acquire().wait(SHORT).await), Some(ErrorKind::Busy));
    let (next, ()) = tokio::try_join!(lock.acquire().wait(LONG), guard.release())?;
    next.release().await
}

#[tokio::test]
async fn try_read_and_try_write_do_not_wait() -> Result {
    let lock = Althing::connect("mem:try").await?.rw_lock("table");
    let reader = lock.try_read().await?.expect("the lock is free");
    lock.try_read().await?.expect("readers share the lock").release().await?;
    assert!(lock.try_write().await?.is_none());
    reader.release().await?;
    let writer = lock.try_write().await?.expect("the lock is free");
    assert!(lock.try_read().await?.is_none());
    writer.release().await
}

#[tokio::test]
async fn permits_and_parties_are_plain_numbers_above_zero() -> Result {
    let althing = Althing::connect("mem:counts").await?;
    let semaphore = althing.semaphore_with_permits("pool", 2);
    let _permits = (semaphore.acquire().await?, semaphore.acquire().await?);
    assert!(semaphore.try_acquire().await?.is_none());
    let barrier = althing.barrier_with_parties("start", 2);
    tokio::try_join!(barrier.wait(), barrier.wait())?;

    let no_permits = althing.semaphore_with_permits("pool", 0).acquire().await;
    assert_eq!(error_kind(no_permits), Some(ErrorKind::Input));
    let no_parties = althing.barrier_with_parties("start", 0).wait().await;
    assert_eq!(error_kind(no_parties), Some(ErrorKind::Input));
    Ok(())
}

#[tokio::test]
async fn a_barrier_takes_a_wait_limit() -> Result {
    let althing = Althing::connect("mem:barrier").await?;
    let barrier = |name| althing.barrier_with_parties(name, 2);
    assert_eq!(error_kind(barrier("a").arrive().no_wait().await), Some(ErrorKind::Busy));
    assert_eq!(error_kind(barrier("b").arrive().wait(SHORT).await), Some(ErrorKind::Busy));

    let first = barrier("c").arrive().wait(LONG).lease(LONG);
    let last = async {
        while althing.list_members(Kind::Barrier, "c").await?.is_empty() {
            tokio::task::yield_now().await;
        }
        barrier("c").arrive().no_wait().await
    };
    tokio::try_join!(first, last).map(|_| ())
}

#[tokio::test]
async fn resources_and_their_members_are_listed() -> Result {
    let althing = Althing::connect_with("mem:list".parse()?).await?;
    let guard = althing.lock("job").acquire().await?;
    guard.set_payload("step 2").await?;
    assert_eq!(althing.list_resources().await?, [Resource::new(Kind::Lock, "job")?]);
    let members = althing.list_members(Kind::Lock, "job").await?;
    assert_eq!(members.len(), 1);
    assert_eq!((members[0].token, &*members[0].payload), (guard.token(), &b"step 2"[..]));
    Ok(())
}

#[tokio::test]
async fn an_observer_continues_after_a_vacancy() -> Result {
    let election = Althing::connect("mem:observer").await?.election("scheduler");
    let mut observer = election.observe()?;
    let mut stream = election.observe()?.into_stream();
    let mut check = async |expected: Option<&str>| -> Result {
        let expected = expected.map(str::as_bytes);
        observer.changed().await?;
        assert_eq!(observer.leader().map(|leader| &*leader.payload), expected);
        let item = stream.next().await.expect("the stream never ends")?;
        assert_eq!(item.as_ref().map(|leader| &*leader.payload), expected);
        assert!(observer.changed().now_or_never().is_none());
        Ok(())
    };
    check(None).await?;
    for name in ["ann", "bob"] {
        let leadership = election.campaign(name).await?;
        check(Some(name)).await?;
        leadership.release().await?;
        check(None).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_group_watch_continues_after_an_empty_group() -> Result {
    let group = Althing::connect("mem:group").await?.group("workers");
    let mut watch = group.watch()?;
    let mut stream = group.watch()?.into_stream();
    let mut check = async |expected: usize| -> Result {
        watch.changed().await?;
        assert_eq!(watch.members().len(), expected);
        assert_eq!(stream.next().await.expect("the stream never ends")?.len(), expected);
        Ok(())
    };
    check(0).await?;
    let membership = group.join("ann").await?;
    check(1).await?;
    membership.release().await?;
    check(0).await
}

#[tokio::test]
async fn a_kv_watch_reports_expiry() -> Result {
    let kv = Althing::connect("mem:kv").await?.kv();
    kv.put("key", "value").await?;
    let mut watch = kv.watch("");
    let mut stream = kv.watch("").into_stream();
    let existing = [Change::Set(kv.get("key").await?.expect("the key exists"))];
    assert_eq!(watch.changed().await?, existing);
    assert_eq!(stream.next().await.expect("the stream never ends")?, existing);

    kv.write(Write::put("key", "value").ttl(SHORT)).await?;
    tokio::time::sleep(2 * SHORT).await;
    let deleted = [Change::Deleted("key".to_owned())];
    assert_eq!(watch.changed().await?, deleted);
    assert_eq!(stream.next().await.expect("the stream never ends")?, deleted);
    Ok(())
}

#[test]
fn debug_prints_message_cause_and_hint_on_separate_lines() {
    let refused = || std::io::Error::other("connection refused");
    let error = Error::new(ErrorKind::Unreachable, "cannot connect");
    assert_eq!(format!("{error:?}"), "cannot connect");
    let error = error.with_source(refused()).with_hint("start the server");
    assert_eq!(
        format!("{error:?}"),
        "cannot connect\ncause: connection refused\ntry:   start the server"
    );
    assert_eq!(error.to_string(), "cannot connect (start the server)");
    assert!(format!("{error:#?}").contains("kind: Unreachable"));

    let quoting = Error::new(ErrorKind::Server, "failed: connection refused");
    assert_eq!(format!("{:?}", quoting.with_source(refused())), "failed: connection refused");
}
