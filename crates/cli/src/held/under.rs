//! A command that runs under something that is held, and must not outlive it.

use std::ffi::OsString;
use std::fs::File;
use std::io::IsTerminal as _;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgrp, kill_process, kill_process_group};
use rustix::termios::tcgetpgrp;
use tokio::process::Child;

use super::group::{self, Watchdog};
use super::leash;
use crate::failure::{Failure, Kind};
use crate::output::{Format, warn};
use crate::signals::{ending_code, is_shutdown};
use althing::clock;

/// The pause between two looks at the processes that a command has left behind.
const LOOK: Duration = Duration::from_millis(20);
/// The longest such pause.
const LOOK_MAX: Duration = Duration::from_millis(500);

/// The command.
#[derive(Debug)]
pub(crate) struct Under {
    child: Child,
    id: Pid,
    /// Whether it leads a process group of its own, so that its children can be reached too.
    ///
    /// It does not where it has to do with a terminal: where that is its input, or where we are in
    /// front there. A group in the background could not ask for anything, and with the same one
    /// Ctrl-C and Ctrl-Z mean both of us, so that it never goes on while we are stopped.
    has_group: bool,
    /// Whether a signal was forwarded to it.
    is_signalled: bool,
    _watchdog: Option<Watchdog>,
}

impl Under {
    /// Starts it.
    pub(crate) fn start(
        command: &[OsString],
        variables: &[(String, OsString)],
    ) -> Result<Self, Failure> {
        let [program, arguments @ ..] = command else { unreachable!("a command has a name") };
        let has_group = !(std::io::stdin().is_terminal() || is_in_front());
        let mut leashed = leash::command(program, arguments);
        leashed.envs(variables.iter().map(|(name, value)| (name, value))).kill_on_drop(true);
        if has_group {
            leashed.process_group(0);
        }
        let failed = |error| {
            let message = format!("cannot run `{}`", program.display());
            Failure::new(Kind::Other, message).cause(error)
        };
        let mut watchdog = has_group.then(Watchdog::start).transpose().map_err(failed)?;
        let child = leashed.spawn().map_err(failed)?;
        let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let id = id.expect("a process that was not waited for has a number");
        if let Some(watchdog) = &mut watchdog {
            watchdog.watch(id).map_err(failed)?;
        }
        Ok(Self { child, id, has_group, is_signalled: false, _watchdog: watchdog })
    }

    /// Waits for its end and returns its exit code. A signal can end a script while its current
    /// step continues, so after a signal this waits for the whole group.
    pub(crate) async fn ended(&mut self) -> u8 {
        let status = self.child.wait().await.expect("a child of ours can be waited for");
        let waits = self.has_group && (self.is_signalled || status.code().is_none());
        let mut pause = LOOK;
        while waits && group::is_running(self.id) {
            tokio::time::sleep(pause).await;
            if pause < LOOK_MAX && pause * 2 >= LOOK_MAX {
                warn(&format!("the command has exited; waiting for its process group {}", self.id));
            }
            pause = (pause * 2).min(LOOK_MAX);
        }
        ending_code(status)
    }

    /// Passes a signal on, except for a Ctrl-C that the terminal has delivered already.
    pub(crate) fn forward(&mut self, signal: Signal) {
        self.is_signalled = true;
        if !is_shutdown(signal) && self.child.id().is_some() {
            // Such a signal would kill children that have no handler for it. It cannot be sent to a
            // command of another user, which then keeps running under the lock.
            let _ = kill_process(self.id, signal);
        } else if self.has_group || signal != Signal::INT || !is_in_front() {
            self.send(signal);
        }
        // A stopped command, such as one that waits for the terminal, would not notice.
        self.send(Signal::CONT);
    }

    /// Tells it to end, and kills it, and what it started, after `grace`, which may be nothing.
    pub(crate) async fn end_within(&mut self, grace: Duration) {
        let deadline = clock::now() + grace;
        self.send(Signal::TERM);
        self.send(Signal::CONT);
        tokio::select! {
            _ = self.child.wait() => {}
            () = clock::wait_until(deadline) => {}
        }
        while self.has_group && clock::now() < deadline && group::is_running(self.id) {
            tokio::time::sleep(LOOK).await;
        }
        if self.send(Signal::KILL) {
            // After that signal nothing can keep it.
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

    /// Whether we may.
    fn send(&self, signal: Signal) -> bool {
        let sent = if self.has_group {
            kill_process_group(self.id, signal)
        } else if self.child.id().is_some() {
            kill_process(self.id, signal)
        } else {
            Ok(())
        };
        // Where nobody is left there is nobody to tell.
        sent != Err(Errno::PERM)
    }
}

/// Whether there is a terminal, and it listens to us.
fn is_in_front() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal).ok() == Some(getpgrp()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command that ignores the word to end, as does the process that it starts; for a minute, so
    /// that a test that fails leaves nothing behind.
    fn stubborn(marker: &std::path::Path) -> [OsString; 3] {
        let stay = "i=0; while [ $i -lt 6000 ]; do sleep 0.01; i=$((i + 1)); done";
        let script = format!(
            "trap '' TERM; sh -c '{stay}' & echo $! > {0}.new; mv {0}.new {0}; {stay}",
            marker.display()
        );
        ["sh".into(), "-c".into(), script.into()]
    }

    #[tokio::test]
    async fn what_does_not_want_to_end_is_killed_with_all_it_started() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let marker = folder.path().join("child");
        let [program, arguments @ ..] = stubborn(&marker);
        let mut command = tokio::process::Command::new(program);
        command.args(arguments).process_group(0).kill_on_drop(true);
        let child = command.spawn().expect("a shell");
        let id = Pid::from_raw(child.id().expect("it runs").try_into().expect("small"));
        let id = id.expect("not zero");
        let mut under = Under { child, id, has_group: true, is_signalled: false, _watchdog: None };
        while !marker.exists() {
            tokio::time::sleep(LOOK).await;
        }
        let grace = Duration::from_millis(200);
        let ended = tokio::time::timeout(Duration::from_secs(30), under.end_within(grace)).await;
        ended.expect("it is killed");
        let child = std::fs::read_to_string(&marker).expect("a number");
        let stat = format!("/proc/{}/stat", child.trim());
        let gone = async {
            // What was killed may wait for whoever has inherited it to take note.
            while std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
                tokio::time::sleep(LOOK).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), gone).await.expect("its child is killed");
    }
}
