//! Runs the suite on Redis.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(servers::redis)
}
