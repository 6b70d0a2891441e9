//! Builds the other versions of `althing` that soak tests run: releases, and a planted bug.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use super::install_once;
use crate::command::{cargo, run_quietly, target_dir};

/// No other build may run meanwhile, because it would replace the program before it is copied.
pub(super) fn planted(root: &Path, folder: &Path) -> Result<()> {
    let mut build = cargo(root, &["build", "--quiet", "--locked", "--bin", "althing"]);
    run_quietly(build.args(["--features", "althing-node/planted-bugs"]))?;
    keep_program(&target_dir(root), folder)
}

/// Uses a target folder of its own, because cargo would mistake its crates for today's.
pub(super) fn release(root: &Path, commit: &str, folder: &Path) -> Result<()> {
    install_once(folder, &[&format!("althing {commit}")], || {
        let work = tempfile::tempdir_in(target_dir(root))?;
        export(root, commit, work.path())?;
        let target = work.path().join("target");
        let mut build = cargo(work.path(), &["build", "--quiet", "--locked", "-p", "althing-cli"]);
        build.env("CARGO_TARGET_DIR", &target).env("CARGO_INCREMENTAL", "0");
        run_quietly(build.env("CARGO_PROFILE_DEV_DEBUG", "false"))?;
        keep_program(&target, folder)
    })
}

/// Writes the files of a commit into `folder`.
fn export(root: &Path, commit: &str, folder: &Path) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    let mut git = Command::new("git");
    git.current_dir(root).args(["archive", commit, "--output"]).arg(archive.path());
    run_quietly(&mut git).with_context(|| format!("the checkout lacks the commit {commit}"))?;
    fs::create_dir_all(folder)?;
    run_quietly(Command::new("tar").current_dir(folder).arg("-xf").arg(archive.path()))
}

fn keep_program(target: &Path, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder)?;
    fs::copy(target.join("debug/althing"), folder.join("althing"))?;
    Ok(())
}
