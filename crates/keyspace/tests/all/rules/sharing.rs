//! When a stored value shares the memory of its log entry, and when it is copied.

use althing_keyspace::{Command, Keyspace, Operation, Put, Range, Txn};
use bytes::Bytes;

fn apply(keyspace: &mut Keyspace, command: &Command) -> Bytes {
    let mut entry = Vec::new();
    command.encode(&mut entry);
    let entry = Bytes::from(entry);
    let outcome = keyspace.apply_within_key_limit(keyspace.applied().next(), &entry, true, 100);
    outcome.expect("the command is short").expect("the command is valid");
    entry
}

fn put(key: &str, size: usize) -> Put {
    Put::new(key, vec![b'v'; size])
}

fn txn(success: &[Put], failure: &[Put]) -> Command {
    let operations = |puts: &[Put]| puts.iter().cloned().map(Operation::Put).collect();
    let success = operations(success);
    let failure = operations(failure);
    Command::Txn(Txn { success, failure, ..Txn::default() })
}

fn compact(keyspace: &mut Keyspace) {
    apply(keyspace, &Command::Compact { revision: keyspace.revision() });
    while keyspace.sweep(1) {}
}

#[test]
fn a_value_that_fills_its_entry_is_never_copied() {
    let mut keyspace = Keyspace::new();
    let entry = apply(&mut keyspace, &Command::Put(put("a", 1000)));
    apply(&mut keyspace, &Command::Put(put("b", 1)));
    compact(&mut keyspace);
    let read = keyspace.range(&Range::key("a")).expect("a read of the present");
    assert!(entry.as_ptr_range().contains(&read.kvs[0].value.as_bytes().as_ptr()));
}

#[test]
fn a_small_value_does_not_keep_a_large_entry_in_memory() {
    let mut keyspace = Keyspace::new();
    let entry = apply(&mut keyspace, &txn(&[put("a", 10)], &[put("b", 1000)]));
    assert!(entry.is_unique(), "the large value was not stored");
}

#[test]
fn a_compaction_releases_the_entry_of_a_transaction() {
    let mut keyspace = Keyspace::new();
    let puts = [put("kept", 10), put("replaced later", 10), put("large", 1000)];
    let entry = apply(&mut keyspace, &txn(&puts, &[]));
    assert!(!entry.is_unique(), "the values share the entry");
    apply(&mut keyspace, &Command::Put(Put { ignore_value: true, ..put("kept", 0) }));
    apply(&mut keyspace, &Command::Put(put("large", 1)));
    let revision = keyspace.revision();
    apply(&mut keyspace, &Command::Put(put("replaced later", 1)));
    apply(&mut keyspace, &Command::Compact { revision });
    assert!(entry.is_unique());
    let read = keyspace.range(&Range { revision, ..Range::all() }).expect("it is not compacted");
    let sizes: Vec<usize> = read.kvs.iter().map(|kv| kv.value.len()).collect();
    assert_eq!(sizes, [10, 1, 10]);
}
