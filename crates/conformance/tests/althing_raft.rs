//! Runs the suite on an Althing cluster with Raft.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(|| Some(servers::althing("raft")))
}
