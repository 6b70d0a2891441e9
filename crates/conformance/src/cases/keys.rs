//! Cases for the key-value store.

use althing::engine::Written;
use althing::kv::{Change, Write};
use althing::{ErrorKind, Page};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::suite::does_not_apply;
use crate::{CaseContext, TEST_TIMEOUT};

pub(super) async fn a_key_holds_what_was_written_last(context: CaseContext) {
    let one = context.connect().await.kv();
    let other = context.connect().await.kv();
    let key = context.name("key");
    assert_eq!(one.get(&key).await.expect("a response"), None);
    let every_byte: Vec<u8> = (0..=255).collect();
    for value in [&b"one"[..], b"", &every_byte, &[7; 100_000]] {
        let revision = one.put(&key, value).await.expect("the write succeeds");
        let entry = other.get(&key).await.expect("a response").expect("it exists");
        assert_eq!((&*entry.key, &*entry.value, entry.revision), (&*key, value, revision));
    }
    one.delete(&key).await.expect("the delete succeeds");
    one.delete(&key).await.expect("deleting a missing key succeeds");
    assert_eq!(other.get(&key).await.expect("a response"), None);
}

pub(super) async fn conditional_writes_are_atomic(context: CaseContext) {
    const TASKS: u64 = 4;
    const ROUNDS: u64 = 5;
    let kv = context.connect().await.kv();
    let key = context.name("counter");
    let zero = kv.write(Write::put(&key, "0").if_revision(0)).await.expect("a response");
    assert_eq!(zero, None, "revision 0 must not match a missing key");
    let first = kv.write(Write::put(&key, "0").if_absent()).await.expect("a response");
    let first = first.expect("the key was absent");
    assert_eq!(kv.write(Write::put(&key, "9").if_absent()).await.expect("a response"), None);
    assert_eq!(
        kv.write(Write::delete(&key).if_revision(first + 1)).await.expect("a response"),
        None
    );
    let add = async || {
        for _ in 0..ROUNDS {
            loop {
                let entry = kv.get(&key).await.expect("a response").expect("it exists");
                let count: u64 =
                    String::from_utf8(entry.value).expect("a number").parse().expect("one");
                let write = Write::put(&key, (count + 1).to_string()).if_revision(entry.revision);
                if kv.write(write).await.expect("a response").is_some() {
                    break;
                }
            }
        }
    };
    join_all((0..TASKS).map(|_| add())).await;
    let entry = kv.get(&key).await.expect("a response").expect("it exists");
    assert_eq!(entry.value, (TASKS * ROUNDS).to_string().as_bytes(), "a write was lost");
    let deleted =
        kv.write(Write::delete(&key).if_revision(entry.revision)).await.expect("a response");
    assert!(deleted.is_some());
    let gone =
        kv.write(Write::put(&key, "1").if_revision(entry.revision)).await.expect("a response");
    assert_eq!(gone, None, "a deleted key has no revision");
}

pub(super) async fn revisions_grow_across_a_deletion(context: CaseContext) {
    let kv = context.connect().await.kv();
    let key = context.name("key");
    let mut last = 0;
    for _ in 0..3 {
        for value in ["a", "a"] {
            let revision = kv.put(&key, value).await.expect("the write succeeds");
            assert!(revision > last, "{revision} after {last}");
            last = revision;
        }
        kv.delete(&key).await.expect("the delete succeeds");
    }
}

pub(super) async fn keys_are_listed_by_prefix(context: CaseContext) {
    let kv = context.connect().await.kv();
    let names =
        ["a/1", "a/2", "a/_", "a/%", "a/B", "a/b", "a0", "b"].map(|name| context.name(name));
    for name in names.iter().rev() {
        kv.put(name, "").await.expect("the write succeeds");
    }
    let listed = async |prefix: &str| {
        let entries = kv.list(&context.name(prefix)).await.expect("a response");
        entries.into_iter().map(|entry| entry.key).collect::<Vec<_>>()
    };
    let mut under: Vec<String> = names[..6].to_vec();
    under.sort();
    assert_eq!(listed("a/").await, under);
    assert_eq!(listed("a/_").await, [context.name("a/_")], "`_` is not a wildcard");
    assert_eq!(listed("a/%").await, [context.name("a/%")], "`%` is not a wildcard");
    assert_eq!(listed("").await.len(), names.len());
    assert!(listed("c").await.is_empty());
}

pub(super) async fn keys_are_listed_in_pages(context: CaseContext) {
    let althing = context.connect().await;
    let kv = althing.kv();
    let has_expiry = context.guarantees().has_expiring_entries;
    let mut expected = Vec::new();
    for name in ["a/", "a/ ", "a/%", "a/1", "a/1 ", "a/1/x", "a/B", "a/_", "a/b", "a/é", "a/🦀"]
    {
        let key = context.name(name);
        let expires = has_expiry && name == "a/B";
        let write = Write { ttl: expires.then_some(10 * TEST_TIMEOUT), ..Write::put(&key, "v") };
        let revision = kv.write(write).await.expect("a response").expect("it is written");
        expected.push(althing::kv::ListedKey { key, revision, expires });
    }
    for outside in ["a", "a0"] {
        kv.put(&context.name(outside), "").await.expect("the write succeeds");
    }
    // On etcd, these are keys between the others.
    let mut guards = Vec::new();
    for name in ["a/2", "a/3", "a/4"] {
        guards.push(althing.lock(&context.name(name)).acquire().await.expect("it is free"));
    }
    for limit in [1, 2, 100] {
        let mut page = Page::new(context.name("a/"), limit);
        for chunk in expected.chunks(limit) {
            assert_eq!(kv.list_keys(&page).await.expect("a response"), chunk);
            page = page.after(&chunk[chunk.len() - 1].key);
        }
        assert_eq!(kv.list_keys(&page).await.expect("a response"), []);
    }
    let from = async |after| kv.list_keys(&Page::new(context.name("a/"), 1).after(after)).await;
    assert_eq!(from(context.name("A")).await.expect("a response"), expected[..1]);
    assert_eq!(from(context.name("b")).await.expect("a response"), []);
    assert_eq!(from("\0".to_owned()).await.expect_err("it is no name").kind(), ErrorKind::Input);
}

pub(super) async fn each_write_of_a_batch_has_its_own_condition(context: CaseContext) {
    let althing = context.connect().await;
    let keys = ["d", "c", "b", "a"].map(|it| context.name(it));
    let old = althing.kv().put(&keys[1], "old").await.expect("the write succeeds");
    let deleted = althing.kv().put(&keys[2], "old").await.expect("the write succeeds");
    let writes = [
        Write::put(&keys[0], [0, 255]).if_absent(),
        Write::put(&keys[1], "new").if_absent(),
        Write::delete(&keys[2]).if_revision(deleted),
        Write::put(&keys[3], ""),
    ];
    let written = althing.engine().write_each(&writes).await;
    let written = Vec::from_iter(written.into_iter().map(|it| it.expect("a response")));
    let [Written::Done(first), Written::Refused, Written::Done(_), Written::Done(last)] =
        written[..]
    else {
        panic!("{written:?}");
    };
    let found = althing.engine().read_each(&keys).await.into_iter();
    let found = found.map(|it| it.expect("a response").map(|it| (it.value, it.revision)));
    assert_eq!(
        Vec::from_iter(found),
        [Some((vec![0, 255], first)), Some((b"old".to_vec(), old)), None, Some((vec![], last))]
    );
}

pub(super) async fn locks_are_not_listed_as_keys(context: CaseContext) {
    let althing = context.connect().await;
    let kv = althing.kv();
    let name = context.name("job");
    let state = format!("{name}/state");
    kv.put(&state, "done").await.expect("the write succeeds");
    let guard = althing.lock(&name).acquire().await.expect("the lock is free");
    let entries = kv.list(&name).await.expect("a response");
    assert_eq!(entries.into_iter().map(|entry| entry.key).collect::<Vec<_>>(), [&*state]);
    kv.delete(&state).await.expect("a response");
    guard.release().await.expect("the release succeeds");
}

pub(super) async fn a_key_with_a_ttl_expires(context: CaseContext) {
    let kv = context.connect().await.kv();
    let key = context.name("key");
    let write = Write::put(&key, "for a while").ttl(context.lease());
    if !context.guarantees().has_expiring_entries {
        assert_eq!(
            kv.write(write).await.expect_err("the engine does not support it").kind(),
            ErrorKind::Unsupported
        );
        does_not_apply("the engine refuses the feature");
    }
    let mut watch = kv.watch(&key);
    kv.write(write).await.expect("the write succeeds");
    assert_eq!(watch.changed().await.expect("a response").len(), 1);
    let gone =
        timeout(TEST_TIMEOUT, watch.changed()).await.expect("the key expires").expect("a response");
    assert_eq!(gone, [Change::Deleted(key.clone())]);
    assert_eq!(kv.get(&key).await.expect("a response"), None);
}

pub(super) async fn a_watch_reports_the_latest_state(context: CaseContext) {
    let one = context.connect().await.kv();
    let other = context.connect().await.kv();
    let prefix = context.name("dir/");
    let key = |name: &str| format!("{prefix}{name}");
    one.put(&key("a"), "1").await.expect("the write succeeds");
    let mut watch = other.watch(&prefix);
    let first = watch.changed().await.expect("a response");
    assert!(matches!(&first[..], [Change::Set(entry)] if entry.value == b"1"), "{first:?}");
    one.put(&context.name("elsewhere"), "").await.expect("the write succeeds");
    one.put(&key("a"), "2").await.expect("the write succeeds");
    let next =
        timeout(TEST_TIMEOUT, watch.changed()).await.expect("a notification").expect("a response");
    assert!(matches!(&next[..], [Change::Set(entry)] if entry.value == b"2"), "{next:?}");
    one.delete(&key("a")).await.expect("the delete succeeds");
    let last =
        timeout(TEST_TIMEOUT, watch.changed()).await.expect("a notification").expect("a response");
    assert_eq!(last, [Change::Deleted(key("a"))]);
}
