//! Counts the instructions of the server's hot paths, and compares them with recorded figures.
//!
//! Unlike time, the count does not depend on the machine's load. The test runs its program again
//! under Valgrind. After an intended change, copy the printed counts into [`RECORDED`].

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]

use std::hint::black_box;
use std::path::Path;

use althing_consensus::raft::{Options, Raft};
use althing_consensus::{Output, ProposalId, RecoveredState, Replica as _};
use althing_core::{
    Ballot, ClusterId, Configuration, Entry, Index, LogId, NodeId, Payload, Record, Time,
};
use althing_keyspace::{Command, DeleteRange, Key, Keyspace, Put, Range};
use althing_storage::{Identity, RealDisk, Store};
use althing_testbed::program;
use bytes::Bytes;

/// Instructions per operation in a test build, in the order of [`run_hot_paths`].
const RECORDED: [(&str, u64); 8] = [
    ("apply a put", 12256),
    ("read a key", 8014),
    ("read a range with limit 1", 21899),
    ("read a watch event", 8950),
    ("delete a key of a range", 1114),
    ("sweep a change", 7855),
    ("commit an entry in Raft", 2336),
    ("write an entry to the log", 566),
];
/// The allowed factor between a count and its record, in both directions. Compilers differ.
const TOLERANCE: f64 = 1.25;

const KEYS: u64 = 50_000;
const OPERATIONS: u64 = 4096;
const BATCH: u64 = 64;
const VALUE: [u8; 256] = [b'v'; 256];
/// Names the folder for the log and the counts. It is set only in the run under Valgrind.
const FOLDER_VARIABLE: &str = "ALTHING_INSTRUCTIONS_FOLDER";

#[test]
#[ignore = "needs valgrind"]
fn the_hot_paths_keep_their_instruction_counts() {
    if let Some(folder) = std::env::var_os(FOLDER_VARIABLE) {
        return run_hot_paths(Path::new(&folder));
    }
    let valgrind = program("valgrind");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let output = std::process::Command::new(valgrind)
        .args(["--tool=callgrind", "--callgrind-out-file=counts"])
        .args(["--zero-before=instructions::counted", "--dump-after=instructions::counted"])
        .arg(std::env::current_exe().expect("the test program has a path"))
        .arg("--ignored")
        .env(FOLDER_VARIABLE, folder.path())
        .current_dir(folder.path())
        .output()
        .expect("Valgrind starts");
    assert!(output.status.success(), "{output:?}");
    let counts: Vec<(&str, u64)> = (1..)
        .zip(RECORDED)
        .map(|(dump, (name, _))| (name, read_count(folder.path(), dump) / OPERATIONS))
        .collect();
    let is_close = |(now, then): (&(&str, u64), (&str, u64))| {
        (1.0 / TOLERANCE..=TOLERANCE).contains(&(now.1 as f64 / then.1 as f64))
    };
    assert!(counts.iter().zip(RECORDED).all(is_close), "the counts are now {counts:?}");
}

fn read_count(folder: &Path, dump: u32) -> u64 {
    let text =
        std::fs::read_to_string(folder.join(format!("counts.{dump}"))).expect("it was dumped");
    let total = text.lines().find_map(|line| line.strip_prefix("summary: "));
    total.and_then(|total| total.parse().ok()).expect("a dump has a summary")
}

/// Valgrind writes one count for each call of this function.
#[inline(never)]
fn counted(work: &mut dyn FnMut()) {
    black_box(&mut *work)();
    // Without a later statement, the call above could become a jump.
    black_box(work);
}

fn run_hot_paths(folder: &Path) {
    run_keyspace();
    run_consensus();
    run_log(folder);
}

fn key(number: u64) -> Key {
    format!("registry/{number:010}").as_str().into()
}

fn run_keyspace() {
    let mut keyspace = Keyspace::new();
    let encode = |command: Command| {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        Bytes::from(bytes)
    };
    let apply = |keyspace: &mut Keyspace, entry: &Bytes| {
        let outcome =
            keyspace.apply_within_key_limit(keyspace.applied().next(), entry, true, usize::MAX);
        outcome.expect("there is no limit").expect("the command is valid");
    };
    // The factor has no common divisor with the number of keys, so it shuffles them.
    let keys: Vec<Key> = (0..KEYS).map(|number| key(number * 7919 % KEYS)).collect();
    let puts: Vec<Bytes> =
        keys.iter().map(|key| encode(Command::Put(Put::new(key.clone(), &VALUE[..])))).collect();
    let (counted_puts, earlier_puts) = puts.split_at(OPERATIONS as usize);
    earlier_puts.iter().for_each(|put| apply(&mut keyspace, put));
    let first_revision = keyspace.revision() + 1;
    counted(&mut || counted_puts.iter().for_each(|put| apply(&mut keyspace, put)));

    for (range_end, limit) in [("", 0), ("\0", 1)] {
        let range =
            |key: &Key| Range { range_end: range_end.into(), limit, ..Range::key(key.clone()) };
        let reads: Vec<Range> = keys.iter().take(OPERATIONS as usize).map(range).collect();
        let is_found = |read| keyspace.range(read).is_ok_and(|reply| reply.kvs.len() == 1);
        counted(&mut || assert!(reads.iter().all(is_found)));
    }
    let event = |revision| keyspace.events_since(revision).ok()?.next()?.event(false);
    counted(&mut || assert!((first_revision..=keyspace.revision()).all(|it| event(it).is_some())));

    let delete = DeleteRange { key: key(0), range_end: key(OPERATIONS), prev_kv: false };
    let delete = encode(Command::DeleteRange(delete));
    counted(&mut || apply(&mut keyspace, &delete));
    let compact = encode(Command::Compact { revision: keyspace.revision() });
    apply(&mut keyspace, &compact);
    counted(&mut || assert!(keyspace.sweep(OPERATIONS as usize)));
}

/// Commits entries on three replicas without disks or a network.
fn run_consensus() {
    let nodes = [1, 2, 3].map(|number| NodeId::new(number).expect("not zero"));
    let mut replicas = nodes.map(|node| {
        let state =
            RecoveredState { configuration: Configuration::of(nodes), ..Default::default() };
        Raft::new(node, Options::default(), state, node.number(), Time::ZERO)
    });
    let now = replicas[0].wake_at();
    let settle = |replicas: &mut [Raft; 3]| {
        let mut outputs = Vec::new();
        let mut outbox = althing_core::Outbox::default();
        for from in (0..3).cycle().take(30) {
            replicas[from].drain(now, &mut outputs);
            for output in outputs.drain(..) {
                match output {
                    Output::Persist { op, .. } => replicas[from].persisted(now, op),
                    Output::Send(message) => outbox.push(message),
                    _ => {}
                }
            }
            outbox.persisted(althing_core::Op(u64::MAX));
            while let Some((to, message)) = outbox.pop() {
                replicas[to.number() as usize - 1].receive(now, nodes[from], message);
            }
        }
    };
    replicas[0].tick(now);
    settle(&mut replicas);
    counted(&mut || {
        for number in 1..=OPERATIONS {
            replicas[0].propose(now, ProposalId(number), VALUE.into()).expect("it is the leader");
            if number % BATCH == 0 {
                settle(&mut replicas);
            }
        }
    });
    assert!(replicas.iter().all(|replica| replica.status().commit > Index(OPERATIONS)));
}

fn run_log(folder: &Path) {
    let node = NodeId::new(1).expect("not zero");
    let identity = Identity { cluster: ClusterId(1), node, protocol: "raft".into() };
    let disk = RealDisk::open(folder.join("data")).expect("a new folder");
    let mut wal = Store::open(disk, identity, Default::default(), 1).expect("a new store").wal;
    let entry = |index| Entry {
        id: LogId::new(Ballot::new(1, node), Index(index)),
        payload: Payload::Command(VALUE.into()),
    };
    let batch = |first| [Record::Append((first..first + BATCH).map(entry).collect())];
    let commits: Vec<_> = (1..=OPERATIONS).step_by(BATCH as usize).map(batch).collect();
    counted(&mut || commits.iter().for_each(|it| wal.commit(it).expect("the disk has space")));
}
