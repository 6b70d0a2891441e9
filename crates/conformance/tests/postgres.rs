//! Runs the suite on PostgreSQL.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(servers::postgres)
}
