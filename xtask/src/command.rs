//! Helpers that start other programs.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub(crate) use althing_testbed::without_package_variables;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::cost;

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
    Ok(cost::wait(start(command)?)?.success())
}

/// Runs `command` with only its errors shown.
pub(crate) fn run_quietly(command: &mut Command) -> Result<()> {
    let has_succeeded = succeeds(command.stdin(Stdio::null()).stdout(Stdio::null()))?;
    ensure!(has_succeeded, "{} failed", command.get_program().display());
    Ok(())
}

/// Returns what `command` prints. Its errors are shown.
pub(crate) fn bytes_of(command: &mut Command) -> Result<Vec<u8>> {
    let mut child = start(command.stdin(Stdio::null()).stdout(Stdio::piped()))?;
    let mut printed = Vec::new();
    child.stdout.take().expect("it is piped").read_to_end(&mut printed)?;

    ensure!(cost::wait(child)?.success(), "{} failed", command.get_program().display());
    Ok(printed)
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

fn start(command: &mut Command) -> Result<Child> {
    command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))
}
