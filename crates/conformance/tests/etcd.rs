//! Runs the suite on etcd.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(servers::etcd)
}
