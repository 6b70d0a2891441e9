//! Runs the suite on PostgreSQL with `mode=advisory`.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(servers::postgres_advisory)
}
