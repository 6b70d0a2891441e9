//! Runs many short commands, none of which outlives its lease or this process.

use std::io::{self, Write as _};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::failure::{Failure, Kind};
use crate::process_group::Watchdog;
use crate::runtime::blocking;
use crate::signals::{Signals, is_shutdown_status};

/// Maximum wait for the output of a command that has exited. A background process can keep it open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after the failure of a command this process may notice a signal that both have got: for
/// any failure, and if that signal has ended the command.
const SIGNAL_DELAY_MAX: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

/// Starts each command in a process group of its own. One watchdog kills the groups after a crash.
/// It learns of a group right after the start, so a crash in between leaves that command running.
#[derive(Debug)]
pub(crate) struct Runner {
    watchdog: Watchdog,
    /// Whether this process has got a signal to shut down.
    is_stopping: watch::Receiver<bool>,
}

/// What happens to an output stream of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Capture {
    /// It goes to the same stream of this process.
    Inherit,
    /// Its last bytes are kept, up to this number.
    Tail(usize),
    /// Like `Tail`, and all of it also goes to this process's standard error.
    TailAndEcho(usize),
}

/// A command that has exited.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: Captured,
    pub(crate) stderr: Captured,
}

/// The end of an output stream.
#[derive(Debug, Default)]
pub(crate) struct Captured {
    pub(crate) bytes: Vec<u8>,
    /// The size of the whole stream in bytes.
    pub(crate) total: u64,
}

impl Runner {
    /// The caller must be listening to [`Signals`] already, because they no longer end the process.
    pub(crate) fn new() -> Result<Self, Failure> {
        let failed = |error| Failure::new(Kind::Other, "cannot start a process").cause(error);
        let (mut signals, (sender, is_stopping)) = (Signals::listen()?, watch::channel(false));
        tokio::spawn(async move {
            tokio::select! {
                _ = signals.received() => drop(sender.send(true)),
                () = sender.closed() => {}
            }
        });
        Ok(Self { watchdog: Watchdog::start().map_err(failed)?, is_stopping })
    }

    /// Returns whether a command has failed because this process is being stopped. systemd signals
    /// the commands too.
    pub(crate) async fn is_part_of_stop(&self, status: ExitStatus) -> bool {
        let delay =
            if is_shutdown_status(status) { SIGNAL_DELAY_MAX.1 } else { SIGNAL_DELAY_MAX.0 };
        timeout(delay, self.is_stopping.clone().wait_for(|it| *it)).await.is_ok()
    }

    /// Runs `command` with `input` on its standard input. Cancelling kills its process group.
    pub(crate) async fn run(
        &self,
        command: &mut Command,
        input: &[u8],
        [stdout, stderr]: [Capture; 2],
    ) -> io::Result<Finished> {
        let stdio = |capture| match capture {
            Capture::Inherit => Stdio::inherit(),
            Capture::Tail(_) | Capture::TailAndEcho(_) => Stdio::piped(),
        };
        command.stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() });
        let mut child =
            command.stdout(stdio(stdout)).stderr(stdio(stderr)).process_group(0).spawn()?;
        let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let mut group = Group {
            id: id.expect("a new child has an ID"),
            watchdog: &self.watchdog,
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
        let (mut output, mut errors) = (Captured::default(), Captured::default());
        let status = {
            let mut pipes = pin!(async {
                let reads = (output.read(pipes.0, stdout), errors.read(pipes.1, stderr));
                tokio::try_join!(feed, reads.0, reads.1)
            });
            let (status, is_closed) = tokio::select! {
                closed = &mut pipes => closed.and(child.wait().await).map(|it| (it, true))?,
                status = child.wait() => (status?, false),
            };
            group.is_running = false;
            if !is_closed && let Ok(closed) = timeout(DRAIN_TIMEOUT, pipes).await {
                closed?;
            }
            status
        };
        Ok(Finished { status, stdout: output, stderr: errors })
    }
}

/// Kills a process group on drop, unless its command has finished.
struct Group<'a> {
    id: Pid,
    watchdog: &'a Watchdog,
    is_running: bool,
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        // Both fail only if their process has already exited.
        if self.is_running {
            let _ = kill_process_group(self.id, Signal::KILL);
        }
        let _ = self.watchdog.forget(self.id);
    }
}

impl Captured {
    /// Reads until the pipe is closed. A cancelled call keeps what it has read.
    async fn read(
        &mut self,
        pipe: Option<impl AsyncRead + Unpin>,
        capture: Capture,
    ) -> io::Result<()> {
        let (Some(mut pipe), Capture::Tail(limit) | Capture::TailAndEcho(limit)) = (pipe, capture)
        else {
            return Ok(());
        };
        let bytes = &mut self.bytes;
        loop {
            bytes.reserve(4096);
            let count = pipe.read_buf(bytes).await?;
            self.total += count as u64;
            if count > 0 && matches!(capture, Capture::TailAndEcho(_)) {
                let echo = bytes[bytes.len() - count..].to_vec();
                // A closed standard error must not fail the command.
                let _ = blocking(move || io::stderr().write_all(&echo)).await;
            }
            if count == 0 || bytes.len() > 2 * limit {
                bytes.drain(..bytes.len().saturating_sub(limit));
            }
            if count == 0 {
                return Ok(());
            }
        }
    }
}

impl Finished {
    /// Describes a failure by the exit status and the last line of standard error.
    pub(crate) fn reason(&self) -> String {
        let errors = String::from_utf8_lossy(&self.stderr.bytes);
        match errors.lines().rfind(|line| !line.trim().is_empty()) {
            Some(line) => format!("{}: {}", self.status, line.trim()),
            None => self.status.to_string(),
        }
    }
}
