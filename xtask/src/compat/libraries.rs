//! Compares the library crates with those of the release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

use super::reexports::{Paths, read_json};
use super::rustdoc::{self, Library};
use super::{moves, release_folder, report};
use crate::command::{cargo, run_quietly, target_dir};
use crate::install::install_once;

/// Each version reads the JSON of only a few versions of rustdoc.
const CHECKER: &str = "cargo-semver-checks@0.51.0";
/// The checker's exit code for a break. Any other failure is its own.
const EXIT_BROKEN: i32 = 100;

pub(super) fn compare(root: &Path, release: &Path) -> Result<bool> {
    let checker = install_checker(root)?;
    let target = target_dir(root).join("compat/build");
    let released = rustdoc::libraries(release)?;
    let released_files = release_folder(root).join("rustdoc");
    install_once(&released_files, &[&format!("the JSON of {}", rustdoc::version()?)], || {
        Ok(fs::rename(rustdoc::describe(release, &released, &target)?, &released_files)?)
    })?;
    let current = rustdoc::libraries(root)?;
    let current_files = rustdoc::describe(root, &current, &target)?;

    let mut breaks = Vec::new();
    for old in &released {
        let name = &old.name;
        let Some(new) = current.iter().find(|library| library.name == *name) else {
            breaks.push(format!("the crate {name} is gone"));
            continue;
        };
        let before = read_json(&old.file_in(&released_files))?;
        let after = read_json(&new.file_in(&current_files))?;
        let mut found = lost_features(old, new);
        found.extend(lost_reexports(&before, &after)?);
        for (before, after) in moves::split(before, after, &current_files)? {
            found.extend(run_checker(&checker, &before, &after)?);
        }
        println!("{name}: {}", if found.is_empty() { "ok" } else { "FAILED" });
        breaks.extend(found.iter().map(|description| format!("{name}: {description}")));
    }
    Ok(report(&breaks))
}

/// Builds it unoptimized, which saves more time than its runs lose.
fn install_checker(root: &Path) -> Result<PathBuf> {
    let folder = target_dir(root).join("tools/semver-checks");
    install_once(&folder, &[CHECKER], || {
        let build = tempfile::tempdir_in(target_dir(root))?;
        let mut install = cargo(root, &["install", "--quiet", "--locked", "--debug", CHECKER]);
        install.arg("--root").arg(&folder).arg("--target-dir").arg(build.path());
        // Its manifest optimizes the dependencies in this profile too.
        for setting in ["opt-level=0", "debug-assertions=false"] {
            install.arg(format!("--config=profile.dev.package.\"*\".{setting}"));
        }
        install.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0");
        run_quietly(&mut install).with_context(|| format!("cannot install {CHECKER}"))
    })?;
    Ok(folder.join("bin/cargo-semver-checks"))
}

/// Returns the checker's report, if it finds a break.
fn run_checker(checker: &Path, before: &Value, after: &Value) -> Result<Option<String>> {
    let folder = tempfile::tempdir()?;
    let [old, new] = ["old.json", "new.json"].map(|it| folder.path().join(it));
    fs::write(&old, before.to_string())?;
    fs::write(&new, after.to_string())?;
    let mut command = Command::new(checker);
    // Otherwise, a step from 0.2 to 0.3 would allow every break.
    command.args(["semver-checks", "--release-type", "minor"]);
    command.arg("--baseline-rustdoc").arg(old).arg("--current-rustdoc").arg(new);
    let output = command.output().with_context(|| format!("cannot start {CHECKER}"))?;
    match output.status.code() {
        Some(0) => Ok(None),
        Some(EXIT_BROKEN) => Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned())),
        _ => bail!("{CHECKER} failed: {}", String::from_utf8_lossy(&output.stderr)),
    }
}

/// The checker gets no manifests, so it cannot do this.
fn lost_features(old: &Library, new: &Library) -> Vec<String> {
    let gone = old.features.iter().filter(|name| !new.features.contains(name));
    let off = old.default_features.iter().filter(|name| !new.default_features.contains(name));
    gone.map(|name| format!("the feature `{name}` is gone"))
        .chain(off.map(|name| format!("the feature `{name}` is no longer a default")))
        .collect()
}

fn lost_reexports(old: &Value, new: &Value) -> Result<Vec<String>> {
    let current = Paths::of(new)?;
    let lost = Paths::of(old)?.foreign.into_keys().filter(|path| !current.contains(path));
    Ok(lost.map(|path| format!("the re-export `{path}` is gone")).collect())
}

#[test]
fn a_feature_may_be_added_but_not_removed_or_turned_off() {
    let library = |features: &str, defaults: &str| Library {
        name: "ring".to_owned(),
        features: features.split(' ').map(String::from).collect(),
        default_features: defaults.split(' ').map(String::from).collect(),
    };
    let small = library("md5 sha1", "md5");
    let large = library("md5 sha1 tower", "md5 sha1");
    assert!(lost_features(&small, &large).is_empty());
    assert_eq!(
        lost_features(&large, &small),
        ["the feature `tower` is gone", "the feature `sha1` is no longer a default"]
    );
}
