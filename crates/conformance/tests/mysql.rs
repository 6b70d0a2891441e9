//! Runs the suite on MariaDB.

use althing_conformance::{run, servers};

fn main() -> std::process::ExitCode {
    run(servers::mysql)
}
