//! The child command that runs under a lock and must not outlive it.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::time::Duration;

use althing::clock;
use althing_process::signals::{exit_status_code, is_shutdown};
use althing_process::{Mark, Root, StopCount, Tree, Watchdog};
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use tokio::process::Child;
use tokio::time::timeout;

use super::parent_death;
use crate::failure::{Failure, Kind};
use crate::output::{Format, warn};
use crate::terminal;

/// The time after which a wait for the command's children is reported.
const QUIET_WAIT: Duration = Duration::from_millis(600);

/// A running child command.
#[derive(Debug)]
pub(crate) struct ChildCommand {
    child: Child,
    id: Pid,
    /// Whether the command has its own process group.
    ///
    /// It has none if standard input is a terminal or this process is in the terminal's foreground.
    /// A background group could not read the terminal. A shared group also makes Ctrl-C and Ctrl-Z
    /// reach both processes, so Ctrl-Z does not leave the command running without lease renewals.
    has_group: bool,
    /// Whether a signal was forwarded to the command.
    is_signalled: bool,
    stops: StopCount,
    mark: Mark,
    watchdog: Watchdog,
}

impl ChildCommand {
    /// Starts `command`, which must not be empty, with `variables` added to its environment.
    pub(crate) fn start(
        command: &[OsString],
        variables: &[(String, OsString)],
    ) -> Result<Self, Failure> {
        let [program, arguments @ ..] = command else { unreachable!("the command is not empty") };
        let has_group = !(std::io::stdin().is_terminal() || terminal::in_foreground().is_some());
        let mut builder = parent_death::command(program, arguments);
        builder.envs(variables.iter().map(|(name, value)| (name, value))).kill_on_drop(true);
        let mark = Mark::random();
        builder.env(mark.variable(), "1");
        if has_group {
            builder.process_group(0);
        }
        let failed = |error| {
            let message = format!("cannot run `{}`", program.display());
            Failure::new(Kind::Other, message).cause(error)
        };
        let watchdog = Watchdog::start().map_err(failed)?;
        let child = builder.spawn().map_err(failed)?;
        let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let id = id.expect("a child has a process ID until it is reaped");
        let started = Self {
            child,
            id,
            has_group,
            is_signalled: false,
            stops: StopCount::default(),
            mark,
            watchdog,
        };
        started.watchdog.watch(started.tree()).map_err(failed)?;
        Ok(started)
    }

    /// Waits for the command to exit and returns its exit code. A signal can end a script while its
    /// current step continues, so after a signal this waits for the whole tree.
    pub(crate) async fn wait(&mut self) -> u8 {
        let status = self.child.wait().await.expect("waiting for an own child succeeds");
        let tree = self.tree();
        // This fails only if the watchdog was killed.
        let _ = self.watchdog.watch(tree);
        let waits = self.is_signalled || status.code().is_none();
        if waits && timeout(QUIET_WAIT, tree.ended()).await.is_err() {
            warn(&format!(
                "the command has exited; waiting for its process group {} and other children",
                self.id
            ));
            tree.ended().await;
        }
        exit_status_code(status)
    }

    /// Forwards a signal, except to the processes that have got it from the terminal.
    pub(crate) fn forward_signal(&mut self, signal: Signal) {
        self.is_signalled = true;
        if !is_shutdown(signal) && self.child.id().is_some() {
            // Such a signal would kill children that have no handler for it. It cannot be sent to a
            // command of another user, which then keeps running under the lock.
            let _ = kill_process(self.id, signal);
            self.tree().signal(Signal::CONT, None);
        } else if signal != Signal::TERM || self.stops.add_signal() {
            let is_ctrl_c =
                signal == Signal::INT && !self.has_group && terminal::in_foreground().is_some();
            self.tree().signal(signal, is_ctrl_c.then(getpgrp));
        }
    }

    /// Ends the tree within `grace`, which may be zero.
    pub(crate) async fn terminate(&mut self, grace: Duration) {
        if self.tree().end(clock::wait_until(clock::now() + grace)).await {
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

    fn tree(&self) -> Tree {
        let root = match self.child.id() {
            _ if self.has_group => Root::Group(self.id),
            Some(_) => Root::Process(self.id),
            None => Root::None,
        };
        Tree::new(root, self.mark)
    }
}
