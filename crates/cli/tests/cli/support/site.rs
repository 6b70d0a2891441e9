//! Runs commands on an engine of their own.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use althing_testbed::clean_command;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::{Background, althing, code, feed, stderr, wait_until};

/// A folder with an SQLite engine, in which the commands run.
#[derive(Debug)]
pub struct Site(TempDir);

impl Site {
    pub fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary folder"))
    }

    /// Splits `line` at spaces. `script` becomes a shell command after `--`.
    pub fn command(&self, line: &str, script: &str) -> Command {
        let mut command = althing();
        command.current_dir(self.0.path()).env("ALTHING_ENGINE", "sqlite:engine.db");
        command.args(line.split(' '));
        if !script.is_empty() {
            command.args(["--", "sh", "-c", script]);
        }
        command
    }

    pub fn feed(&self, line: &str, input: &str) -> Output {
        feed(&mut self.command(line, ""), input.as_bytes())
    }

    #[track_caller]
    pub fn prints(&self, line: &str) -> String {
        let output = self.feed(line, "");
        assert_eq!(code(&output), Some(0), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.prints(&format!("{line} -o json"))).expect("JSON")
    }

    pub fn run_script(&self, line: &str, script: &str, input: &str) -> Output {
        feed(self.command(line, "").args(["--", script]), input.as_bytes())
    }

    /// Runs a script in the folder, and returns what it prints.
    pub fn bash(&self, script: &str) -> String {
        let output =
            clean_command("bash").args(["-ec", script]).current_dir(self.path("")).output();
        let output = output.expect("bash starts");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Prepares a line of bash in which `althing` is this build, on the folder's engine.
    pub fn shell(&self, line: &str) -> Command {
        let programs = Path::new(env!("CARGO_BIN_EXE_althing")).with_file_name("");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let engine = format!("sqlite:{}", self.path("engine.db").display());
        let mut bash = clean_command("bash");
        bash.args(["-c", line]).current_dir(self.path(""));
        bash.envs([("PATH", path), ("ALTHING_ENGINE", engine), ("LC_ALL", "C".to_owned())]);
        bash
    }

    /// Runs a [line](Self::shell), and returns its exit code, its output and its messages.
    pub fn enter(&self, line: &str) -> (Option<i32>, String, String) {
        let output = feed(&mut self.shell(line), b"");
        (code(&output), String::from_utf8_lossy(&output.stdout).into_owned(), stderr(&output))
    }

    /// Starts a [line](Self::shell), and interrupts it when the file `waits` appears.
    pub fn interrupt(&self, line: &str) {
        let mut run = Background::of(self.shell(&format!("exec {line}")));
        wait_until("a task waits", || self.path("waits").exists());
        run.signal(Signal::INT);
        assert_eq!(run.ended().0, Some(130));
        self.bash("rm waits");
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn file(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }
}

/// Waits until the process with this ID is gone, or is a zombie.
pub fn wait_until_exited(process: &str) {
    let id = process.trim().parse().ok().and_then(rustix::process::Pid::from_raw);
    let id = id.expect("a process ID");
    wait_until("the process exits", || !althing_os::process::is_running(id));
}
