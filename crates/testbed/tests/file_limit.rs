//! A program of its own, because the limit holds for the whole process.

use std::fs::File;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[test]
fn a_test_with_a_port_may_open_more_files_than_its_shell() {
    let low = Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, low).expect("a process may lower its limit");
    let open_many = || (0..512).map(|_| File::open("/dev/null")).collect::<Result<Vec<_>, _>>();
    assert!(open_many().is_err());
    althing_testbed::free_port();
    assert!(open_many().is_ok());
}
