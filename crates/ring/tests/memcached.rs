//! Runs the memcached example against real memcached processes.

use std::io::Write as _;
use std::path::PathBuf;

#[path = "../examples/memcached/client.rs"]
mod client;
#[path = "../examples/memcached/scenario.rs"]
mod scenario;
#[path = "../examples/memcached/server.rs"]
mod server;

/// Returns the path of memcached, or reports the test as skipped.
fn memcached(test: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .chain(["/usr/sbin".into()])
        .map(|folder| folder.join("memcached"))
        .find(|file| file.is_file());
    if found.is_none() {
        let why = "memcached is not installed (Debian: apt-get install memcached)";
        let line = format!("SKIPPED: {test}: {why}\n");
        eprint!("{line}");
        if let Some(path) = std::env::var_os("ALTHING_SKIPPED") {
            let file = std::fs::OpenOptions::new().append(true).create(true).open(path);
            file.and_then(|mut file| file.write_all(line.as_bytes())).expect("writable");
        }
    }
    found
}

#[test]
fn killing_a_server_loses_only_its_keys() {
    let test = "killing_a_server_loses_only_its_keys";
    let Some(program) = memcached(test) else { return };
    let report = scenario::run(&program, 5, 2_000).expect("five servers run");
    assert_eq!(report.stored.len(), 5, "{:?}", report.stored);
    assert!(report.stored.values().all(|keys| *keys > 200), "{:?}", report.stored);
    assert_eq!(report.lost, report.stored[&report.killed]);
    assert_eq!(report.kept, 2_000 - report.lost);
    assert_eq!(report.moved, report.lost);
    assert_eq!(report.moved_needlessly, 0);
    assert_eq!(report.found_again, 2_000);
}
