//! Runs the memcached example against real memcached processes.

#[path = "../examples/memcached/client.rs"]
mod client;
#[path = "../examples/memcached/scenario.rs"]
mod scenario;
#[path = "../examples/memcached/server.rs"]
mod server;

#[test]
#[ignore = "needs memcached"]
fn killing_a_server_loses_only_its_keys() {
    let program = althing_testbed::program("memcached");
    let report = scenario::run(&program, 5, 2_000).expect("five servers run");
    assert_eq!(report.stored.len(), 5, "{:?}", report.stored);
    assert!(report.stored.values().all(|keys| *keys > 200), "{:?}", report.stored);
    assert_eq!(report.lost, report.stored[&report.killed]);
    assert_eq!(report.kept, 2_000 - report.lost);
    assert_eq!(report.moved, report.lost);
    assert_eq!(report.moved_needlessly, 0);
    assert_eq!(report.found_again, 2_000);
}
