//! Runs many short commands, none of which outlives its lease or this process.

use std::io::{self, Write as _};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use althing_os::process::is_group_running;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::failure::{Failure, Kind};
use crate::leftovers::{self, Mark};
use crate::process_group::Watchdog;
use crate::runtime::blocking;
use crate::signals::{Signals, is_shutdown_status};

/// Maximum wait for the output of a command that has exited. A background process can keep it open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after the failure of a command this process may notice a signal that both have got: for
/// any failure, and if that signal has ended the command.
const SIGNAL_DELAY_MAX: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));
/// After a shorter command that succeeds, a wait for a signal would cost too much.
const SHORT_COMMAND: Duration = Duration::from_millis(250);
/// How long a command may clean up between SIGTERM and SIGKILL.
pub(crate) const GRACE: Duration = Duration::from_secs(3);
/// A signal this soon after the first is the same request: `timeout` also signals its group.
const REPEAT_TIME: Duration = Duration::from_millis(200);

/// Starts each command in a process group of its own. One watchdog kills the groups after a crash.
/// It learns of a group right after the start, so a crash in between leaves that command running.
#[derive(Debug)]
pub(crate) struct Runner {
    watchdog: Watchdog,
    /// How often this process was asked to shut down, up to 2.
    stops: watch::Receiver<u8>,
    kills_leftovers: bool,
}

/// What happens to an output stream of a command.
#[derive(Clone, Copy)]
pub(crate) enum Capture<'a> {
    /// It goes to the same stream of this process.
    Inherit,
    /// Its last bytes are kept, up to this number, and all of it goes to the function.
    TailAndPass(usize, &'a (dyn Fn(&[u8]) + Sync)),
    /// Its last bytes are kept, and all of it goes to this process's standard error.
    TailAndEcho(usize),
}

/// A command that has exited.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) status: ExitStatus,
    /// Whether it was still running when it was told to end.
    pub(crate) was_terminated: bool,
    /// The end of its standard error.
    pub(crate) stderr: Vec<u8>,
}

impl Runner {
    /// The caller must be listening to [`Signals`] already, because they no longer end the process.
    pub(crate) fn new() -> Result<Self, Failure> {
        let failed = |error| Failure::new(Kind::Other, "cannot start a process").cause(error);
        let (mut signals, (sender, stops)) = (Signals::listen()?, watch::channel(0));
        tokio::spawn(async move {
            let count = async {
                signals.received().await;
                sender.send_replace(1);
                let _ = timeout(REPEAT_TIME, signals.received()).await;
                signals.received().await;
                sender.send_replace(2);
            };
            tokio::select! {
                () = count => {}
                () = leftovers::reap_orphans() => {}
                () = sender.closed() => {}
            }
        });
        Ok(Self { watchdog: Watchdog::start().map_err(failed)?, stops, kills_leftovers: false })
    }

    /// Kills all that a command has started, also outside its group, unless the command succeeds.
    pub(crate) fn kill_leftovers(self) -> Self {
        Self { kills_leftovers: true, ..self }
    }

    /// Returns whether a command has failed because this process is being stopped. systemd signals
    /// the commands too.
    pub(crate) async fn is_part_of_stop(&self, status: ExitStatus) -> bool {
        let delay =
            if is_shutdown_status(status) { SIGNAL_DELAY_MAX.1 } else { SIGNAL_DELAY_MAX.0 };
        timeout(delay, self.stops.clone().wait_for(|it| *it > 0)).await.is_ok()
    }

    /// Like [`Self::is_part_of_stop`], for a command that has succeeded after this `time`: its trap
    /// can exit with 0.
    pub(crate) async fn may_be_part_of_stop(&self, time: Duration) -> bool {
        if time < SHORT_COMMAND {
            return *self.stops.borrow() > 0;
        }
        let delay = (time / 100).clamp(SIGNAL_DELAY_MAX.0, SIGNAL_DELAY_MAX.1 / 10);
        timeout(delay, self.stops.clone().wait_for(|it| *it > 0)).await.is_ok()
    }

    /// Runs `command` with `input` on its standard input. When `end` resolves, its process group
    /// gets SIGTERM, and SIGKILL after the [`GRACE`] time. Cancelling kills the group immediately.
    pub(crate) async fn run(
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
        command.stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() });
        let mark = self.kills_leftovers.then(Mark::new);
        command.envs(mark.iter().map(|mark| (mark.name(), "1")));
        let mut child =
            command.stdout(stdio(stdout)).stderr(stdio(stderr)).process_group(0).spawn()?;
        let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let mut group = Group {
            id: id.expect("a new child has an ID"),
            watchdog: &self.watchdog,
            mark,
            is_running: true,
        };
        self.watchdog.watch(group.id)?;
        let (stdin, pipes) = (child.stdin.take(), (child.stdout.take(), child.stderr.take()));
        let feed = async {
            // A command may exit without reading its input.
            if let Some(mut stdin) = stdin {
                let _ = stdin.write_all(input).await;
            }
            Ok(())
        };
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        let mut has_prompted = false;
        let (status, was_terminated) = {
            let mut pipes = pin!(async {
                let reads =
                    (read(pipes.0, stdout, &mut output), read(pipes.1, stderr, &mut errors));
                tokio::try_join!(feed, reads.0, reads.1)
            });
            let id = group.id;
            let mut exit = pin!(async {
                tokio::select! {
                    biased;
                    status = child.wait() => status.map(|it| (it, false)),
                    () = end => self.terminate(&mut child, id).await.map(|it| (it, true)),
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
            group.is_running = self.kills_leftovers && (!exit.0.success() || exit.1);
            if !is_closed && let Ok(closed) = timeout(DRAIN_TIMEOUT, pipes).await {
                closed?;
            }
            exit
        };
        if let Some(mark) = group.mark.take_if(|_| group.is_running) {
            drop(group);
            blocking(move || mark.kill_all()).await;
        }
        if has_prompted {
            errors.extend(b"\nit waits for the terminal, as for a password, and cannot use it\n");
        }
        Ok(Finished { status, was_terminated, stderr: errors })
    }

    /// A second signal to this process ends the grace time.
    async fn terminate(&self, child: &mut Child, group: Pid) -> io::Result<ExitStatus> {
        // Signals fail only if the group is empty. A stopped process needs SIGCONT to react.
        let _ = [Signal::TERM, Signal::CONT].map(|signal| kill_process_group(group, signal));
        let cleaned_up = async {
            // A shell dies before the programs that it waits for.
            while child.wait().await.is_ok() && is_group_running(group) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let mut stops = self.stops.clone();
        let must_kill = tokio::select! {
            cleaned_up = timeout(GRACE, cleaned_up) => cleaned_up.is_err(),
            _ = stops.wait_for(|it| *it > 1) => true,
        };
        if must_kill {
            let _ = kill_process_group(group, Signal::KILL);
        }
        child.wait().await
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

/// Kills a process group and the marked processes on drop, if they count as running.
struct Group<'a> {
    id: Pid,
    watchdog: &'a Watchdog,
    mark: Option<Mark>,
    is_running: bool,
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        // Both fail only if their process has already exited.
        if self.is_running {
            let _ = kill_process_group(self.id, Signal::KILL);
            self.mark.iter().for_each(Mark::kill_all);
        }
        let _ = self.watchdog.forget(self.id);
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
    pub(crate) fn reason(&self) -> String {
        let errors = String::from_utf8_lossy(&self.stderr);
        match errors.lines().rfind(|line| !line.trim().is_empty()) {
            Some(line) => format!("{}: {}", self.status, line.trim()),
            None => self.status.to_string(),
        }
    }
}
