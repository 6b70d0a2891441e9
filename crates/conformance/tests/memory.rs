//! Runs the suite on the in-memory engine.

use althing_conformance::{Deployment, run};

fn main() -> std::process::ExitCode {
    run(|| Some(Deployment::local("mem:")))
}
