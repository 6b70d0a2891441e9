use althing::{Change, ErrorKind, Write};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{Site, TEST_TIMEOUT};

pub(super) async fn a_key_holds_what_was_written_last(site: Site) {
    let (one, other) = (site.connect().await.kv(), site.connect().await.kv());
    let key = site.name("key");
    assert_eq!(one.get(&key).await.expect("an answer"), None);
    let every_byte: Vec<u8> = (0..=255).collect();
    for value in [&b"one"[..], b"", &every_byte, &[7; 100_000]] {
        let revision = one.put(&key, value).await.expect("it is written");
        let entry = other.get(&key).await.expect("an answer").expect("it is there");
        assert_eq!((&*entry.key, &*entry.value, entry.revision), (&*key, value, revision));
    }
    one.delete(&key).await.expect("it is deleted");
    one.delete(&key).await.expect("that it is gone is no error");
    assert_eq!(other.get(&key).await.expect("an answer"), None);
}

pub(super) async fn a_condition_decides_who_writes(site: Site) {
    const TASKS: u64 = 4;
    const ROUNDS: u64 = 5;
    let kv = site.connect().await.kv();
    let key = site.name("counter");
    let zero = kv.write(Write::put(&key, "0").if_revision(0)).await.expect("an answer");
    assert_eq!(zero, None, "that there is none is another condition");
    let first = kv.write(Write::put(&key, "0").if_absent()).await.expect("an answer");
    let first = first.expect("there was nothing");
    assert_eq!(kv.write(Write::put(&key, "9").if_absent()).await.expect("an answer"), None);
    assert_eq!(
        kv.write(Write::delete(&key).if_revision(first + 1)).await.expect("an answer"),
        None
    );
    let add = async || {
        for _ in 0..ROUNDS {
            loop {
                let entry = kv.get(&key).await.expect("an answer").expect("it is there");
                let count: u64 =
                    String::from_utf8(entry.value).expect("a number").parse().expect("one");
                let write = Write::put(&key, (count + 1).to_string()).if_revision(entry.revision);
                if kv.write(write).await.expect("an answer").is_some() {
                    break;
                }
            }
        }
    };
    join_all((0..TASKS).map(|_| add())).await;
    let entry = kv.get(&key).await.expect("an answer").expect("it is there");
    assert_eq!(entry.value, (TASKS * ROUNDS).to_string().as_bytes(), "a write was lost");
    let deleted =
        kv.write(Write::delete(&key).if_revision(entry.revision)).await.expect("an answer");
    assert!(deleted.is_some());
    let gone =
        kv.write(Write::put(&key, "1").if_revision(entry.revision)).await.expect("an answer");
    assert_eq!(gone, None, "what is gone has no revision");
}

pub(super) async fn revisions_grow_also_over_a_deletion(site: Site) {
    let kv = site.connect().await.kv();
    let key = site.name("key");
    let mut last = 0;
    for _ in 0..3 {
        for value in ["a", "a"] {
            let revision = kv.put(&key, value).await.expect("it is written");
            assert!(revision > last, "{revision} after {last}");
            last = revision;
        }
        kv.delete(&key).await.expect("it is deleted");
    }
}

pub(super) async fn keys_are_listed_by_their_beginning(site: Site) {
    let kv = site.connect().await.kv();
    let names = ["a/1", "a/2", "a/_", "a/%", "a/B", "a/b", "a0", "b"].map(|name| site.name(name));
    for name in names.iter().rev() {
        kv.put(name, "").await.expect("it is written");
    }
    let listed = async |prefix: &str| {
        let entries = kv.list(&site.name(prefix)).await.expect("an answer");
        entries.into_iter().map(|entry| entry.key).collect::<Vec<_>>()
    };
    let mut under: Vec<String> = names[..6].to_vec();
    under.sort();
    assert_eq!(listed("a/").await, under);
    assert_eq!(listed("a/_").await, [site.name("a/_")], "no letter stands for others");
    assert_eq!(listed("a/%").await, [site.name("a/%")], "no letter stands for others");
    assert_eq!(listed("").await.len(), names.len());
    assert!(listed("c").await.is_empty());
}

pub(super) async fn a_lock_is_no_entry(site: Site) {
    let althing = site.connect().await;
    let (kv, name) = (althing.kv(), site.name("job"));
    let state = format!("{name}/state");
    kv.put(&state, "done").await.expect("it is written");
    let guard = althing.lock(&name).acquire().await.expect("it is free");
    let entries = kv.list(&name).await.expect("an answer");
    assert_eq!(entries.into_iter().map(|entry| entry.key).collect::<Vec<_>>(), [&*state]);
    kv.delete(&state).await.expect("an answer");
    guard.release().await.expect("it was held");
}

pub(super) async fn an_entry_ends_by_itself(site: Site) {
    let kv = site.connect().await.kv();
    let key = site.name("key");
    let write = Write::put(&key, "for a while").for_only(site.lease());
    if !site.guarantees().has_expiring_entries {
        assert_eq!(kv.write(write).await.expect_err("it cannot").kind(), ErrorKind::Unsupported);
        return;
    }
    let mut watch = kv.watch(&key);
    kv.write(write).await.expect("it is written");
    assert_eq!(watch.next().await.expect("an answer").len(), 1);
    let gone = timeout(TEST_TIMEOUT, watch.next()).await.expect("it ends").expect("an answer");
    assert_eq!(gone, [Change::Deleted(key.clone())]);
    assert_eq!(kv.get(&key).await.expect("an answer"), None);
}

pub(super) async fn a_watch_tells_the_latest(site: Site) {
    let (one, other) = (site.connect().await.kv(), site.connect().await.kv());
    let prefix = site.name("dir/");
    let key = |name: &str| format!("{prefix}{name}");
    one.put(&key("a"), "1").await.expect("it is written");
    let mut watch = other.watch(&prefix);
    let first = watch.next().await.expect("an answer");
    assert!(matches!(&first[..], [Change::Set(entry)] if entry.value == b"1"), "{first:?}");
    one.put(&site.name("elsewhere"), "").await.expect("it is written");
    one.put(&key("a"), "2").await.expect("it is written");
    let next = timeout(TEST_TIMEOUT, watch.next()).await.expect("it is told").expect("an answer");
    assert!(matches!(&next[..], [Change::Set(entry)] if entry.value == b"2"), "{next:?}");
    one.delete(&key("a")).await.expect("it is deleted");
    let last = timeout(TEST_TIMEOUT, watch.next()).await.expect("it is told").expect("an answer");
    assert_eq!(last, [Change::Deleted(key("a"))]);
}
