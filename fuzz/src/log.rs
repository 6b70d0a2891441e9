//! The fuzz target that corrupts a write-ahead log and recovers it.

use althing_core::{
    Ballot, ClusterId, Configuration, Entry, Index, LogId, NodeId, Payload, Record,
};
use althing_storage::{Identity, OpenError, OpenedStore, Options, Store};

use crate::disk::MemoryDisk;

/// Number of commits in the test log.
const SAMPLE_LOG_COMMITS: u64 = 24;

/// Corrupts a log and opens it. Each five input bytes describe one corruption: the file, a two-byte
/// offset, an XOR mask and a mode. Mode 254 truncates the file, other even modes change one byte,
/// and odd modes change eight.
///
/// The recovered entries must be a contiguous part of the written ones. A single corrupt byte may
/// lose only the last commit, which is indistinguishable from a torn write.
///
/// # Panics
/// Recovery returned corrupt data, or discarded valid data as a torn write.
pub fn log(bytes: &[u8]) {
    let (disk, written) = cached_sample_log();
    let disk = disk.deep_copy();
    let (damages, _) = bytes.as_chunks::<5>();
    let is_one_byte = damages.len() == 1 && bytes[4].is_multiple_of(2) && bytes[4] != 254;
    for &[file, high, low, flip, how] in damages {
        let offset = usize::from(u16::from_be_bytes([high, low]));
        disk.damage(file.into(), |bytes| {
            let length = if how.is_multiple_of(2) { 1 } else { 8 };
            if how == 254 {
                bytes.truncate(offset);
            } else {
                bytes.iter_mut().skip(offset).take(length).for_each(|byte| *byte ^= flip);
            }
        });
    }
    let Ok(opened) = open_store(disk) else { return };
    let read = opened.recovered.entries;
    let begin = read.first().map_or(0, |entry| entry.id.index.0 - 1) as usize;
    assert!(begin + read.len() <= written.len(), "more was read than was written");
    assert!(read[..] == written[begin..begin + read.len()], "a recovered entry is corrupt");
    let lost = written.len() - begin - read.len();
    assert!(!is_one_byte || lost <= ENTRIES_PER_COMMIT as usize, "{lost} entries were lost");
}

/// Number of entries per commit.
const ENTRIES_PER_COMMIT: u64 = 2;

/// Returns a disk with several log segments and a snapshot, and the entries in the log.
fn cached_sample_log() -> (MemoryDisk, Vec<Entry>) {
    thread_local! {
        static WRITTEN: (MemoryDisk, Vec<Entry>) = write_sample_log();
    }
    WRITTEN.with(Clone::clone)
}

fn write_sample_log() -> (MemoryDisk, Vec<Entry>) {
    let node = NodeId::new(1).expect("not zero");
    let disk = MemoryDisk::default();
    let mut opened = open_store(disk.clone()).expect("the disk is empty");
    let mut entries = Vec::new();
    for commit in 0..SAMPLE_LOG_COMMITS {
        let ballot = Ballot::new(1 + commit / 8, node);
        let first = commit * ENTRIES_PER_COMMIT + 1;
        let batch = (first..first + ENTRIES_PER_COMMIT).map(|index| Entry {
            id: LogId::new(ballot, Index(index)),
            payload: Payload::Command(vec![index as u8; 40 * (index as usize % 7)].into()),
        });
        let batch: Vec<Entry> = batch.collect();
        entries.extend(batch.iter().cloned());
        let records = [Record::Promise(ballot), Record::Append(batch)];
        opened.wal.commit(&records).expect("there is room");
        if commit == 3 {
            let configuration = Configuration::of([node]);
            let id = entries[4].id;
            let mut writer = opened.snapshots.write(id, &configuration).expect("there is room");
            writer.write(b"the state").expect("there is room");
            writer.finish().expect("there is room");
        }
    }
    opened.wal.close().expect("the disk works");
    (disk, entries)
}

fn open_store(disk: MemoryDisk) -> Result<OpenedStore<MemoryDisk>, OpenError> {
    let node = NodeId::new(1).expect("not zero");
    let cluster = ClusterId(7);
    let identity = Identity { cluster, node, protocol: "raft".to_owned() };
    let options = Options { segment_size: 8 << 10, first_segment_size: 8 << 10 };
    Store::open(disk, identity, options, 42)
}
