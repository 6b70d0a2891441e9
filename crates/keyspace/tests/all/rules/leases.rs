//! Leases and their attached keys.

use althing_keyspace::{
    Command, Keyspace, LEASE_SECONDS_MAX, Operation, Put, Range, Rejection, Reply,
};

use super::{apply, erase, found, put, run, txn, write};

fn grant(keyspace: &mut Keyspace, id: i64, ttl: i64) -> Result<Reply, Rejection> {
    apply(keyspace, Command::LeaseGrant { id, ttl })
}

fn revoke(keyspace: &mut Keyspace, id: i64) -> Result<Reply, Rejection> {
    apply(keyspace, Command::LeaseRevoke { id })
}

fn attached(key: &str, lease: i64) -> Put {
    Put { lease, ..put(key, "tied") }
}

fn keys_of(keyspace: &Keyspace, id: i64) -> Vec<String> {
    let lease = keyspace.lease(id).expect("the lease exists");
    lease.keys().map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()).collect()
}

/// Returns a keyspace with keys a and b on lease 1, c on lease 2, and d without a lease.
fn two_leases() -> Keyspace {
    let mut keyspace = Keyspace::new();
    for id in [1, 2] {
        grant(&mut keyspace, id, 10).expect("the ID is unused");
    }
    for (key, lease) in [("a", 1), ("b", 1), ("c", 2), ("d", 0)] {
        apply(&mut keyspace, Command::Put(attached(key, lease))).expect("the lease is there");
    }
    keyspace
}

#[test]
fn grants_and_checkpoints_create_no_revision() {
    let mut keyspace = Keyspace::new();
    let granted = grant(&mut keyspace, 7, 60);
    assert_eq!(granted, Ok(Reply::LeaseGrant { id: 7, ttl: 60, revision: 1 }));
    let remaining = vec![(7, 30), (8, 30)];
    apply(&mut keyspace, Command::LeaseCheckpoint { remaining }).expect("one of them is there");
    let lease = keyspace.lease(7).expect("the lease exists");
    assert_eq!((lease.ttl(), lease.remaining(), keyspace.revision()), (60, 30, 1));
}

#[test]
fn a_lease_needs_a_unique_id_and_a_bounded_ttl() {
    let mut keyspace = Keyspace::new();
    assert_eq!(grant(&mut keyspace, 0, 5), Err(Rejection::LeaseNotFound));
    assert_eq!(grant(&mut keyspace, 1, LEASE_SECONDS_MAX + 1), Err(Rejection::LeaseTooLong));
    assert!(grant(&mut keyspace, 1, LEASE_SECONDS_MAX).is_ok());
    assert_eq!(grant(&mut keyspace, 1, 5), Err(Rejection::LeaseExists));
    assert_eq!(grant(&mut keyspace, 2, -3), Ok(Reply::LeaseGrant { id: 2, ttl: 1, revision: 1 }));
}

#[test]
fn all_keys_of_a_lease_are_deleted_at_one_revision() {
    let mut keyspace = two_leases();
    assert_eq!(keyspace.revision(), 5);
    assert_eq!(revoke(&mut keyspace, 1), Ok(Reply::LeaseRevoke { id: 1, revision: 6 }));
    assert_eq!(found(&keyspace, &Range::all()), ["c=tied 4/4/1", "d=tied 5/5/1"]);
    assert_eq!(revoke(&mut keyspace, 1), Err(Rejection::LeaseNotFound));
    let put = Command::Put(attached("e", 1));
    assert_eq!(apply(&mut keyspace, put), Err(Rejection::LeaseNotFound));
}

#[test]
fn each_expired_lease_gets_a_separate_revision() {
    let mut keyspace = two_leases();
    let expire = |ids: &[i64]| Command::LeaseExpire { ids: ids.to_vec() };
    apply(&mut keyspace, expire(&[2, 9, 1])).expect("unknown leases are skipped");
    assert_eq!((keyspace.revision(), keyspace.key_count(), keyspace.leases().len()), (7, 1, 0));
    apply(&mut keyspace, expire(&[1, 2])).expect("both are skipped");
    assert_eq!(keyspace.revision(), 7);
}

#[test]
fn a_lease_without_keys_leaves_no_revision_behind() {
    let mut keyspace = Keyspace::new();
    grant(&mut keyspace, 1, 5).expect("the ID is unused");
    assert_eq!(revoke(&mut keyspace, 1), Ok(Reply::LeaseRevoke { id: 1, revision: 1 }));
}

#[test]
fn a_key_is_attached_to_the_lease_of_its_last_put() {
    let mut keyspace = two_leases();
    apply(&mut keyspace, Command::Put(attached("a", 2))).expect("the lease is there");
    assert_eq!(
        (keys_of(&keyspace, 1), keys_of(&keyspace, 2)),
        (vec!["b".into()], ["a", "c"].map(Into::into).to_vec())
    );
    write(&mut keyspace, "b", "free");
    erase(&mut keyspace, "c", "");
    assert_eq!(keys_of(&keyspace, 1), [""; 0]);
    assert_eq!(keys_of(&keyspace, 2), ["a"]);
    let keeps = Put { ignore_lease: true, ..put("a", "still tied") };
    apply(&mut keyspace, Command::Put(keeps)).expect("the key is there");
    assert_eq!(keys_of(&keyspace, 2), ["a"]);
}

#[test]
fn a_rolled_back_transaction_attaches_no_keys() {
    let mut keyspace = two_leases();
    let before = keyspace.hash();
    let size = keyspace.size_bytes();
    let fails_late = Put { ignore_value: true, ..put("d", "") };
    let operations = vec![
        Operation::Put(attached("a", 2)),
        Operation::Put(attached("new", 1)),
        Operation::DeleteRange(super::delete("c", "e")),
        Operation::Txn(txn(vec![Operation::Put(fails_late)])),
    ];
    let outcome = run(&mut keyspace, txn(operations));
    assert_eq!(outcome, Err(Rejection::DuplicateKey), "validation rejects it");
    let deletes = Operation::DeleteRange(super::delete("d", "\0"));
    let operations = vec![
        Operation::Put(attached("a", 2)),
        Operation::Put(attached("new", 1)),
        Operation::Txn(txn(vec![deletes])),
        Operation::Txn(txn(vec![Operation::Put(Put { ignore_value: true, ..put("d", "") })])),
    ];
    assert_eq!(run(&mut keyspace, txn(operations)), Err(Rejection::KeyNotFound));
    assert_eq!(keys_of(&keyspace, 1), ["a", "b"]);
    assert_eq!(keys_of(&keyspace, 2), ["c"]);
    assert_eq!(keyspace.size_bytes(), size);
    keyspace.skip_entry(keyspace.applied().next());
    assert_ne!(keyspace.hash(), before, "the applied index is hashed");
}

#[test]
fn the_memory_of_leases_is_counted_and_given_back() {
    let mut keyspace = Keyspace::new();
    let empty = keyspace.size_bytes();
    grant(&mut keyspace, 1, 5).expect("the ID is unused");
    let granted = keyspace.size_bytes();
    assert!(granted > empty);
    write(&mut keyspace, "a", "tied");
    let written = keyspace.size_bytes();
    apply(&mut keyspace, Command::Put(attached("a", 1))).expect("the lease is there");
    erase(&mut keyspace, "a", "");
    write(&mut keyspace, "a", "");
    let revision = keyspace.revision();
    assert!(apply(&mut keyspace, Command::Compact { revision }).is_ok());
    while keyspace.sweep(100) {}
    assert!(keyspace.size_bytes() <= written);
    revoke(&mut keyspace, 1).expect("it exists");
    assert_eq!(written - granted + empty, keyspace.size_bytes() + "tied".len() as u64);
}
