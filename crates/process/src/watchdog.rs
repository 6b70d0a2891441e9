//! Kills the process trees of child commands if this process crashes.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use althing_os::process::own_program;
use rustix::process::{Pid, Signal};

use crate::{Mark, Root, Tree};

/// The first argument of a watchdog process.
const WATCHDOG_FLAG: &str = "--kill-a-group-at-end-of-input";
/// Takes the place of a root in the message that takes a tree back.
const FORGET: i32 = i32::MIN;
/// The pause after each read, so that short commands do not wake the watchdog twice each.
const WATCHDOG_PAUSE: Duration = Duration::from_millis(10);

/// A process that kills process trees if this process crashes. It waits for end of file on a
/// pipe, which the kernel closes even after SIGKILL. Dropping the watchdog leaves the trees
/// running.
#[derive(Debug)]
pub struct Watchdog(Child);

impl Watchdog {
    /// Starts this program again, which must begin with [`run_if_watchdog`].
    pub fn start() -> io::Result<Self> {
        let mut command = Command::new(own_program().map_or_else(std::env::current_exe, Ok)?);
        // A separate group keeps it alive if a signal kills the holder's group.
        command.arg0("althing").arg(WATCHDOG_FLAG).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }

    /// Tells the watchdog of a tree to kill. A later call for its mark replaces it.
    pub fn watch(&self, tree: Tree) -> io::Result<()> {
        // As for `kill`, a group is negative.
        let root = match tree.root {
            Root::Group(id) => -id.as_raw_pid(),
            Root::Process(id) => id.as_raw_pid(),
            Root::None | Root::Since(_) => 0,
        };
        self.send(tree.mark, root)
    }

    /// Takes a tree back, because its ID can be reused.
    pub(crate) fn forget(&self, tree: Tree) -> io::Result<()> {
        self.send(tree.mark, FORGET)
    }

    fn send(&self, mark: Mark, root: i32) -> io::Result<()> {
        let mut pipe = self.0.stdin.as_ref().expect("the watchdog's standard input is a pipe");
        // One write keeps the messages of several threads apart.
        pipe.write_all(&[&mark.0.to_be_bytes()[..], &root.to_be_bytes()].concat())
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
pub fn run_if_watchdog() -> Option<ExitCode> {
    if std::env::args_os().nth(1)? != WATCHDOG_FLAG {
        return None;
    }
    let mut mark = [0; 8];
    let mut root = [0; 4];
    let mut roots = BTreeMap::new();
    let mut pipe = BufReader::new(io::stdin());
    while pipe.read_exact(&mut mark).and_then(|()| pipe.read_exact(&mut root)).is_ok() {
        let mark = Mark(u64::from_be_bytes(mark));
        match i32::from_be_bytes(root) {
            FORGET => roots.remove(&mark),
            id @ ..-1 => roots.insert(mark, Pid::from_raw(-id).map(Root::Group)),
            id @ 2.. => roots.insert(mark, Pid::from_raw(id).map(Root::Process)),
            _ => roots.insert(mark, None),
        };
        if pipe.buffer().is_empty() {
            std::thread::sleep(WATCHDOG_PAUSE);
        }
    }
    let trees = roots.iter().map(|(mark, root)| Tree::new(root.unwrap_or(Root::None), *mark));
    // The lease can have ended with the crash, so there is no time for SIGTERM.
    trees.clone().for_each(|tree| _ = tree.signal_root(Signal::KILL));
    trees.for_each(Tree::kill);
    Some(ExitCode::SUCCESS)
}
