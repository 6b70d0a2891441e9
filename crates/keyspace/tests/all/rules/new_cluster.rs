//! Resetting a state for a new cluster.

use althing_core::{Index, NodeId};
use althing_keyspace::{Command, Keyspace, Member, Put, Range, Rejection};

fn put(keyspace: &mut Keyspace, index: u64, key: &str, value: &str) {
    let put = Put { key: key.into(), value: value.into(), ..Put::default() };
    keyspace.apply_command(Index(index), Command::Put(put)).expect("a valid put");
}

fn old_cluster() -> Keyspace {
    let mut keyspace = Keyspace::new();
    put(&mut keyspace, 1, "a", "1");
    put(&mut keyspace, 2, "a", "2");
    let member = Member {
        id: NodeId::new(7).expect("not zero"),
        name: "old".to_owned(),
        peer_urls: Vec::new(),
        client_urls: Vec::new(),
    };
    keyspace.apply_command(Index(3), Command::PublishMember(member)).expect("a valid member");
    keyspace
}

fn read(keyspace: &Keyspace, revision: i64) -> Result<Vec<u8>, Rejection> {
    let range = Range { key: "a".into(), revision, ..Range::default() };
    let reply = keyspace.range(&range)?;
    Ok(reply.kvs[0].value.as_bytes().to_vec())
}

#[test]
fn a_new_cluster_keeps_the_keys_and_skips_revisions() {
    let mut keyspace = old_cluster();
    keyspace.reset_for_new_cluster(1000).expect("no overflow");
    assert_eq!(keyspace.revision(), 1003);
    assert!(keyspace.members().is_empty());
    assert_eq!(read(&keyspace, 0).expect("it exists"), b"2");
    assert_eq!(read(&keyspace, 1002), Err(Rejection::Compacted));
    assert!(keyspace.events_since(3).is_err(), "a watch from the old cluster fails");
    put(&mut keyspace, 4, "a", "3");
    assert_eq!(keyspace.revision(), 1004);
    assert_eq!(read(&keyspace, 1003).expect("the new cluster's first revision"), b"2");
}

#[test]
fn a_new_cluster_without_a_revision_bump_keeps_its_history() {
    let mut keyspace = old_cluster();
    keyspace.reset_for_new_cluster(0).expect("no overflow");
    assert_eq!(keyspace.revision(), 3);
    assert!(keyspace.members().is_empty());
    assert_eq!(read(&keyspace, 2).expect("the history is kept"), b"1");
}

#[test]
fn the_reset_is_deterministic() {
    let mut one = old_cluster();
    let mut other = old_cluster();
    one.reset_for_new_cluster(5).expect("no overflow");
    other.reset_for_new_cluster(5).expect("no overflow");
    assert_eq!(one.hash(), other.hash());
    other.reset_for_new_cluster(1).expect("no overflow");
    assert_ne!(one.hash(), other.hash());
}
