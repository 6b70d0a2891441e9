//! A restartable server process with a log file.

use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::Process;

/// Maximum number of log lines that a node prints when its test panics.
const PANIC_LOG_LINES: usize = 200;

/// A server process that can be killed, paused and restarted on its data. It is killed on drop.
#[derive(Debug)]
pub struct Node {
    address: String,
    command: Command,
    process: Option<Process>,
    log: PathBuf,
}

impl Node {
    /// Describes a server that listens at `address` when `command` runs, without starting it. Its
    /// stdout and stderr are appended to `NAME.log` in `folder`.
    pub fn new(folder: &Path, name: &str, address: String, command: Command) -> Self {
        Self { address, command, process: None, log: folder.join(name).with_extension("log") }
    }

    /// Returns the client address as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Replaces the command for the following starts.
    pub fn set_command(&mut self, command: Command) {
        self.command = command;
    }

    /// Starts or restarts the server. Does not wait until it is ready.
    ///
    /// # Panics
    /// Panics if the server cannot be started, or was not killed since its last start.
    pub fn start(&mut self) {
        self.try_start().unwrap_or_else(|error| panic!("cannot start {:?}: {error}", self.command));
    }

    /// Like [`Node::start`], but returns I/O errors.
    ///
    /// # Errors
    /// Fails if the log file cannot be opened or the command cannot be started.
    pub fn try_start(&mut self) -> io::Result<()> {
        assert!(self.process.is_none(), "{} is already started", self.address);
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        self.command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(Process::try_spawn(&mut self.command)?);
        Ok(())
    }

    /// Kills the server with SIGKILL, if it runs, and waits for the exit.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Suspends the server with SIGSTOP until [`Node::resume`].
    pub fn pause(&self) {
        self.process().signal(Signal::STOP);
    }

    /// Resumes the server with SIGCONT.
    pub fn resume(&self) {
        self.process().signal(Signal::CONT);
    }

    /// Returns whether the server was started and not killed since. It may have exited by itself.
    pub const fn is_started(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the process.
    ///
    /// # Panics
    /// Panics if the server is not started.
    pub const fn process(&self) -> &Process {
        self.process.as_ref().expect("the server is started")
    }

    /// Like [`Node::process`], but mutable, for example to wait for the exit.
    pub const fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("the server is started")
    }

    /// Returns the output of all starts so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Returns the last `count` lines of the log, each indented by two spaces.
    pub fn log_tail(&self, count: usize) -> String {
        let log = self.log();
        let skipped = log.lines().count().saturating_sub(count);
        log.lines().skip(skipped).flat_map(|line| ["  ", line, "\n"]).collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        // The log file is deleted with the test's temporary folder.
        if std::thread::panicking() {
            eprint!("--- end of {}\n{}", self.log.display(), self.log_tail(PANIC_LOG_LINES));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_appends_to_the_log() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut command = Command::new("sh");
        command.args(["-c", "echo out; echo error >&2"]);
        let mut node = Node::new(folder.path(), "n1", String::new(), command);
        for _ in 0..2 {
            node.start();
            node.process_mut().wait().expect("the shell exits");
            node.kill();
        }
        assert!(!node.is_started());
        assert_eq!(node.log_tail(3), "  error\n  out\n  error\n");
    }
}
