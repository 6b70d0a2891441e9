//! Commands that are unknown or long.

use althing_consensus::ProposalId;
use althing_core::{Configuration, Index, Payload};
use althing_keyspace::{DeleteRange, KeyRange, Put};
use althing_replication::runtime::ProposedCommand;
use althing_storage::SnapshotTurns;
use tokio::sync::{oneshot, watch};

use super::*;
use crate::tests::{node, node_info};

const KEYS: usize = long_command::INLINE_KEYS_MAX + 1;

fn id(index: u64) -> LogId {
    LogId { ballot: Ballot::unvoted(1), index: Index(index) }
}

fn store(keyspace: Keyspace) -> (KeyStore, Progress<Outcome>) {
    let second = Duration::from_secs(1);
    let turns = SnapshotTurns::new(node(1), 0, &Configuration::default());
    let progress = Progress::new(id(keyspace.applied().0), second, turns);
    let shared = Shared::new(node_info(), watch::channel(false).1, keyspace);
    (KeyStore::new(Arc::new(shared), second), progress)
}

#[test]
fn a_command_of_a_newer_version_stops_the_node_but_a_malformed_one_does_not() {
    let truncated_put = [1, 1];
    let unknown_command = [1, 200];
    let unknown_version = [200, 1];
    for (command, stops) in
        [(truncated_put, false), (unknown_command, true), (unknown_version, true)]
    {
        let payload = Payload::Command([&[0; 16][..], &command].concat().into());
        let (mut store, mut progress) = store(Keyspace::new());
        let applied = store.apply(Time::ZERO, [Entry { id: id(1), payload }].iter(), &mut progress);
        let has_stopped = matches!(applied, Err(NodeError::UnknownCommand(_)));
        assert_eq!((has_stopped, progress.applied == id(0)), (stops, stops), "{command:?}");
    }
}

#[tokio::test]
async fn a_long_delete_takes_effect_in_one_step() {
    let mut keyspace = Keyspace::new();
    for number in 0..KEYS {
        let put = Command::Put(Put::new(format!("k{number}").as_str(), ""));
        keyspace.apply_command(keyspace.applied().next(), put).expect("a valid put");
    }
    let entry = |number, command| {
        let command =
            keyspace.authorize(&Principal::Anonymous, &command).expect("there are no users");
        let bytes = ProposedCommand::encode(node(1), ProposalId(number), |it| command.encode(it));
        Entry { id: id(KEYS as u64 + number), payload: Payload::Command(bytes) }
    };
    let delete = DeleteRange { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let entries =
        [entry(1, Command::DeleteRange(delete)), entry(2, Command::Put(Put::new("k0", "")))];
    let (mut store, mut progress) = store(keyspace);
    let shared = Arc::clone(&store.shared);
    let outcomes = [1, 2].map(|number| {
        let (respond, outcome) = oneshot::channel();
        progress.proposals.park(Time::ZERO, ProposalId(number), Arc::new([]), respond);
        outcome
    });
    store.apply(Time::ZERO, entries.iter(), &mut progress).expect("nothing fails");
    store.abandon();
    assert!(store.finished().await.is_none());
    store.apply(Time::ZERO, entries.iter(), &mut progress).expect("nothing fails");
    assert_eq!(shared.keyspace().key_count(), KEYS, "readers see the old state");
    let mailbox = Arc::default();
    let _watches =
        [(1, "k5", ""), (2, "a", "k0"), (3, "k5x", ""), (4, "a", "z")].map(|(id, key, end)| {
            let range = KeyRange::new(key.into(), end.into()).expect("not empty");
            shared.watches.subscribe(&range, id, &mailbox)
        });

    let finished = store.finished().await.expect("the delete was running");
    store.finish(Time::ZERO, finished, &mut progress).expect("nothing fails");
    assert_eq!(shared.keyspace().key_count(), 0);
    let revision = shared.keyspace().revision();
    assert_eq!(mailbox.take(), [(1, revision), (4, revision)].into());
    store.apply(Time::ZERO, entries[1..].iter(), &mut progress).expect("nothing fails");
    assert_eq!(shared.keyspace().key_count(), 1, "the put follows the delete");
    for mut outcome in outcomes {
        assert!(matches!(outcome.try_recv(), Ok(Ok(Ok(_)))));
    }
}
