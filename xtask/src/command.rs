//! Helpers that start other programs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

pub(crate) use althing_testbed::without_package_variables;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// Returns a command that runs, in `root`, the cargo that started this program.
pub(crate) fn cargo(root: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root).args(arguments);
    without_package_variables(command)
}

/// Returns `command` with the lowest CPU priority.
pub(crate) fn nice(command: &Command) -> Command {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
    if let Some(folder) = command.get_current_dir() {
        nice.current_dir(folder);
    }
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    nice
}

/// Runs `command` with inherited output. Returns whether it succeeded.
pub(crate) fn succeeds(command: &mut Command) -> Result<bool> {
    let program = command.get_program().to_string_lossy().into_owned();
    let status = command.status().with_context(|| format!("cannot start {program}"))?;
    Ok(status.success())
}

/// Runs `command` with only its errors shown.
pub(crate) fn run_quietly(command: &mut Command) -> Result<()> {
    let has_succeeded = succeeds(command.stdin(Stdio::null()).stdout(Stdio::null()))?;
    ensure!(has_succeeded, "{} failed", command.get_program().display());
    Ok(())
}

/// Returns what `command` prints. Its errors are shown.
pub(crate) fn bytes_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.stderr(Stdio::inherit()).output();
    let program = command.get_program().display();
    let output = output.with_context(|| format!("cannot start {program}"))?;
    ensure!(output.status.success(), "{program} failed");
    Ok(output.stdout)
}

/// Like [`bytes_of`], for text.
pub(crate) fn text_of(command: &mut Command) -> Result<String> {
    Ok(String::from_utf8(bytes_of(command)?)?)
}

/// Returns cargo's description of the workspace in `root`, without the dependencies.
pub(crate) fn metadata(root: &Path) -> Result<Value> {
    let json = bytes_of(&mut cargo(root, &["metadata", "--no-deps", "--format-version=1"]))?;
    Ok(serde_json::from_slice(&json)?)
}

/// Calls `work`, and prints how long that part of the run takes.
pub(crate) fn timed<T>(name: &str, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = work();
    println!("== {name}: {:.0} s", start.elapsed().as_secs_f64());
    result
}

/// Looks `program` up in `PATH`.
pub(crate) fn find_in_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// Returns cargo's target folder.
pub(crate) fn target_dir(root: &Path) -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), |it| root.join(it))
}

pub(crate) fn is_env_flag_set(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| !matches!(&*value, "" | "0" | "false"))
}

/// Reports a check whose tool is missing. Returns whether that is allowed, which it is not in CI.
pub(crate) fn may_skip(error: &anyhow::Error) -> bool {
    println!("SKIPPED: {error:#}");
    !is_env_flag_set("CI")
}
