//! The child command that runs under a lock and must not outlive it.

use std::ffi::OsString;
use std::fs::File;
use std::io::IsTerminal as _;
use std::time::Duration;

use althing_os::process::{is_group_running, signal_group};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use tokio::process::Child;

use super::parent_death;
use crate::failure::{Failure, Kind};
use crate::output::{Format, warn};
use crate::process_group::Watchdog;
use crate::signals::{exit_status_code, is_shutdown};
use althing::clock;

/// The initial interval for polling whether the child's process group is still running.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum polling interval.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// A running child command.
#[derive(Debug)]
pub(crate) struct ChildCommand {
    child: Child,
    id: Pid,
    /// Whether the command has its own process group, so that signals also reach its children.
    ///
    /// It has none if standard input is a terminal or this process is in the terminal's foreground.
    /// A background group could not read the terminal. A shared group also makes Ctrl-C and Ctrl-Z
    /// reach both processes, so Ctrl-Z does not leave the command running without lease renewals.
    has_group: bool,
    /// Whether a signal was forwarded to the command.
    is_signalled: bool,
    _watchdog: Option<Watchdog>,
}

impl ChildCommand {
    /// Starts `command`, which must not be empty, with `variables` added to its environment.
    pub(crate) fn start(
        command: &[OsString],
        variables: &[(String, OsString)],
    ) -> Result<Self, Failure> {
        let [program, arguments @ ..] = command else { unreachable!("the command is not empty") };
        let has_group = !(std::io::stdin().is_terminal() || is_foreground());
        let mut builder = parent_death::command(program, arguments);
        builder.envs(variables.iter().map(|(name, value)| (name, value))).kill_on_drop(true);
        if has_group {
            builder.process_group(0);
        }
        let failed = |error| {
            let message = format!("cannot run `{}`", program.display());
            Failure::new(Kind::Other, message).cause(error)
        };
        let watchdog = has_group.then(Watchdog::start).transpose().map_err(failed)?;
        let child = builder.spawn().map_err(failed)?;
        let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let id = id.expect("a child has a process ID until it is reaped");
        if let Some(watchdog) = &watchdog {
            watchdog.watch(id).map_err(failed)?;
        }
        Ok(Self { child, id, has_group, is_signalled: false, _watchdog: watchdog })
    }

    /// Waits for the command to exit and returns its exit code. A signal can end a script while its
    /// current step continues, so after a signal this waits for the whole process group.
    pub(crate) async fn wait(&mut self) -> u8 {
        let status = self.child.wait().await.expect("waiting for an own child succeeds");
        let waits = self.has_group && (self.is_signalled || status.code().is_none());
        let mut pause = POLL_INTERVAL;
        while waits && is_group_running(self.id) {
            tokio::time::sleep(pause).await;
            if pause < POLL_INTERVAL_MAX && pause * 2 >= POLL_INTERVAL_MAX {
                warn(&format!("the command has exited; waiting for its process group {}", self.id));
            }
            pause = (pause * 2).min(POLL_INTERVAL_MAX);
        }
        exit_status_code(status)
    }

    /// Forwards a signal, except for a Ctrl-C that the terminal has already delivered.
    pub(crate) fn forward_signal(&mut self, signal: Signal) {
        self.is_signalled = true;
        if !is_shutdown(signal) && self.child.id().is_some() {
            // Such a signal would kill children that have no handler for it. It cannot be sent to a
            // command of another user, which then keeps running under the lock.
            let _ = kill_process(self.id, signal);
        } else if self.has_group || signal != Signal::INT || !is_foreground() {
            self.send_signal(signal);
        }
        // A stopped command, such as one that waits for the terminal, must resume to handle the
        // signal.
        self.send_signal(Signal::CONT);
    }

    /// Sends SIGTERM, then SIGKILL once the command has exited or `grace` has passed. `grace` may
    /// be zero. Both signals go to the process group if there is one.
    pub(crate) async fn terminate(&mut self, grace: Duration) {
        let deadline = clock::now() + grace;
        self.send_signal(Signal::TERM);
        self.send_signal(Signal::CONT);
        tokio::select! {
            _ = self.child.wait() => {}
            () = clock::wait_until(deadline) => {}
        }
        while self.has_group && clock::now() < deadline && is_group_running(self.id) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if self.send_signal(Signal::KILL) {
            // SIGKILL cannot be caught, so this wait ends.
            let _ = self.child.wait().await;
        } else {
            Failure::new(
                Kind::Denied,
                format!("cannot kill the command (process {}): permission denied", self.id),
            )
            .cause("it runs as another user, for example under `sudo`")
            .hint("kill it now; use `sudo althing lock` instead of `sudo` inside the command")
            .report(Format::Table);
        }
    }

    /// Sends `signal` to the command or its group. Returns `false` if permission is denied.
    fn send_signal(&self, signal: Signal) -> bool {
        let sent = if self.has_group {
            signal_group(self.id, signal)
        } else if self.child.id().is_some() {
            kill_process(self.id, signal)
        } else {
            Ok(())
        };
        // Other errors mean that the processes have already exited.
        sent != Err(Errno::PERM)
    }
}

/// Returns whether this process is in the foreground process group of its controlling terminal.
fn is_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal).ok() == Some(getpgrp()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a command that ignores SIGTERM and starts a child that does too. Both exit after a
    /// minute, so a failed test leaves no processes behind.
    fn command_ignoring_sigterm(marker: &std::path::Path) -> [OsString; 3] {
        let stay = "i=0; while [ $i -lt 6000 ]; do sleep 0.01; i=$((i + 1)); done";
        let script = format!(
            "trap '' TERM; sh -c '{stay}' & echo $! > {0}.new; mv {0}.new {0}; {stay}",
            marker.display()
        );
        ["sh".into(), "-c".into(), script.into()]
    }

    #[tokio::test]
    async fn a_command_that_ignores_sigterm_is_killed_with_its_children() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let marker = folder.path().join("child");
        let [program, arguments @ ..] = command_ignoring_sigterm(&marker);
        let mut command = tokio::process::Command::new(program);
        command.args(arguments).process_group(0).kill_on_drop(true);
        let child = command.spawn().expect("a shell");
        let id =
            Pid::from_raw(child.id().expect("the child is running").try_into().expect("small"));
        let id = id.expect("a process ID is not zero");
        let mut child_command =
            ChildCommand { child, id, has_group: true, is_signalled: false, _watchdog: None };
        while !marker.exists() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let grace = Duration::from_millis(200);
        let wait =
            tokio::time::timeout(Duration::from_secs(30), child_command.terminate(grace)).await;
        wait.expect("the command is killed");
        let child =
            std::fs::read_to_string(&marker).expect("the marker holds the grandchild's process ID");
        let child = child.trim().parse().ok().and_then(Pid::from_raw).expect("a process ID");
        let gone = async {
            while althing_os::process::is_running(child) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), gone)
            .await
            .expect("the grandchild is killed");
    }
}
