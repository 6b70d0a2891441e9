//! Kills the process groups of child commands if this process crashes.

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use althing_os::process::own_program;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::leftovers::Mark;

/// The first argument of a watchdog process.
const WATCHDOG_FLAG: &str = "--kill-a-group-at-end-of-input";
/// The pause after each read, so that short commands do not wake the watchdog twice each.
const WATCHDOG_PAUSE: Duration = Duration::from_millis(10);

/// A process that kills process groups if this process crashes. It waits for end of file on a
/// pipe, which the kernel closes even after SIGKILL. Dropping the watchdog leaves the groups
/// running.
#[derive(Debug)]
pub(crate) struct Watchdog(Child);

impl Watchdog {
    pub(crate) fn start() -> io::Result<Self> {
        let mut command = Command::new(own_program().map_or_else(std::env::current_exe, Ok)?);
        // A separate group keeps it alive if a signal kills the holder's group.
        command.arg0("althing").arg(WATCHDOG_FLAG).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }

    /// Sends the watchdog the ID of a group to kill.
    pub(crate) fn watch(&self, group: Pid) -> io::Result<()> {
        self.send(group.as_raw_nonzero().get())
    }

    /// Takes a group back, because its ID can be reused.
    pub(crate) fn forget(&self, group: Pid) -> io::Result<()> {
        self.send(-group.as_raw_nonzero().get())
    }

    fn send(&self, number: i32) -> io::Result<()> {
        let mut pipe = self.0.stdin.as_ref().expect("the watchdog's standard input is a pipe");
        pipe.write_all(&number.to_be_bytes())
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Both calls fail only if the watchdog has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Acts as the watchdog if this process was started as one.
pub(crate) fn run_if_watchdog() -> Option<ExitCode> {
    if std::env::args_os().nth(1)? != WATCHDOG_FLAG {
        return None;
    }
    let (mut number, mut groups) = ([0; 4], BTreeSet::new());
    let mut pipe = BufReader::new(io::stdin());
    while pipe.read_exact(&mut number).is_ok() {
        match i32::from_be_bytes(number) {
            group @ 2.. => groups.insert(group),
            other => groups.remove(&other.saturating_neg()),
        };
        if pipe.buffer().is_empty() {
            std::thread::sleep(WATCHDOG_PAUSE);
        }
    }
    let mut marks = Vec::new();
    for group in groups.into_iter().filter_map(Pid::from_raw) {
        marks.extend(Mark::of(group));
        // The group may already be empty.
        let _ = kill_process_group(group, Signal::KILL);
    }
    marks.iter().for_each(Mark::kill_all);
    Some(ExitCode::SUCCESS)
}
