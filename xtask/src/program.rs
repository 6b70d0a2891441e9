//! Builds and runs one test executable.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::command::{cargo, nice};

/// The name and value of an environment variable.
pub(crate) type EnvVar<'a> = (&'a str, &'a OsStr);

/// CPU priority of a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Normal,
    Lowest,
}

impl Priority {
    fn apply_to(self, command: Command) -> Command {
        if self == Self::Lowest { nice(&command) } else { command }
    }
}

/// Options for running test programs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunOptions<'a> {
    /// Number of tests that a program runs in parallel.
    pub(crate) threads: usize,
    pub(crate) priority: Priority,
    pub(crate) variables: &'a [EnvVar<'a>],
    /// Suffix for the program's name in the output, such as " on Multi-Paxos".
    pub(crate) note: &'a str,
}

/// A built test executable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    /// The source path, relative to the checkout.
    pub(crate) source: String,
    file: PathBuf,
    /// The package folder, used as the working directory.
    folder: PathBuf,
    /// The tests to run, or none for all.
    tests: Vec<String>,
}

impl Program {
    /// Builds the tests that the `cargo test` `arguments` select. Returns `None` if the build
    /// fails; cargo prints the errors.
    pub(crate) fn build(
        root: &Path,
        arguments: &[&str],
        priority: Priority,
    ) -> Result<Option<Vec<Self>>> {
        let mut command = cargo(root, &["test", "--locked", "--no-run"]);
        command.arg("--message-format=json-render-diagnostics").args(arguments);
        let output = priority.apply_to(command).stderr(Stdio::inherit()).output();
        let output = output.context("cannot start cargo")?;
        let messages = String::from_utf8_lossy(&output.stdout);
        let programs = messages
            .lines()
            .filter_map(|message| Self::from_cargo_message(message, root))
            .collect();
        Ok(output.status.success().then_some(programs))
    }

    /// Parses one JSON message from cargo. Returns `None` unless it describes a test executable.
    fn from_cargo_message(message: &str, root: &Path) -> Option<Self> {
        let message: Value = serde_json::from_str(message).ok()?;
        let path = |value: &Value| value.as_str().map(PathBuf::from);
        if message["profile"]["test"] != true {
            return None;
        }
        let source = path(&message["target"]["src_path"])?;
        Some(Self {
            source: source.strip_prefix(root).unwrap_or(&source).display().to_string(),
            file: path(&message["executable"])?,
            folder: path(&message["manifest_path"])?.parent()?.to_owned(),
            tests: Vec::new(),
        })
    }

    /// Returns one program for each top-level module, with the module's path as its source.
    pub(crate) fn split_by_module(&self) -> Result<Vec<Self>> {
        let listed = Command::new(&self.file).args(["--list", "--format=terse"]).output()?;
        let mut modules: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for line in String::from_utf8_lossy(&listed.stdout).lines() {
            let Some(test) = line.strip_suffix(": test") else { continue };
            let module = test.split("::").next().unwrap_or(test);
            modules
                .entry(self.source.replace("main.rs", module))
                .or_default()
                .push(test.to_owned());
        }
        ensure!(listed.status.success() && !modules.is_empty(), "{} lists no test", self.source);
        Ok(modules
            .into_iter()
            .map(|(source, tests)| Self { source, tests, ..self.clone() })
            .collect())
    }

    /// Returns whether the source is one of `sources` or is inside one of them.
    pub(crate) fn has_source_in(&self, sources: &[&str]) -> bool {
        sources.iter().any(|source| Path::new(&self.source).starts_with(source))
    }

    /// Runs the program. Returns its exit status, output and duration.
    pub(crate) fn run(&self, options: &RunOptions<'_>) -> Result<(ExitStatus, String, Duration)> {
        let began = Instant::now();
        // The output goes to a file, because a leaked child process could keep a pipe open forever.
        let printed = NamedTempFile::new().context("cannot create the test output file")?;
        let output = printed.reopen().context("cannot open the test output file")?;
        let errors = output.try_clone().context("cannot open the test output file")?;
        let mut command = options.priority.apply_to(Command::new(&self.file));
        if !self.tests.is_empty() {
            command.arg("--exact").args(&self.tests);
        }
        let status = command
            .current_dir(&self.folder)
            .env("CARGO_MANIFEST_DIR", &self.folder)
            .env("RUST_TEST_THREADS", options.threads.to_string())
            .envs(options.variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .status()
            .with_context(|| format!("cannot start {}", self.file.display()))?;
        let output = fs::read(printed.path()).context("cannot read the test output")?;
        let output = String::from_utf8_lossy(&output).trim().to_owned();
        Ok((status, output, began.elapsed()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::command::find_in_path;

    /// Returns a standard system program as a test program.
    pub(crate) fn system_program(name: &str) -> Program {
        let file = find_in_path(name).expect("the program is installed");
        Program { source: name.to_owned(), file, folder: "/".into(), tests: Vec::new() }
    }

    #[test]
    fn test_executables_are_read_from_cargo_messages() {
        let message = |test: bool| {
            serde_json::json!({
                "reason": "compiler-artifact",
                "manifest_path": "/here/crates/sim/Cargo.toml",
                "target": { "src_path": "/here/crates/sim/tests/seeds.rs" },
                "profile": { "test": test },
                "executable": "/target/seeds-1",
            })
            .to_string()
        };
        let read = |message: &str| Program::from_cargo_message(message, Path::new("/here"));
        let seeds = read(&message(true)).expect("it is a test");
        assert_eq!(seeds.source, "crates/sim/tests/seeds.rs");
        assert_eq!(seeds.folder, Path::new("/here/crates/sim"));
        assert!(
            seeds.has_source_in(&["fuzz", "crates/sim"]) && !seeds.has_source_in(&["crates/si"])
        );
        assert_eq!(read(&message(false)), None);
        assert_eq!(read("no message"), None);
    }
}
