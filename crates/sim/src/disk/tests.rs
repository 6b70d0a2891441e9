//! Tests of the simulated disk's crash and error behaviour.

use super::*;

fn disk(seed: u64) -> SimDisk {
    SimDisk::new(Random::new(seed), true)
}

fn read(disk: &SimDisk, name: &str) -> Option<Vec<u8>> {
    let file = disk.open(name).ok()?;
    let mut bytes = vec![0; usize::try_from(file.length().expect("it is open")).expect("small")];
    file.read_at(0, &mut bytes).expect("it is open");
    Some(bytes)
}

#[test]
fn a_power_loss_keeps_synced_data_and_tears_the_rest_by_sector() {
    let mut seen_torn = false;
    for seed in 0..200 {
        let disk = disk(seed);
        let mut file = disk.create("log", 4096).expect("there is room");
        file.write_at(0, &[1; 2048]).expect("no fault is injected");
        file.sync().expect("no fault is injected");
        disk.sync_directory().expect("no fault is injected");
        file.write_at(1024, &[2; 2048]).expect("no fault is injected");
        let torn = disk.crash(CrashKind::PowerLoss);
        let bytes = read(&disk, "log").expect("its name was synced");
        assert_eq!(bytes.len(), 4096);
        assert_eq!(bytes[..1024], [1; 1024]);
        let sectors: Vec<&[u8]> = bytes[1024..3072].chunks(512).collect();
        for sector in &sectors {
            assert!(sector.iter().all(|byte| byte == &sector[0]), "sectors are atomic");
        }
        let kept = sectors.iter().filter(|sector| sector[0] == 2).count();
        assert_eq!(torn, (1..4).contains(&kept), "seed {seed}: {kept} sectors");
        seen_torn |= torn;
    }
    assert!(seen_torn);
}

#[test]
fn an_unsynced_name_may_or_may_not_survive() {
    let stays = (0..100).filter(|seed| {
        let disk = disk(*seed);
        let mut file = disk.create("new", 0).expect("there is room");
        file.write_at(0, b"content").expect("no fault is injected");
        file.sync().expect("no fault is injected");
        disk.crash(CrashKind::PowerLoss);
        read(&disk, "new").is_some_and(|bytes| bytes == b"content")
    });
    assert!((10..90).contains(&stays.count()));
}

#[test]
fn a_process_crash_keeps_a_prefix_of_the_writes_in_progress() {
    let mut lengths = BTreeSet::new();
    for seed in 0..100 {
        let disk = disk(seed);
        disk.begin_io(Lane::Log);
        let mut file = disk.create("log", 0).expect("there is room");
        disk.complete_io(Lane::Log);
        disk.begin_io(Lane::Log);
        for position in 0..3 {
            file.write_at(position, &[7]).expect("no fault is injected");
        }
        disk.crash(CrashKind::Process);
        lengths.insert(read(&disk, "log").expect("it was finished").len());
    }
    assert_eq!(lengths.into_iter().collect::<Vec<_>>(), [0, 1, 2, 3]);
}

#[test]
fn a_crash_in_one_lane_keeps_the_finished_work_of_another() {
    for seed in 0..50 {
        let disk = disk(seed);
        disk.begin_io(Lane::Log);
        let mut log = disk.create("log", 0).expect("there is room");
        log.write_at(0, b"log").expect("no fault is injected");
        disk.begin_io(Lane::Snapshots);
        let mut snapshot = disk.create("snapshot", 0).expect("there is room");
        snapshot.write_at(0, b"snapshot").expect("no fault is injected");
        snapshot.sync().expect("no fault is injected");
        disk.sync_directory().expect("no fault is injected");
        disk.complete_io(Lane::Snapshots);
        disk.crash(CrashKind::PowerLoss);
        assert_eq!(read(&disk, "snapshot").as_deref(), Some(&b"snapshot"[..]), "seed {seed}");
    }
}

#[test]
fn a_failed_sync_drops_the_pages_and_a_second_one_does_not_bring_them_back() {
    let lost = (0..100).filter(|seed| {
        let disk = disk(*seed);
        let mut file = disk.create("log", 512).expect("there is room");
        file.sync().expect("no fault is injected");
        disk.sync_directory().expect("no fault is injected");
        file.write_at(0, &[9; 512]).expect("no fault is injected");
        disk.set_fault(Some(DiskFault::IoError { after: 0 }));
        assert!(file.sync().is_err());
        disk.set_fault(None);
        file.sync().expect("the fault is cleared");
        assert_eq!(read(&disk, "log"), Some(vec![9; 512]), "readers see the page");
        disk.crash(CrashKind::PowerLoss);
        read(&disk, "log") == Some(vec![0; 512])
    });
    assert!((10..90).contains(&lost.count()));
}

#[test]
fn a_full_disk_returns_an_error() {
    let disk = disk(1);
    disk.set_fault(Some(DiskFault::Full { after: 100 }));
    let mut file = disk.create("a", 60).expect("there is room");
    assert_eq!(file.write_at(50, &[0; 60]).map_err(|error| error.kind), Err(DiskErrorKind::Full));
    file.write_at(50, &[0; 40]).expect("30 more bytes fit");
}
