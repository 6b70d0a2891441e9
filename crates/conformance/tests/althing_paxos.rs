//! Runs the suite on an Althing cluster with Multi-Paxos.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(|| Some(servers::althing("paxos")))
}
