//! Tests that acknowledged writes survive a crash or fault at every disk call.

use crate::common::{Fault, MemoryDisk, Model, Survival, entries, id, members, node, open};
use althing_core::codec::Writer;
use althing_core::{Acceptance, Ballot, Index, LogId, Random, Record};
use althing_storage::{OpenError, OpenedStore, ReceiveOutcome, SnapshotStore, WalWriteError};

/// One operation of a replica on its store.
#[derive(Clone, Debug)]
enum Step {
    Commit(Vec<Record>),
    /// Writes a snapshot, records it in the log and purges the covered segments.
    Snapshot(LogId),
    /// Receives a snapshot and records it in the log.
    Receive(LogId),
    MakeSpare,
}

/// Returns a random workload with rotation, recycling, overwrites, multi-segment commits, and
/// written and received snapshots.
fn workload(seed: u64, length: usize) -> Vec<Step> {
    let mut random = Random::new(seed);
    let mut model = Model::default();
    let mut steps = Vec::new();
    let mut round = 1;
    while steps.len() < length {
        let last = model.last().0;
        let step = match random.below(11) {
            0 => {
                round += 1;
                Step::Commit(vec![Record::Promise(Ballot::new(round, node(1)))])
            }
            1 if last > model.begin.index.0 => {
                // A new leader overwrites the tail.
                let first = last - random.below((last - model.begin.index.0).min(3));
                round += 1;
                let new = Record::Append(entries(first, 2, round, 100));
                Step::Commit(vec![Record::Promise(Ballot::new(round, node(1))), new])
            }
            2 if model.entries.len() > 4 => {
                let covered = random.below(model.entries.len() as u64) as usize;
                Step::Snapshot(model.entries[covered].id)
            }
            3 if random.chance(0.5) => Step::Receive(id(last + random.below(4), round + 1)),
            4 => Step::MakeSpare,
            10 if last > model.begin.index.0 => {
                // A new Multi-Paxos leader proposes existing entries again.
                round += 1;
                let ballot = Ballot::new(round, node(1));
                let through = Index(last - random.below((last - model.begin.index.0).min(5)));
                let accept = Record::Accept(Acceptance { ballot, through });
                Step::Commit(vec![Record::Promise(ballot), accept])
            }
            5 => Step::Commit(vec![Record::Append(entries(last + 1, 3, round, 20_000))]),
            _ => {
                let size = random.below(9000) as usize;
                Step::Commit(vec![Record::Append(entries(
                    last + 1,
                    1 + random.below(3),
                    round,
                    size,
                ))])
            }
        };
        match &step {
            Step::Commit(records) => model = model.with(records),
            Step::Snapshot(id) | Step::Receive(id) => model = model.with(&[Record::Begin(*id)]),
            Step::MakeSpare => {}
        }
        round = round.max(model.begin.ballot.round);
        steps.push(step);
    }
    steps
}

/// Returns the bytes of a snapshot file, as a peer would send them.
fn snapshot_bytes(from: &SnapshotStore<MemoryDisk>, id: LogId) -> Vec<u8> {
    let mut writer = from.write(id, &members()).expect("the disk has space");
    writer.write(&[7; 3000]).expect("the disk has space");
    writer.finish().expect("the disk has space");
    from.read_chunk(id, 0, usize::MAX).expect("it was just written").bytes
}

/// Runs the steps until the end or a disk fault. Leaves in `states` all states that recovery may
/// find: the last acknowledged one, and those that an interrupted step may have reached.
fn run(
    store: &mut OpenedStore<MemoryDisk>,
    steps: &[Step],
    states: &mut Vec<Model>,
) -> Result<(), ()> {
    let peer = open(&MemoryDisk::default(), 1).expect("a new disk").snapshots;
    for step in steps {
        let now = states.last().expect("states is never empty").clone();
        *states = vec![now.clone()];
        match step {
            Step::Commit(records) => {
                states.push(now.with(records));
                store.wal.commit(records).map_err(|_| ())?;
            }
            Step::Snapshot(id) => {
                let mut writer = store.snapshots.write(*id, &members()).map_err(|_| ())?;
                writer.write(&[7; 3000]).map_err(|_| ())?;
                writer.finish().map_err(|_| ())?;
                states.push(now.with(&[Record::Begin(*id)]));
                compact_log(store, *id)?;
            }
            Step::Receive(id) => {
                states.push(now.with(&[Record::Begin(*id)]));
                let bytes = snapshot_bytes(&peer, *id);
                let (one, other) = bytes.split_at(bytes.len() / 2);
                let middle = one.len() as u64;
                let outcome = store.snapshots.receive_chunk(*id, 0, one, false);
                assert_eq!(outcome.map_err(|_| ())?, ReceiveOutcome::Accepted { next: middle });
                let outcome = store.snapshots.receive_chunk(*id, middle, other, true);
                assert_eq!(outcome.map_err(|_| ())?, ReceiveOutcome::Complete);
                compact_log(store, *id)?;
            }
            Step::MakeSpare => {
                if store.wal.wants_spare() {
                    let spare = store.wal.spare_maker().make().map_err(|_| ())?;
                    store.wal.offer_spare(spare).map_err(|_| ())?;
                }
            }
        }
        *states = vec![states.last().expect("states is never empty").clone()];
    }
    Ok(())
}

fn compact_log(store: &mut OpenedStore<MemoryDisk>, id: LogId) -> Result<(), ()> {
    store.wal.commit(&[Record::Begin(id)]).map_err(|_| ())?;
    store.wal.purge_before(id).map_err(|_| ())?;
    store.snapshots.remove_older_than(id).map_err(|_| ())
}

/// Checks that the store recovers to one of `states` and accepts new commits.
fn check(disk: &MemoryDisk, states: &[Model], seed: u64, context: &dyn Fn() -> String) {
    let mut opened = open(disk, seed).unwrap_or_else(|error| panic!("{}: {error}", context()));
    let found = Model::of(&opened.recovered);
    assert!(
        states.contains(&found),
        "{}: found {:?} {:?} up to {}, wanted one of {:?}",
        context(),
        found.promise,
        found.begin,
        found.last(),
        states.iter().map(|state| (state.promise, state.begin, state.last())).collect::<Vec<_>>()
    );
    let round = found.promise.round.max(found.begin.ballot.round) + 1;
    let next = [Record::Append(entries(found.last().0 + 1, 1, round, 5000))];
    opened.wal.commit(&next).unwrap_or_else(|error| panic!("{}: {error}", context()));
    let again = open(&disk.restart(Survival::Nothing), seed + 1)
        .unwrap_or_else(|error| panic!("{}, a second time: {error}", context()));
    assert_eq!(Model::of(&again.recovered), found.with(&next), "{}, a second time", context());
    assert_eq!(again.recovered.torn, None, "{}, a second time", context());
}

/// Runs a workload once for each disk call, with the fault injected at that call.
fn fail_everywhere(workload_seed: u64, fault: Fault, survivals: &[Survival]) {
    let steps = workload(workload_seed, 30);
    let whole = MemoryDisk::default();
    let mut states = vec![Model::default()];
    let mut opened = open(&whole, 1).expect("a new disk");
    run(&mut opened, &steps, &mut states).expect("nothing fails");
    let calls = whole.calls();
    assert!(calls > 100, "the workload makes only {calls} calls");
    for call in 0..calls {
        let disk = MemoryDisk::default();
        disk.inject(call, fault);
        let mut states = vec![Model::default()];
        if let Ok(mut opened) = open(&disk, 1) {
            let _ = run(&mut opened, &steps, &mut states);
        }
        for (number, survival) in survivals.iter().enumerate() {
            let after = disk.restart(*survival);
            let context =
                || format!("workload {workload_seed}, {fault:?} at call {call}, {survival:?}");
            check(&after, &states, 100 + number as u64, &context);
        }
    }
}

#[test]
fn a_power_loss_at_any_call_loses_nothing_acknowledged() {
    let mut survivals = vec![Survival::Nothing, Survival::Everything, Survival::Process];
    survivals.extend((0..5).map(Survival::Some));
    for seed in 0..5 {
        fail_everywhere(seed, Fault::PowerLoss, &survivals);
    }
}

#[test]
fn a_write_torn_at_some_byte_of_any_call_loses_nothing_acknowledged() {
    for (seed, byte) in [(20, 1), (21, 31), (22, 4096), (23, 5000), (24, 16_000)] {
        let survivals = [Survival::Everything, Survival::Some(seed), Survival::Some(seed + 1)];
        fail_everywhere(seed, Fault::TornWrite(byte), &survivals);
    }
}

#[test]
fn a_full_disk_at_any_call_loses_nothing_acknowledged() {
    for seed in 30..33 {
        fail_everywhere(seed, Fault::Full, &[Survival::Nothing, Survival::Process]);
    }
}

#[test]
fn a_failed_call_loses_nothing_acknowledged_whether_or_not_the_power_goes() {
    for seed in 40..43 {
        let survivals = [Survival::Nothing, Survival::Process, Survival::Some(seed)];
        fail_everywhere(seed, Fault::Failure, &survivals);
    }
}

#[test]
fn a_power_loss_at_any_call_of_opening_loses_nothing_acknowledged() {
    for seed in 50..60 {
        let steps = workload(seed, 30);
        let disk = MemoryDisk::default();
        disk.inject(40 + seed, Fault::PowerLoss);
        let mut states = vec![Model::default()];
        let mut opened = open(&disk, 1).expect("it fails later");
        run(&mut opened, &steps, &mut states).expect_err("the power fails");
        for first in [Survival::Process, Survival::Some(seed), Survival::Everything] {
            let whole = disk.restart(first);
            open(&whole, 2).expect("nothing is damaged");
            for call in 0..whole.calls() {
                for second in [Survival::Nothing, Survival::Some(call), Survival::Some(call + 1)] {
                    let disk = disk.restart(first);
                    disk.inject(call, Fault::PowerLoss);
                    open(&disk, 2).expect_err("the power fails");
                    let context = || format!("workload {seed}, {first:?}, call {call}, {second:?}");
                    check(&disk.restart(second), &states, 3, &context);
                }
            }
        }
    }
}

#[test]
fn a_frame_whose_sync_failed_is_durable_once_it_was_recovered() {
    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    disk.inject(1, Fault::Failure);
    let records = [Record::Append(entries(1, 1, 1, 100))];
    assert!(matches!(opened.wal.commit(&records), Err(WalWriteError::Disk(_))));
    // The restarted process finds the frame in the page cache.
    let disk = disk.restart(Survival::Process);
    let found = open(&disk, 2).expect("nothing is damaged").recovered;
    assert_eq!(found.entries.len(), 1);
    // So the frame must also survive a later power loss.
    let found = open(&disk.restart(Survival::Nothing), 3).expect("nothing is damaged").recovered;
    assert_eq!(found.entries.len(), 1);
}

#[test]
fn a_last_frame_torn_at_any_byte_is_cut() {
    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    // The first commit fills the first segment, so the second goes to a new one with space left.
    let kept = [Record::Append(entries(1, 2, 1, 6000)), Record::Append(entries(3, 2, 1, 100))];
    for record in kept.chunks(1) {
        opened.wal.commit(record).expect("the disk has space");
    }
    let before = Model::default().with(&kept);
    let torn = [Record::Append(entries(5, 2, 1, 4500))];
    let mut encoded = Vec::new();
    torn[0].encode(&mut Writer(&mut encoded));
    let end = 32 + encoded.len();
    for byte in 0..=3 * 4096 {
        // Bytes before the tear are written, and bytes after it keep their old value.
        let disk = disk.restart(Survival::Nothing);
        let mut opened = open(&disk, 2).expect("nothing is damaged");
        disk.inject(0, Fault::TornWrite(byte));
        opened.wal.commit(&torn).expect_err("the power fails");
        let disk = disk.restart(Survival::Everything);
        let opened = open(&disk, 3).unwrap_or_else(|error| panic!("byte {byte}: {error}"));
        let found = Model::of(&opened.recovered);
        // The end of the frame is padding, which was zero before.
        let is_whole = found == before.with(&torn);
        assert!(is_whole || found == before, "byte {byte}: {found:?}");
        assert_eq!(is_whole, byte >= end, "byte {byte}");
        let is_begun = (16..end).contains(&byte);
        assert!(!is_begun || opened.recovered.torn.is_some(), "byte {byte} is not reported");
        let opened = open(&disk, 4).unwrap_or_else(|error| panic!("byte {byte}: {error}"));
        assert_eq!(opened.recovered.torn, None, "byte {byte} is reported again");
    }
}

#[test]
fn after_an_error_nothing_is_committed() {
    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    disk.inject(1, Fault::Failure);
    let records = [Record::Append(entries(1, 1, 1, 100))];
    assert!(matches!(opened.wal.commit(&records), Err(WalWriteError::Disk(_))));
    let calls = disk.calls();
    assert_eq!(opened.wal.commit(&records), Err(WalWriteError::Poisoned));
    assert_eq!(opened.wal.commit(&[]), Err(WalWriteError::Poisoned));
    assert_eq!(opened.wal.purge_before(LogId::ZERO), Err(WalWriteError::Poisoned));
    assert!(!opened.wal.wants_spare());
    assert_eq!(disk.calls(), calls, "the disk was not touched again");
}

#[test]
fn a_commit_is_one_write_and_one_sync() {
    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    let calls = disk.calls();
    let records =
        [Record::Promise(Ballot::new(1, node(1))), Record::Append(entries(1, 20, 1, 200))];
    opened.wal.commit(&records).expect("the disk has space");
    assert_eq!(disk.calls() - calls, 2);
}

#[test]
fn segments_are_recycled_and_spares_are_few() {
    let disk = MemoryDisk::default();
    let mut opened = open(&disk, 1).expect("a new disk");
    let mut model = Model::default();
    for index in 1..=200 {
        let records = [Record::Append(entries(index, 1, 1, 6000))];
        opened.wal.commit(&records).expect("the disk has space");
        model = model.with(&records);
        if index % 20 == 0 {
            opened
                .snapshots
                .write(id(index, 1), &members())
                .and_then(|writer| writer.finish())
                .expect("room");
            let begin = [Record::Begin(id(index - 5, 1))];
            opened.wal.commit(&begin).expect("the disk has space");
            model = model.with(&begin);
            opened.wal.purge_before(id(index - 5, 1)).expect("the disk has space");
            opened.snapshots.remove_older_than(id(index, 1)).expect("nothing fails");
            assert!(!opened.wal.wants_spare());
        }
        let names = althing_core::Disk::list(&disk).expect("the power is on");
        let count = |prefix| names.iter().filter(|name| name.starts_with(prefix)).count();
        assert!(count("log-") <= 12, "{names:?}");
        assert!(count("spare-") <= 2, "{names:?}");
    }
    let found = open(&disk.restart(Survival::Nothing), 2).expect("nothing is damaged");
    assert_eq!(Model::of(&found.recovered), model);
}

#[test]
fn a_purge_keeps_as_many_spares_as_the_log_has_needed() {
    let disk = MemoryDisk::default();
    let mut wal = open(&disk, 1).expect("a new disk").wal;
    wal.set_recycled_max(64);
    let files = || althing_core::Disk::list(&disk).expect("the power is on").len();
    let mut last = 0;
    let mut write_and_purge = |commits: u64| {
        for _ in 0..commits {
            last += 1;
            wal.commit(&[Record::Append(entries(last, 1, 1, 6000))]).expect("the disk has space");
        }
        let before_purge = files();
        wal.commit(&[Record::Begin(id(last, 1))]).expect("the disk has space");
        wal.purge_before(id(last, 1)).expect("the disk has space");
        (before_purge, files())
    };
    let (peak, kept) = write_and_purge(60);
    assert!(peak > 12 && kept + 1 >= peak, "{kept} of {peak} files");
    assert_eq!(write_and_purge(50).0, kept, "no new file is needed");
    assert!(write_and_purge(10).1 < peak / 2, "unused spares are removed");
}

#[test]
fn an_interrupted_initialization_is_repeated() {
    let whole = MemoryDisk::default();
    open(&whole, 1).expect("a new disk");
    for call in 0..whole.calls() {
        let disk = MemoryDisk::default();
        disk.inject(call, Fault::PowerLoss);
        match open(&disk, 1) {
            Err(OpenError::Disk(_)) => {}
            other => panic!("call {call}: {other:?}"),
        }
        let opened = open(&disk.restart(Survival::Some(call)), 2).expect("nothing is damaged");
        assert_eq!(Model::of(&opened.recovered), Model::default());
    }
}
