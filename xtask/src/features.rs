//! Lints the code with each set of features that somebody builds.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result};

use crate::command::{cargo, metadata, succeeds, target_dir, text_of};

/// This feature only compiles OpenSSL, which takes minutes. The release wheel has it.
pub(crate) const VENDORED: &str = "kafka-tls-vendored";

/// Returns the option that enables every feature of every crate.
pub(crate) fn all(root: &Path) -> Result<String> {
    Ok(format!("--features={}", list(root)?.join(",")))
}

pub(crate) fn lint_all(root: &Path) -> Result<bool> {
    let mut passed = lint(root, &["--all-targets", &all(root)?])?;
    for folder in ["bench/queue-peers/apalis", "bench/replication-peers/althing", "fuzz/libfuzzer"]
    {
        let folder = root.join(folder);
        let mut clippy = cargo(&folder, &["clippy", "--quiet", "--target-dir"]);
        // Nothing is linked, so the library need not exist.
        clippy.env("CUSTOM_LIBFUZZER_PATH", "./libfuzzer.a");
        passed &= succeeds(clippy.arg(target_dir(root)).args(["--", "-D", "warnings"]))?;
        passed &= succeeds(&mut cargo(&folder, &["fmt", "--check"]))?;
    }
    Ok(passed)
}

/// Lints the command as `cargo install` builds it, and the library with one engine.
pub(crate) fn lint_few(root: &Path) -> Result<bool> {
    Ok(lint(root, &["--package", "althing-cli"])? & lint_library(root, "redis")?)
}

/// Lints the library without a feature, and with each feature alone.
pub(crate) fn lint_each(root: &Path) -> Result<bool> {
    let mut passed = lint_library(root, "")?;
    for feature in list(root)?.iter().filter_map(|feature| feature.strip_prefix("althing/")) {
        passed &= lint_library(root, feature)?;
    }
    Ok(passed)
}

/// Checks that `cargo test` gives no dependency a feature that `cargo run` does not.
pub(crate) fn check_shared_build(root: &Path) -> Result<bool> {
    let tree = |edges| {
        text_of(&mut cargo(root, &["tree", "-e", edges, "--prefix=none", "--format={p} {f}"]))
    };
    let rows = |text: String| BTreeSet::from_iter(text.lines().map(|row| row.replace(" (*)", "")));
    let of_run = rows(tree("normal,no-proc-macro")?);
    let of_test = rows(tree("normal,dev,no-proc-macro")?);
    for row in of_run.difference(&of_test) {
        println!("the tests add a feature to {row}; add their dependency to xtask/features");
    }
    Ok(of_run.is_subset(&of_test))
}

fn lint_library(root: &Path, feature: &str) -> Result<bool> {
    lint(root, &["--package", "althing", "--features", feature])
}

fn lint(root: &Path, arguments: &[&str]) -> Result<bool> {
    let mut clippy = cargo(root, &["clippy", "--quiet", "--locked", "--keep-going"]);
    let passed = succeeds(clippy.args(arguments).args(["--", "-D", "warnings"]))?;
    if !passed {
        println!("failed: cargo clippy {}", arguments.join(" "));
    }
    Ok(passed)
}

/// Returns each feature as `CRATE/FEATURE`.
fn list(root: &Path) -> Result<Vec<String>> {
    let metadata = metadata(root)?;
    let mut list = Vec::new();
    for package in metadata["packages"].as_array().context("no packages")? {
        let name = package["name"].as_str().context("a package has no name")?;
        let features = package["features"].as_object().context("no features")?.keys();
        let wanted = features.filter(|feature| *feature != VENDORED);
        list.extend(wanted.map(|feature| format!("{name}/{feature}")));
    }
    Ok(list)
}
