//! Runs the queue suite on every engine.

use althing_conformance::{Deployment, queue};

fn main() -> std::process::ExitCode {
    queue::run(&[("memory", || Some(Deployment::local("mem:")))])
}
