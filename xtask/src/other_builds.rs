//! Builds the other versions of `althing` that soak tests run: releases, and a planted bug.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::command::{cargo, succeeds, succeeds_quietly, target_dir};
use crate::servers::install_once;

/// The last release without large transactions, and the last without cluster identities.
const RELEASES: [&str; 2] = ["e89c7d97", "595b72c4"];

/// Puts the programs where `crates/testbed/src/tools.rs` finds them. No other build may run
/// meanwhile, because it would replace the planted program before it is copied.
pub(crate) fn install(root: &Path) -> Result<()> {
    let target = target_dir(root);
    for release in RELEASES {
        let folder = target.join(format!("servers/althing-{release}"));
        let build =
            |folder: &Path| build_release(root, release, folder).map_err(|error| error.to_string());
        install_once(&folder, &[&format!("althing {release}")], build)?;
    }

    let mut planted =
        cargo(root, &["build", "--quiet", "--locked", "--workspace", "--bin", "althing"]);
    planted.args(["--features", "althing-node/planted-bugs"]);
    ensure!(succeeds(&mut planted)?, "cannot build the planted bug");
    keep_program(&target, &target.join("servers/althing-planted"))
}

/// Uses a target folder of its own, because cargo would mistake its crates for today's.
fn build_release(root: &Path, release: &str, folder: &Path) -> Result<()> {
    let work = tempfile::tempdir_in(target_dir(root))?;
    let (archive, target) = (work.path().join("source.tar"), work.path().join("target"));
    let mut export = Command::new("git");
    export.current_dir(root).args(["archive", release, "--output"]).arg(&archive);
    ensure!(succeeds_quietly(&mut export), "the checkout lacks that commit");
    let mut unpack = Command::new("tar");
    ensure!(succeeds_quietly(unpack.current_dir(&work).arg("-xf").arg(archive)), "tar failed");
    let mut build =
        cargo(work.path(), &["build", "--quiet", "--locked", "--package", "althing-cli"]);
    build.env("CARGO_TARGET_DIR", &target).env("CARGO_INCREMENTAL", "0");
    ensure!(succeeds_quietly(build.env("CARGO_PROFILE_DEV_DEBUG", "false")), "cargo failed");
    keep_program(&target, folder)
}

fn keep_program(target: &Path, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder)?;
    fs::copy(target.join("debug/althing"), folder.join("althing"))?;
    Ok(())
}
