//! Lints the code with each set of features that somebody builds.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::command::{cargo, metadata, succeeds, target_dir, text_of};

/// This feature only compiles OpenSSL, which takes minutes. The release wheel has it.
pub(crate) const VENDORED: &str = "kafka-tls-vendored";

/// Returns the option that enables every feature of every crate.
pub(crate) fn all(root: &Path) -> Result<String> {
    Ok(format!("--features={}", list(root)?.join(",")))
}

/// Returns the option that skips the minutes of compiling librdkafka, where nothing is linked.
pub(crate) fn without_librdkafka() -> Result<String> {
    let host = text_of(Command::new("rustc").args(["--print", "host-tuple"]))?;
    Ok(format!("--config=target.{}.rdkafka.rustc-link-lib=[]", host.trim()))
}

pub(crate) fn lint_all(root: &Path) -> Result<bool> {
    let mut passed = lint(root, &["--workspace", "--all-targets", &all(root)?])?;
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

/// Checks the documentation of every item.
pub(crate) fn document_all(root: &Path) -> Result<bool> {
    let mut doc = with_clippy(root, "doc")?;
    doc.args(["--workspace", "--no-deps", "--document-private-items", &all(root)?]);
    succeeds(doc.env("RUSTDOCFLAGS", "-D warnings"))
}

/// Lints the smaller builds: the command with and without its default features, and the library
/// without a feature, with each alone, and beside a program's own sqlx.
pub(crate) fn lint_each(root: &Path) -> Result<bool> {
    let mut passed = lint(root, &["--package", "althing-cli"])?;
    passed &= lint(root, &["--package", "althing-cli", "--no-default-features"])?;
    passed &= check_beside_sqlx(root)?;

    passed &= lint_library(root, "")?;
    for feature in list(root)?.iter().filter_map(|feature| feature.strip_prefix("althing/")) {
        passed &= lint_library(root, feature)?;
    }
    Ok(passed)
}

/// Checks that the tests add no feature to what `cargo run` has compiled, because that would
/// compile all crates above it again. `cargo xtask test` may add features to Althing's own crates.
pub(crate) fn check_shared_build(root: &Path) -> Result<bool> {
    let tree = |arguments: &[&str]| -> Result<BTreeSet<String>> {
        let mut tree = cargo(root, &["tree", "--prefix=none", "--format={p} {f}"]);
        let text = text_of(tree.args(arguments))?;
        Ok(text.lines().map(|row| row.replace(" (*)", "")).collect())
    };
    let of_run = tree(&["--edges=no-dev"])?;
    let of_test = tree(&[])?;
    let of_xtask = tree(&["--workspace", "--features=servers,althing-conformance/kafka"])?;

    let is_foreign = |row: &&String| !row.starts_with("althing");
    let changed =
        of_run.difference(&of_test).chain(of_run.difference(&of_xtask).filter(is_foreign));
    let changed = BTreeSet::from_iter(changed);
    for row in &changed {
        println!("the tests add a feature to {row}; enable it in xtask/features");
    }
    Ok(changed.is_empty())
}

/// Checks a program whose sqlx forces the oldest SQLite binding that the library accepts.
fn check_beside_sqlx(root: &Path) -> Result<bool> {
    let folder = tempfile::tempdir()?;
    let library = root.join("crates/althing");
    let manifest = format!(
        "package = {{ name = 'user', edition = '2024' }}\nlib.path = 'lib.rs'\n[dependencies]\n\
         althing = {{ path = {library:?}, features = ['sqlite', 'sqlx', 'transactions'] }}\n\
         sqlx = {{ version = '0.9', default-features = false, features = ['chrono'] }}"
    );
    let [path, source, lock] =
        ["Cargo.toml", "lib.rs", "Cargo.lock"].map(|it| folder.path().join(it));
    fs::write(&path, manifest).and_then(|()| fs::write(source, ""))?;
    let locked = fs::read_to_string(root.join("Cargo.lock"))?;
    let is_binding =
        |it: &str| it.contains("= \"rusqlite\"") || it.contains("= \"libsqlite3-sys\"");
    fs::write(
        lock,
        locked.split_inclusive("\n\n").filter(|it| !is_binding(it)).collect::<String>(),
    )?;
    let mut check = cargo(root, &["check", "--quiet", "--manifest-path"]);
    succeeds(check.arg(path).arg("--target-dir").arg(target_dir(root)))
}

fn lint_library(root: &Path, feature: &str) -> Result<bool> {
    lint(root, &["--package", "althing", "--features", feature])
}

fn lint(root: &Path, arguments: &[&str]) -> Result<bool> {
    let passed = succeeds(with_clippy(root, "check")?.arg("--keep-going").args(arguments))?;
    if !passed {
        println!("failed: cargo clippy {}", arguments.join(" "));
    }
    Ok(passed)
}

/// Returns a cargo that checks the workspace's crates as `cargo clippy -- -Dwarnings` does. So
/// rustdoc reuses the work of the linter, and no crate is checked twice.
fn with_clippy(root: &Path, subcommand: &str) -> Result<Command> {
    let mut command = cargo(root, &[subcommand, "--quiet", "--locked", &without_librdkafka()?]);
    command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver").env("CLIPPY_ARGS", "-Dwarnings");
    Ok(command)
}

/// Returns each feature as `CRATE/FEATURE`.
pub(crate) fn list(root: &Path) -> Result<Vec<String>> {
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
