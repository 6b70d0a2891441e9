//! Installs Debian's packages, without starting or enabling their services.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::write_script;
use crate::command::{find_in_path, run_quietly};

/// The programs with which a package starts and enables its service, and what runs in their place.
/// The last two record the service as disabled, so that an upgrade does not enable it either.
const SERVICE_TOOLS: [(&str, &str); 4] = [
    ("invoke-rc.d", "exit 0"),
    ("deb-systemd-invoke", "exit 0"),
    (
        "deb-systemd-helper",
        r#"[ "$1" = enable ] && shift && set -- update-state "$@"
           exec /usr/bin/deb-systemd-helper "$@""#,
    ),
    (
        "update-rc.d",
        r#"[ "$2" = defaults ] && set -- "$1" defaults-disabled
           exec /usr/sbin/update-rc.d "$@""#,
    ),
];

/// Installs packages on the system. That needs root on Debian or a derivative.
pub(super) fn install(packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    let names = packages.join(" ");
    let user = Command::new("id").arg("-u").output()?;
    let may_install = user.stdout.trim_ascii() == b"0" && find_in_path("apt-get").is_some();
    ensure!(may_install, "not installed (as root on Debian: apt-get install {names})");

    println!("installing {names} with apt-get; no service starts");
    let tools = tempfile::tempdir()?;
    for (name, script) in SERVICE_TOOLS {
        write_script(&tools.path().join(name), script)?;
    }
    // A shell would pass over a script that it cannot run, and find the real tool.
    run_quietly(&mut Command::new(tools.path().join("invoke-rc.d")))?;
    let path = format!("DPkg::Path={}:/usr/sbin:/usr/bin:/sbin:/bin", tools.path().display());
    let mut apt = Command::new("apt-get");
    apt.env("DEBIAN_FRONTEND", "noninteractive").args(["-o", &path, "install", "--yes"]);
    apt.args(["--no-install-recommends", "--no-upgrade", "--no-remove"]).args(packages);
    // A fresh container has no package lists.
    run_quietly(&mut apt).or_else(|_| update().and_then(|()| run_quietly(&mut apt)))
}

/// Returns the URL of apt's main Debian archive, which has the other releases too.
pub(super) fn mirror() -> Result<String> {
    let found = listed_mirror().or_else(|| update().ok().and_then(|()| listed_mirror()));
    found.context("apt has no package list of a Debian mirror")
}

fn listed_mirror() -> Option<String> {
    let mut apt = Command::new("apt-get");
    apt.args(["indextargets", "--format", "$(REPO_URI)", "Label: Debian"]);
    let urls = String::from_utf8(apt.output().ok()?.stdout).ok()?;
    Some(urls.lines().next()?.trim_end_matches('/').to_owned())
}

fn update() -> Result<()> {
    run_quietly(Command::new("apt-get").args(["update", "--quiet"]))
}
