//! Runs the suite on ZooKeeper.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(servers::zookeeper)
}
