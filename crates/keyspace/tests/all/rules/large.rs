//! Ranges of thousands of keys, which the tree counts and deletes by whole leaves.

use std::convert::Infallible;

use althing_keyspace::{
    Command, DeleteRange, Event, Key, Keyspace, Operation, Put, Range, Rejection, Reply,
    SnapshotDecoder, SortOrder, Txn,
};

const KEYS: usize = 5000;

fn key(number: usize) -> Key {
    format!("k{number:05}").as_str().into()
}

fn apply(keyspace: &mut Keyspace, command: Command) -> Result<Reply, Rejection> {
    keyspace.apply_command(keyspace.applied().next(), command)
}

fn delete(from: usize, to: usize) -> DeleteRange {
    DeleteRange { key: key(from), range_end: key(to), prev_kv: false }
}

/// Every tenth key has a lease.
fn filled() -> Keyspace {
    let mut keyspace = Keyspace::new();
    apply(&mut keyspace, Command::LeaseGrant { id: 1, ttl: 9 }).expect("a new lease");
    for number in 0..KEYS {
        let put = Put { lease: i64::from(number % 10 == 0), ..Put::new(key(number), "v") };
        apply(&mut keyspace, Command::Put(put)).expect("a valid put");
    }
    keyspace
}

/// Returns a copy in which every tombstone and change is stored separately.
fn restored(keyspace: &Keyspace) -> Keyspace {
    let mut decoder = SnapshotDecoder::new();
    let Ok(()) = keyspace.snapshot().write::<Infallible>(&mut |block| {
        decoder.feed(block).expect("the snapshot is valid");
        Ok(())
    });
    decoder.finish().expect("the snapshot is complete")
}

fn events(keyspace: &Keyspace, revision: i64) -> Vec<Event> {
    let writes = keyspace.events_since(revision).expect("it is not compacted");
    writes.map(|write| write.event(true).expect("the version is stored")).collect()
}

#[test]
fn a_large_delete_has_one_event_per_key_and_is_swept_completely() {
    let mut keyspace = filled();
    apply(&mut keyspace, Command::DeleteRange(delete(2000, 2005))).expect("a valid delete");
    apply(&mut keyspace, Command::DeleteRange(delete(7, KEYS - 7))).expect("a valid delete");
    let revision = keyspace.revision();
    let deleted = events(&keyspace, revision).into_iter().map(|event| event.kv.key);
    assert!(deleted.eq((7..2000).chain(2005..KEYS - 7).map(key)));
    assert_eq!(keyspace.lease(1).map(|lease| lease.keys().len()), Some(1));
    apply(&mut keyspace, Command::Put(Put::new(key(3000), "again"))).expect("a valid put");
    let mut copy = restored(&keyspace);
    assert!(keyspace.snapshot().writes().iter().eq(copy.snapshot().writes().iter()));
    for revision in [revision, revision + 1] {
        for store in [&mut keyspace, &mut copy] {
            apply(store, Command::Compact { revision }).expect("the revision exists");
            while store.sweep(100) {}
        }
        assert_eq!(events(&keyspace, revision), events(&copy, revision));
        assert_eq!(keyspace.hash(), copy.hash());
        assert_eq!(keyspace.size_bytes(), restored(&keyspace).size_bytes());
    }
    assert_eq!(keyspace.count_keys(&key(0), &key(KEYS), usize::MAX), 15);
}

#[test]
fn a_failed_transaction_restores_the_keys_of_a_large_delete() {
    let mut keyspace = filled();
    let state = |it: &Keyspace| (it.range(&Range::all()), it.size_bytes(), events(it, 2));
    let before = state(&keyspace);
    // The check for duplicate keys misses a delete without an end.
    let delete = DeleteRange { range_end: "\0".into(), ..delete(1, 2) };
    let put = Put { ignore_value: true, ..Put::new(key(1), "") };
    let success = vec![Operation::DeleteRange(delete), Operation::Put(put)];
    let outcome = apply(&mut keyspace, Command::Txn(Txn { success, ..Txn::default() }));
    assert_eq!(outcome, Err(Rejection::KeyNotFound));
    assert!(state(&keyspace) == before);
    assert_eq!(keyspace.lease(1).map(|lease| lease.keys().len()), Some(KEYS / 10));
}

#[test]
fn a_page_is_cheap_and_counts_its_whole_range_at_any_revision() {
    let mut keyspace = filled();
    let revision = keyspace.revision();
    apply(&mut keyspace, Command::DeleteRange(delete(0, 3))).expect("a valid delete");
    let page = Range { limit: 1, ..Range::all() };
    for (range, first, count) in [
        (page.clone(), 3, KEYS - 3),
        (Range { revision, ..page.clone() }, 0, KEYS),
        (Range { sort_order: SortOrder::Descend, ..page.clone() }, KEYS - 1, KEYS - 3),
    ] {
        let reply = keyspace.range(&range).expect("the read is valid");
        assert_eq!((&reply.kvs[0].key, reply.count), (&key(first), count as i64));
        assert!(keyspace.read_cost(&range, usize::MAX) < 100, "{range:?}");
    }
    for range in [Range { min_mod_revision: 9, ..page.clone() }, Range { revision: 2, ..page }] {
        assert_eq!(keyspace.read_cost(&range, usize::MAX), KEYS, "{range:?}");
    }
}
