//! Finds the processes that a command has started, also those that have left its process group.
//!
//! Each command gets a variable with a name of its own, which its children inherit. A nested
//! command adds another, so it keeps that of the outer one.

use std::collections::BTreeSet;
use std::time::Duration;

use althing_os::process;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

const PREFIX: &str = "ALTHING_PROCESS_";
/// A process can start another while it is being killed.
const ROUNDS_MAX: u32 = 50;
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// The interval at which process 1 collects orphans.
const REAP_INTERVAL: Duration = Duration::from_secs(2);

/// The name of the variable that marks the processes of one command.
#[derive(Clone, Debug)]
pub(crate) struct Mark(String);

impl Mark {
    pub(crate) fn new() -> Self {
        Self(format!("{PREFIX}{:016X}", rand::random::<u64>()))
    }

    /// Returns the mark that a running command has got from this process or its parent.
    pub(crate) fn of(command: Pid) -> Option<Self> {
        marks(command).into_iter().find(|name| std::env::var_os(name).is_none()).map(Self)
    }

    pub(crate) fn name(&self) -> &str {
        &self.0
    }

    /// Kills the marked processes, and blocks until they are gone.
    pub(crate) fn kill_all(&self) {
        for _ in 0..ROUNDS_MAX {
            let marked = process::all().filter(|process| marks(*process).contains(&self.0));
            if marked.filter(|process| kill_process(*process, Signal::KILL).is_ok()).count() == 0 {
                return;
            }
            std::thread::sleep(ROUND_PAUSE);
        }
    }
}

/// Collects the orphans that have exited, if this is process 1 of a container. Never returns.
pub(crate) async fn reap_orphans() {
    if !getpid().is_init() {
        std::future::pending::<()>().await;
    }
    let mut previous = BTreeSet::new();
    loop {
        tokio::time::sleep(REAP_INTERVAL).await;
        let found: BTreeSet<_> = process::exited_orphans().map(Pid::as_raw_pid).collect();
        // The runtime collects a command at once, and needs its status.
        for process in found.intersection(&previous).filter_map(|it| Pid::from_raw(*it)) {
            let _ = waitpid(Some(process), WaitOptions::NOHANG);
        }
        previous = found;
    }
}

fn marks(process: Pid) -> Vec<String> {
    let environment = process::environment(process);
    let marks = environment.split(|byte| *byte == 0).filter(|it| it.starts_with(PREFIX.as_bytes()));
    marks.filter_map(|it| Some(str::from_utf8(it).ok()?.split_once('=')?.0.to_owned())).collect()
}
