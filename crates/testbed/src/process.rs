//! A child process that is killed on drop.

use std::io;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command};

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// A child process that is killed and reaped on drop, including when a test panics.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Starts `command`.
    ///
    /// # Panics
    /// Panics if the command cannot be started.
    pub fn spawn(command: &mut Command) -> Self {
        Self::try_spawn(command).unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"))
    }

    pub(crate) fn try_spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }

    /// Sends SIGKILL and waits for the exit. Does nothing if the process has already exited.
    pub fn kill(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    /// Sends `signal` to the process, but not to its children. SIGSTOP has taken effect on return.
    ///
    /// # Panics
    /// Panics if the process no longer exists.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("the process exists");
        if signal == Signal::STOP {
            // One thread receives the signal, and the others run on until that one is scheduled.
            let states = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            retry_on_intr(|| waitid(WaitId::Pid(self.pid()), states)).expect("it is a child");
        }
    }

    /// Returns the process ID.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
