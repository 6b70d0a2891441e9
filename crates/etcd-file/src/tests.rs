//! Round trips and damaged files. `crates/cli/tests/cli/import.rs` checks the format against etcd.

use std::io::Write as _;

use althing_core::Index;
use althing_keyspace::{
    AuthChange, Command, DeleteRange, Importer, KeyValue, Keyspace, PasswordHash, Put, StoredWrite,
};

use super::*;

/// Returns a state with rewritten, deleted, leased and large keys, a compaction and a user.
fn keyspace(keys: usize) -> Keyspace {
    let mut commands = vec![Command::LeaseGrant { id: -7, ttl: 60 }];
    commands.push(Command::LeaseGrant { id: 7, ttl: 90 });
    for round in 0..3 {
        commands.extend((0..keys).map(|number| {
            let size = if number % 500 == 3 { 9000 } else { round };
            let put = Put::new(format!("key {number}").as_str(), vec![b'v'; size]);
            Command::Put(Put { lease: [0, 7, -7][number % 3], ..put })
        }));
        let key = "key 1".into();
        let range_end = "key 2".into();
        commands.push(Command::DeleteRange(DeleteRange { key, range_end, ..Default::default() }));
    }
    // The revision of the first delete, whose tombstones must survive.
    commands.push(Command::Compact { revision: keys as i64 + 2 });
    let password = Some(PasswordHash::new("$argon2id$hash"));
    commands.push(Command::Auth(AuthChange::UserAdd { name: "reader".into(), password }));
    let mut keyspace = Keyspace::new();
    for (index, command) in (1..).zip(commands) {
        keyspace.apply_command(Index(index), command).expect("the command is valid");
    }
    keyspace
}

fn export(keyspace: &Keyspace) -> Vec<u8> {
    let snapshot = keyspace.snapshot();
    let mut file = Vec::new();
    let export = Export::new(&snapshot);
    export.write(&mut file).expect("writing to memory succeeds");
    assert_eq!(file.len() as u64, export.size());
    file
}

fn load(bytes: &[u8]) -> Result<Keyspace, Error> {
    let mut file = tempfile::tempfile()?;
    file.write_all(bytes)?;
    let has_checksum = !bytes.len().is_multiple_of(512);
    let open = if has_checksum { Database::open } else { Database::open_unverified };
    Ok(open(file)?.load()?.keyspace)
}

#[test]
fn an_export_is_imported_with_its_history_leases_and_users() {
    // 6,000 keys need two levels of branches.
    for original in [Keyspace::new(), keyspace(4), keyspace(6000)] {
        let imported = load(&export(&original)).expect("the file is valid");
        let contents = |keyspace: &Keyspace| {
            let snapshot = keyspace.snapshot();
            let leases: Vec<_> = keyspace.leases().map(|(id, it)| (id, it.clone())).collect();
            let since = keyspace.events_since(keyspace.compacted_revision()).expect("readable");
            let events: Vec<_> = since.map(|it| it.event(true)).collect();
            let keys = (snapshot.hash_of_keys(0), keyspace.revision(), keyspace.key_count());
            (keys, leases, events, keyspace.auth().clone())
        };
        assert!(contents(&imported) == contents(&original));
    }
    assert_eq!(users_without_etcd_password(keyspace(4).auth()), ["reader"]);
}

#[test]
fn a_damaged_file_fails_its_checksum_and_never_panics_without_one() {
    let database = export(&keyspace(4));
    let checksum = ring::digest::digest(&ring::digest::SHA256, &database);
    let snapshot = [&database, checksum.as_ref()].concat();
    assert!(load(&snapshot).is_ok());
    // The headers and elements are at the start of each page.
    for position in (0..database.len()).filter(|position| position % 4096 < 96) {
        for (file, must_fail) in [(&database, false), (&snapshot, position % 96 == 0)] {
            let mut wrong = file.clone();
            wrong[position] ^= 1 << (position % 8);
            assert!(load(&wrong).is_err() || !must_fail, "byte {position} was changed");
        }
    }
    for length in [0, 100, 4096, database.len() - 4096, database.len() + 5] {
        assert!(matches!(load(&snapshot[..length]), Err(Error::Damaged(_))), "{length} bytes");
    }
}

fn put(key: &str, [create_revision, mod_revision, version]: [i64; 3], lease: i64) -> StoredWrite {
    let key = key.into();
    let value = "value".into();
    let kv = KeyValue { key, create_revision, mod_revision, version, value, lease };
    StoredWrite { kv, sub: 0, is_delete: version == 0 }
}

#[test]
fn an_unfinished_compaction_and_a_lost_lease_are_imported_but_a_gap_is_not() {
    let mut importer = Importer::new(Some(9));
    let leftovers =
        [put("gone", [0, 3, 0], 0), put("kept", [2, 4, 2], 0), put("kept", [2, 8, 5], 7)];
    leftovers.into_iter().for_each(|write| importer.push(write).expect("in order"));
    assert!(importer.push(put("late", [5, 5, 1], 0)).is_err());
    let imported = importer.finish(&[], AuthState::default()).expect("consistent");
    assert_eq!((imported.keyspace.revision(), imported.keyspace.key_count()), (9, 1));
    assert_eq!(imported.detached, ["kept".into()]);
    let snapshot = imported.keyspace.snapshot();
    assert_eq!(snapshot.writes().iter().collect::<Vec<_>>(), [put("kept", [2, 8, 5], 0)]);

    importer.push(put("kept", [2, 10, 7], 0)).expect("in order");
    let gap = importer.finish(&[], AuthState::default()).expect_err("version 6 is missing");
    assert_eq!(gap.revision, 10);
}
