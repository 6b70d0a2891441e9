//! Runs the suite on an SQLite file.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(servers::sqlite)
}
