//! Runs many short commands, none of which outlives its lease or this process.

use std::io::{self, Write as _};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::orphans::reap_orphans;
use crate::signals::is_shutdown_status;
use crate::{GRACE, Mark, Root, Stops, Tree, Watchdog, blocking};

/// Maximum wait for the output of a command that has exited. A background process can keep it open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after the failure of a command this process may notice a signal that both have got: for
/// any failure, and if that signal has ended the command.
const SIGNAL_DELAY_MAX: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));
/// After a shorter command that succeeds, a wait for a signal would cost too much.
const SHORT_COMMAND: Duration = Duration::from_millis(250);

/// Starts each command in a process group of its own. One watchdog kills the groups after a crash.
/// It learns of a group right after the start, so a crash in between leaves that command running.
#[derive(Debug)]
pub struct Runner {
    watchdog: Watchdog,
    stops: Stops,
}

/// What happens to an output stream of a command.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Capture<'a> {
    /// It goes to the same stream of this process.
    Inherit,
    /// Its last bytes are kept, up to this number, and all of it goes to the function.
    TailAndPass(usize, &'a (dyn Fn(&[u8]) + Sync)),
    /// Its last bytes are kept, and all of it goes to this process's standard error.
    TailAndEcho(usize),
}

/// A command that has exited.
#[derive(Debug)]
#[non_exhaustive]
pub struct Finished {
    /// How it has ended.
    pub status: ExitStatus,
    /// Whether it was still running when it was told to end.
    pub was_terminated: bool,
    /// The end of its standard error.
    pub stderr: Vec<u8>,
}

impl Runner {
    /// The longest time that [`Self::run`] needs after its `end`.
    pub const CLEANUP: Duration = GRACE.saturating_add(DRAIN_TIMEOUT.saturating_mul(2));

    /// Starts the watchdog.
    pub fn new(stops: Stops) -> io::Result<Self> {
        althing_spawn::task(reap_orphans());
        Ok(Self { watchdog: Watchdog::start()?, stops })
    }

    /// Returns whether a command has failed because this process is being stopped. systemd signals
    /// the commands too.
    pub async fn is_part_of_stop(&self, status: ExitStatus) -> bool {
        let delay =
            if is_shutdown_status(status) { SIGNAL_DELAY_MAX.1 } else { SIGNAL_DELAY_MAX.0 };
        timeout(delay, self.stops.reach(1)).await.is_ok()
    }

    /// Like [`Self::is_part_of_stop`], for a command that has succeeded after this `time`: its trap
    /// can exit with 0.
    pub async fn may_be_part_of_stop(&self, time: Duration) -> bool {
        if time < SHORT_COMMAND {
            return self.stops.count() > 0;
        }
        let delay = (time / 100).clamp(SIGNAL_DELAY_MAX.0, SIGNAL_DELAY_MAX.1 / 10);
        timeout(delay, self.stops.reach(1)).await.is_ok()
    }

    /// Runs `command` with `input` on its standard input. Its tree [ends](Tree::end) when `end`
    /// resolves, or when the command fails. Cancelling kills the tree immediately.
    pub async fn run(
        &self,
        command: &mut Command,
        input: &[u8],
        captures: [Capture<'_>; 2],
        end: impl Future<Output = ()>,
    ) -> io::Result<Finished> {
        command.stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() });
        self.supervise(command, input, captures, end).await
    }

    /// Like [`Self::run`], with the standard input that `command` has.
    pub async fn run_with_own_input(
        &self,
        command: &mut Command,
        captures: [Capture<'_>; 2],
        end: impl Future<Output = ()>,
    ) -> io::Result<Finished> {
        self.supervise(command, &[], captures, end).await
    }

    async fn supervise(
        &self,
        command: &mut Command,
        input: &[u8],
        [stdout, stderr]: [Capture<'_>; 2],
        end: impl Future<Output = ()>,
    ) -> io::Result<Finished> {
        let stdio = |capture| match capture {
            Capture::Inherit => Stdio::inherit(),
            Capture::TailAndPass(..) | Capture::TailAndEcho(_) => Stdio::piped(),
        };
        let mark = Mark::random();
        command.stdout(stdio(stdout)).stderr(stdio(stderr)).process_group(0);
        let spawned = command.env(mark.variable(), "1").spawn();
        command.env_remove(mark.variable());
        let mut child = spawned?;
        let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let id = id.expect("a new child has an ID");
        let tree = Tree::new(Root::Group(id), mark);
        let mut watched = Watched { tree, watchdog: &self.watchdog, is_running: true };
        self.watchdog.watch(tree)?;
        let stdin = child.stdin.take();
        let pipes = (child.stdout.take(), child.stderr.take());
        let feed = async {
            // A command may exit without reading its input.
            if let Some(mut stdin) = stdin {
                let _ = stdin.write_all(input).await;
            }
            Ok(())
        };
        let mut output = Vec::new();
        let mut errors = Vec::new();
        let mut has_prompted = false;
        let (status, was_terminated) = {
            let mut pipes = pin!(async {
                let reads =
                    (read(pipes.0, stdout, &mut output), read(pipes.1, stderr, &mut errors));
                tokio::try_join!(feed, reads.0, reads.1)
            });
            let mut exit = pin!(async {
                tokio::select! {
                    biased;
                    status = child.wait() => status.map(|it| (it, false)),
                    () = end => {
                        self.end(tree).await;
                        child.wait().await.map(|it| (it, true))
                    }
                    () = uses_terminal(id) => {
                        has_prompted = kill_process_group(id, Signal::KILL).is_ok();
                        child.wait().await.map(|it| (it, false))
                    }
                }
            });
            let (exit, is_closed) = tokio::select! {
                closed = &mut pipes => closed.and(exit.await).map(|it| (it, true))?,
                exit = &mut exit => (exit?, false),
            };
            watched.is_running = !exit.0.success() && !exit.1;
            if !is_closed && let Ok(closed) = timeout(DRAIN_TIMEOUT, pipes).await {
                closed?;
            }
            exit
        };
        if watched.is_running {
            // What is left would run beside the next attempt.
            self.end(tree).await;
            watched.is_running = false;
        }
        if has_prompted {
            errors.extend(b"\nit waits for the terminal, as for a password, and cannot use it\n");
        }
        Ok(Finished { status, was_terminated, stderr: errors })
    }

    /// One more request to stop ends the grace time.
    async fn end(&self, tree: Tree) {
        let insisting = self.stops.reach(self.stops.count().max(1) + 1);
        tree.end(async { _ = timeout(GRACE, insisting).await }).await;
    }
}

/// Resolves when the kernel has stopped the command for using the terminal from the background.
async fn uses_terminal(id: Pid) {
    let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    loop {
        sleep(Duration::from_secs(1)).await;
        let signal =
            waitid(WaitId::Pid(id), options).ok().flatten().and_then(|it| it.stopping_signal());
        if [Signal::TTIN, Signal::TTOU].iter().any(|it| Some(it.as_raw()) == signal) {
            return;
        }
    }
}

/// Kills a tree on drop, if it counts as running.
struct Watched<'a> {
    tree: Tree,
    watchdog: &'a Watchdog,
    is_running: bool,
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        if self.is_running {
            self.tree.kill();
        }
        // This fails only if the watchdog has exited.
        let _ = self.watchdog.forget(self.tree);
    }
}

/// Reads until the pipe is closed. A cancelled call keeps the `tail` that it has read.
async fn read(
    pipe: Option<impl AsyncRead + Unpin>,
    capture: Capture<'_>,
    tail: &mut Vec<u8>,
) -> io::Result<()> {
    let (Some(mut pipe), Capture::TailAndPass(limit, _) | Capture::TailAndEcho(limit)) =
        (pipe, capture)
    else {
        return Ok(());
    };
    // Most commands print little.
    let mut room = 1 << 10;
    loop {
        tail.reserve(room);
        let count = pipe.read_buf(tail).await?;
        let new = &tail[tail.len() - count..];
        match capture {
            _ if count == 0 => return Ok(()),
            Capture::TailAndPass(_, pass) => pass(new),
            _ => {
                let echo = new.to_vec();
                // A closed standard error must not fail the command.
                let _ = blocking(move || io::stderr().write_all(&echo)).await;
            }
        }
        tail.drain(..tail.len().saturating_sub(limit));
        room = 64 << 10;
    }
}

impl Finished {
    /// Describes a failure by the exit status and the last line of standard error.
    pub fn reason(&self) -> String {
        let errors = String::from_utf8_lossy(&self.stderr);
        match errors.lines().rfind(|line| !line.trim().is_empty()) {
            Some(line) => format!("{}: {}", self.status, line.trim()),
            None => self.status.to_string(),
        }
    }
}
