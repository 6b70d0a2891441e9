//! Installs the Python and Node.js clients that the tests use, in cargo's target folder.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::command::{succeeds_quietly, target_dir};

/// Packages from PyPI.
const PYTHON_PACKAGES: [&str; 4] =
    ["etcd3gw==2.7.0", "aetcd==1.0.0", "nats-py==2.17.0", "pika==1.5.2"];
/// Package from npm.
const NPM_PACKAGE: &str = "etcd3@1.1.2";

/// The skip reason of tests that need these clients. It is allowed even with `--no-skip`, because
/// no code change can fix an unreachable registry.
pub(crate) const SKIP_REASON: &str = "the clients are not installed";

/// Installs the clients if they are missing. Prints a message if the installation fails.
pub(crate) fn install(root: &Path) -> Result<()> {
    let folder = target_dir(root).join("clients");
    let complete = folder.join("complete");
    let wanted = format!("{} {NPM_PACKAGE}\n", PYTHON_PACKAGES.join(" "));
    if fs::read_to_string(&complete).is_ok_and(|present| present == wanted) {
        return Ok(());
    }
    if folder.exists() {
        fs::remove_dir_all(&folder).context("cannot remove the outdated clients")?;
    }
    fs::create_dir_all(&folder).context("cannot create the clients' folder")?;
    println!("installing {}, {NPM_PACKAGE}", PYTHON_PACKAGES.join(", "));
    if create_environment(&folder.join("python"), &PYTHON_PACKAGES) && install_node(&folder) {
        fs::write(complete, wanted).context("cannot write to the clients' folder")?;
    } else {
        println!("cannot install the clients from PyPI and npm");
    }
    Ok(())
}

/// Creates a virtual environment with these packages from PyPI. Returns whether it succeeds.
pub(crate) fn create_environment(folder: &Path, packages: &[&str]) -> bool {
    let makes = |python: &str| {
        let mut command = Command::new(python);
        succeeds_quietly(command.args(["-m", "venv"]).arg(folder))
    };
    // Debian ships `venv` as a separate package.
    let mut apt = Command::new("apt-get");
    apt.args(["install", "--yes", "--quiet", "python3-venv"]);
    let is_made = makes("python3")
        || (succeeds_quietly(&mut apt) && (makes("python3") || makes("/usr/bin/python3")));
    let mut pip = Command::new(folder.join("bin/pip"));
    is_made
        && succeeds_quietly(
            pip.args(["install", "--quiet", "--disable-pip-version-check"]).args(packages),
        )
}

fn install_node(folder: &Path) -> bool {
    let folder = folder.join("node");
    let mut npm = Command::new("npm");
    npm.args(["install", "--no-audit", "--no-fund", "--silent", NPM_PACKAGE]).current_dir(&folder);
    fs::create_dir_all(&folder).is_ok() && succeeds_quietly(&mut npm)
}
