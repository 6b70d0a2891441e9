//! Builds the server with full optimization, and runs its comparison with etcd.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::command::{cargo, succeeds, target_dir};
use crate::install::Installer;

/// Passes `arguments` to `althing-bench server`. Without any, it rewrites the report page.
pub(crate) fn run(root: &Path, arguments: &[String]) -> Result<bool> {
    let packages = ["--package", "althing-cli", "--package", "althing-bench"];
    let mut bench = Command::new(target_dir(root).join("release/althing-bench"));
    bench.arg("server").args(arguments);
    if !arguments.iter().any(|argument| argument.starts_with("--etcd")) {
        let etcd = althing_testbed::need("etcd-3.7");
        Installer::new(root).provide(etcd).map_err(anyhow::Error::msg)?;
        bench.arg("--etcd").arg(etcd.path("etcd"));
    }
    if arguments.is_empty() {
        bench.arg("--page").arg(root.join("docs/benchmarks"));
    }
    let mut build = cargo(root, &["build", "--locked", "--release"]);
    // Writing back the build's files would slow down the first measurements.
    Ok(succeeds(build.args(packages))?
        && succeeds(&mut Command::new("sync"))?
        && succeeds(&mut bench)?)
}
