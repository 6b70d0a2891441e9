//! Tests that damage to durable data is reported and never silently skipped.

use crate::common::{
    MemoryDisk, Model, SMALL, Survival, entries, id, identity, members, node, open,
};
use althing_core::{Ballot, ClusterId, Disk, Random, Record};
use althing_storage::{Identity, OpenError, SnapshotError, Store};

/// Returns a disk with a log of several segments, and the log's expected state.
fn multi_segment_log() -> (MemoryDisk, Model) {
    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    let mut records = vec![Record::Promise(Ballot::new(1, node(1)))];
    records.extend(
        (1..=14).map(|index| Record::Append(entries(index, 1, 1, 100 + index as usize * 400))),
    );
    for record in records.chunks(1) {
        opened.wal.commit(record).expect("the disk has space");
    }
    (disk.restart(Survival::Nothing), Model::default().with(&records))
}

fn segments(disk: &MemoryDisk) -> Vec<String> {
    let names = disk.list().expect("the power is on");
    names.into_iter().filter(|name| name.starts_with("log-")).collect()
}

/// Returns the offsets of a segment's frames: the blocks that have its salt in the header position.
fn frames(bytes: &[u8]) -> Vec<usize> {
    let salt = &bytes[8..16];
    (0..bytes.len())
        .step_by(4096)
        .filter(|offset| &bytes[offset + 8..offset + 16] == salt)
        .collect()
}

#[test]
fn every_flipped_bit_of_a_frame_that_is_followed_by_another_is_damage() {
    let (disk, _) = multi_segment_log();
    let names = segments(&disk);
    assert!(names.len() >= 3, "{names:?}");
    let mut random = Random::new(5);
    for (number, name) in names.iter().enumerate() {
        let bytes = disk.bytes(name);
        let starts = frames(&bytes);
        let last = *starts.last().expect("there is a head");
        let is_newest = number == names.len() - 1;
        // Damage to the last frame of the newest segment is indistinguishable from a torn write.
        let last_size =
            32 + u32::from_le_bytes(bytes[last + 24..last + 28].try_into().expect("4")) as usize;
        let end = if is_newest { last } else { last + last_size.next_multiple_of(4096) };
        assert!(end > 4096, "{name} has a frame");
        for byte in 0..end {
            let mut corrupted = bytes.clone();
            corrupted[byte] ^= 1 << random.below(8);
            let disk = disk.restart(Survival::Nothing);
            disk.put(name, corrupted);
            match open(&disk, 2) {
                Err(OpenError::Damaged { file, offset, .. }) => {
                    let frame = starts.iter().rev().find(|start| **start <= byte);
                    assert_eq!((&file, Some(&(offset as usize))), (name, frame), "byte {byte}");
                }
                Err(other) => panic!("byte {byte} of {name}: {other}"),
                Ok(_) => panic!("byte {byte} of {name} was not noticed"),
            }
        }
    }
}

#[test]
fn a_partial_frame_proves_that_its_predecessor_was_durable() {
    let (disk, _) = multi_segment_log();
    let name = segments(&disk).pop().expect("there is a segment");
    let mut bytes = disk.bytes(&name);
    let starts = frames(&bytes);
    let [.., before, last] = starts[..] else { panic!("two frames: {starts:?}") };
    // One sector of the last frame reached the disk, and the frame before it is lost.
    bytes[last + 512..].fill(0);
    bytes[before..last].fill(0);
    let corrupted = disk.restart(Survival::Nothing);
    corrupted.put(&name, bytes);
    let error = open(&corrupted, 9).expect_err("something durable is missing");
    let OpenError::Damaged { offset, .. } = error else { panic!("{error}") };
    assert_eq!(offset, before as u64);
}

#[test]
fn a_log_that_was_closed_or_opened_again_guards_its_last_record_too() {
    let corrupt = |disk: &MemoryDisk, offset: usize| {
        let name = segments(disk).pop().expect("there is a segment");
        let mut bytes = disk.bytes(&name);
        let salt = bytes[8..16].to_vec();
        assert_eq!(bytes[offset + 8..offset + 16], salt, "a frame is there");
        bytes[offset + 40] ^= 1;
        let corrupted = disk.restart(Survival::Nothing);
        corrupted.put(&name, bytes);
        open(&corrupted, 9).map(|opened| opened.recovered.torn.is_some())
    };
    let records = [Record::Append(entries(1, 1, 1, 100))];
    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    opened.wal.commit(&records).expect("the disk has space");
    assert_eq!(corrupt(&disk, 4096), Ok(true), "it may never have been acknowledged");
    opened.wal.close().expect("the disk has space");
    assert!(matches!(corrupt(&disk, 4096), Err(OpenError::Damaged { offset: 4096, .. })));

    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    opened.wal.commit(&records).expect("the disk has space");
    open(&disk, 2).expect("nothing is damaged");
    assert!(matches!(corrupt(&disk, 4096), Err(OpenError::Damaged { offset: 4096, .. })));
}

#[test]
fn the_error_names_the_file_the_offset_and_the_remedy() {
    let (disk, _) = multi_segment_log();
    let name = segments(&disk)[0].clone();
    let mut bytes = disk.bytes(&name);
    bytes[4096 + 40] ^= 1;
    disk.put(&name, bytes);
    let message = open(&disk, 2).expect_err("it is damaged").to_string();
    for part in [name.as_str(), "byte 4096", "rebuilt from its peers"] {
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn a_missing_or_shortened_segment_is_damage() {
    let (disk, _) = multi_segment_log();
    for name in segments(&disk) {
        let lost = disk.restart(Survival::Nothing);
        lost.remove(&name).expect("the file exists");
        let is_newest = segments(&disk).last() == Some(&name);
        match open(&lost, 2) {
            Err(OpenError::Damaged { file, .. }) => assert_eq!(file, name),
            // A deleted newest segment is indistinguishable from one that was never created.
            other => assert!(is_newest, "{name}: {other:?}"),
        }
        for length in [0, 100, 4096, 8192] {
            let short = disk.restart(Survival::Nothing);
            let bytes = disk.bytes(&name);
            short.put(&name, bytes[..length].to_vec());
            let found = open(&short, 2);
            assert!(
                matches!(found, Err(OpenError::Damaged { .. })),
                "{name} of {length}: {found:?}"
            );
        }
    }
}

#[test]
fn a_log_that_is_gone_as_a_whole_is_damage() {
    let (disk, _) = multi_segment_log();
    for name in segments(&disk) {
        disk.remove(&name).expect("the file exists");
    }
    assert!(matches!(open(&disk, 2), Err(OpenError::Damaged { .. })));
}

#[test]
fn client_data_that_looks_like_a_frame_is_data() {
    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    let mut model = Model::default();
    // Store real frames of this log as commands, at varying offsets.
    let real_frames = disk.bytes(&segments(&disk)[0]);
    for index in 1..=20 {
        let mut entries = entries(index, 1, 1, 0);
        let shift = (index as usize * 211) % 4096;
        let content = [&vec![0; shift][..], &real_frames[..8192]].concat();
        entries[0].payload = althing_core::Payload::Command(content.into());
        let record = [Record::Append(entries)];
        opened.wal.commit(&record).expect("the disk has space");
        model = model.with(&record);
    }
    let found = open(&disk.restart(Survival::Nothing), 2).expect("nothing is damaged");
    assert_eq!(Model::of(&found.recovered), model);
}

#[test]
fn garbage_is_refused_without_a_panic() {
    let (disk, model) = multi_segment_log();
    let names = segments(&disk);
    let mut random = Random::new(9);
    for round in 0..2000 {
        let disk = disk.restart(Survival::Nothing);
        let name = &names[random.below(names.len() as u64) as usize];
        let mut bytes = disk.bytes(name);
        let from = random.below(bytes.len() as u64) as usize;
        let to = from + random.below((bytes.len() - from) as u64 + 1) as usize;
        for byte in &mut bytes[from..to] {
            *byte = random.next_u64() as u8;
        }
        disk.put(name, bytes);
        if let Ok(opened) = open(&disk, 2) {
            // A lost tail is indistinguishable from one that was never written. Any other damage
            // must be detected.
            let found = Model::of(&opened.recovered);
            let is_prefix = model.entries.starts_with(&found.entries);
            let is_end = name == names.last().expect("there are segments");
            assert!(found == model || is_prefix && is_end, "round {round} in {name} from {from}");
        }
    }
}

#[test]
fn a_folder_with_another_identity_is_refused() {
    let (disk, _) = multi_segment_log();
    let other = |change: fn(&mut Identity)| {
        let mut wanted = identity();
        change(&mut wanted);
        Store::open(disk.clone(), wanted, SMALL, 2).expect_err("the identity differs").to_string()
    };
    let cases = [
        (other(|wanted| wanted.cluster = ClusterId(0xb2)), ["a1", "b2"]),
        (other(|wanted| wanted.node = node(2)), ["n1", "n2"]),
        (other(|wanted| wanted.protocol = "paxos".into()), ["raft", "paxos"]),
    ];
    for (message, values) in cases {
        assert!(values.iter().all(|value| message.contains(value)), "{message}");
    }
}

#[test]
fn every_flipped_bit_of_the_identity_is_damage() {
    let (disk, _) = multi_segment_log();
    let bytes = disk.bytes("identity");
    for bit in 0..bytes.len() * 8 {
        let mut corrupted = bytes.clone();
        corrupted[bit / 8] ^= 1 << (bit % 8);
        disk.put("identity", corrupted);
        assert!(matches!(open(&disk, 2), Err(OpenError::Damaged { .. })), "bit {bit}");
    }
}

#[test]
fn a_newer_format_is_reported_as_such() {
    let (disk, _) = multi_segment_log();
    let mut bytes = disk.bytes("identity");
    bytes[8] = 9;
    let body = bytes.len() - 4;
    let checksum = crc32c::crc32c(&bytes[..body]);
    bytes[body..].copy_from_slice(&checksum.to_le_bytes());
    disk.put("identity", bytes);
    let error = open(&disk, 2).expect_err("it is newer");
    assert_eq!(error, OpenError::NewerFormat { file: "identity".into(), found: 9, supported: 4 });
}

#[test]
fn a_folder_with_a_log_and_no_identity_is_refused() {
    let (disk, _) = multi_segment_log();
    disk.remove("identity").expect("the file exists");
    assert!(matches!(open(&disk, 2), Err(OpenError::NoIdentity { .. })));
}

#[test]
fn a_log_that_begins_after_a_missing_snapshot_is_damage() {
    let (disk, _) = multi_segment_log();
    let mut opened = open(&disk, 2).expect("nothing is damaged");
    opened
        .snapshots
        .write(id(5, 1), &members())
        .and_then(|writer| writer.finish())
        .expect("the disk has space");
    opened.wal.commit(&[Record::Begin(id(5, 1))]).expect("the disk has space");
    let name = "snapshot-0000000000000005-0000000000000001-0000000000000001";
    disk.remove(name).expect("the file exists");
    match open(&disk, 3) {
        Err(OpenError::Damaged { file, .. }) => assert_eq!(file, name),
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_flipped_bit_of_a_snapshot_and_every_shortening_is_noticed() {
    let disk = MemoryDisk::default();
    let store = open(&disk, 1).expect("a new disk").snapshots;
    let mut writer = store.write(id(5, 1), &members()).expect("the disk has space");
    let content: Vec<u8> = (0..140_000).map(|byte| (byte / 1000) as u8).collect();
    writer.write(&content).expect("the disk has space");
    writer.finish().expect("the disk has space");
    let name = "snapshot-0000000000000005-0000000000000001-0000000000000001";
    let bytes = disk.bytes(name);
    let mut random = Random::new(3);
    let check = |corrupted: Vec<u8>, what: &dyn Fn() -> String| {
        disk.put(name, corrupted);
        let found = store.read(id(5, 1)).and_then(|mut reader| {
            while reader.next_block()?.is_some() {}
            Ok(())
        });
        assert!(matches!(found, Err(SnapshotError::Damaged { .. })), "{}: {found:?}", what());
    };
    let ends = (0..300).chain(65_000..66_000).chain(bytes.len() - 300..bytes.len());
    for byte in ends {
        let mut corrupted = bytes.clone();
        corrupted[byte] ^= 1 << random.below(8);
        check(corrupted, &|| format!("byte {byte}"));
        check(bytes[..byte].to_vec(), &|| format!("cut at {byte}"));
    }
    check([&bytes[..], &[0]].concat(), &|| "a byte more".into());
    let header = 73;
    let first = header;
    let second = header + 65_544;
    let rest = header + 2 * 65_544;
    let parts = [&bytes[..first], &bytes[second..rest], &bytes[first..second], &bytes[rest..]];
    check(parts.concat(), &|| "two blocks exchanged".into());
}
