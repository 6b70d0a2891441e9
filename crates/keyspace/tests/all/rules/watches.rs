//! Watch events.

use althing_keyspace::{Command, Key, KeyRange, Keyspace, Operation, Put, Rejection};

use super::{apply, compact, erase, put, run, txn, write};

/// Formats each event as its revision, its key, and the old and new value.
fn events(keyspace: &Keyspace, revision: i64) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let writes = keyspace.events_since(revision).expect("the revision is not compacted");
    writes
        .filter_map(|write_ref| {
            let event = write_ref.event(true)?;
            let before = event.previous.map_or_else(|| "-".into(), |kv| text(kv.value.as_bytes()));
            let after = if event.is_delete { "-".into() } else { text(event.kv.value.as_bytes()) };
            let key = text(write_ref.key().as_bytes());
            Some(format!("{} {key} {before}>{after}", write_ref.revision()))
        })
        .collect()
}

fn range(key: &str, range_end: &str) -> Option<KeyRange> {
    KeyRange::new(key.into(), range_end.into())
}

#[test]
fn every_event_is_returned_once_and_in_order() {
    let mut keyspace = Keyspace::new();
    write(&mut keyspace, "a", "1");
    write(&mut keyspace, "b", "1");
    run(&mut keyspace, txn(vec![Operation::Put(put("b", "2")), Operation::Put(put("a", "2"))]))
        .expect("the transaction is valid");
    erase(&mut keyspace, "a", "c");
    let all = ["2 a ->1", "3 b ->1", "4 b 1>2", "4 a 1>2", "5 a 2>-", "5 b 2>-"];
    assert_eq!(events(&keyspace, 0), all);
    assert_eq!(events(&keyspace, 4), all[2..]);
    assert_eq!(events(&keyspace, 6), [""; 0]);
}

#[test]
fn a_watch_may_begin_at_the_compacted_revision_but_not_before() {
    let mut keyspace = Keyspace::new();
    write(&mut keyspace, "a", "1");
    write(&mut keyspace, "a", "2");
    erase(&mut keyspace, "a", "");
    write(&mut keyspace, "a", "3");
    compact(&mut keyspace, 4).expect("the revision exists");
    while keyspace.sweep(1) {}
    let refused = keyspace.events_since(3).map(|_| ());
    assert_eq!(refused, Err(Rejection::Compacted));
    assert_eq!(events(&keyspace, 4), ["4 a ->-", "5 a ->3"]);
    compact(&mut keyspace, 5).expect("the revision exists");
    while keyspace.sweep(1) {}
    assert_eq!(events(&keyspace, 5), ["5 a ->3"]);
}

#[test]
fn lease_expiry_produces_delete_events() {
    let mut keyspace = Keyspace::new();
    apply(&mut keyspace, Command::LeaseGrant { id: 1, ttl: 5 }).expect("the ID is unused");
    for key in ["b", "a"] {
        let put = Put { lease: 1, ..put(key, "1") };
        apply(&mut keyspace, Command::Put(put)).expect("the lease is there");
    }
    apply(&mut keyspace, Command::LeaseExpire { ids: vec![1] }).expect("it exists");
    assert_eq!(events(&keyspace, 4), ["4 a 1>-", "4 b 1>-"]);
}

#[test]
fn a_key_range_contains_the_keys_that_a_read_returns() {
    let one = range("b", "");
    let some = range("b", "d");
    let rest = range("b", "\0");
    for (key, expected) in [
        ("a", [false, false, false]),
        ("b", [true, true, true]),
        ("b\0", [false, true, true]),
        ("d", [false, false, true]),
        ("\u{7f}", [false, false, true]),
    ] {
        let holds = |range: &Option<KeyRange>| {
            range.as_ref().expect("the range is not empty").contains(&Key::from(key))
        };
        assert_eq!([holds(&one), holds(&some), holds(&rest)], expected, "{key}");
    }
    assert_eq!((range("b", "b"), range("b", "a")), (None, None), "empty ranges are rejected");
}
