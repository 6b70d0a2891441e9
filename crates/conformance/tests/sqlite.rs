//! Runs the suite on an SQLite file.

use althing_conformance::{Deployment, run};

fn main() -> std::process::ExitCode {
    run(|| {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let url = format!("sqlite:{}", folder.path().join("locks.db").display());
        Some(Deployment::start(folder, Vec::new(), move |_| url.clone()))
    })
}
