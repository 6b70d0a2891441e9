//! Runs many short commands, none of which outlives its lease or this process.

use std::io::{self, Write as _};
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use crate::failure::{Failure, Kind};
use crate::process_group::Watchdog;

/// Starts each command in a process group of its own. One watchdog kills the groups after a crash.
#[derive(Debug)]
pub(crate) struct Runner(Watchdog);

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

/// A command that has exited and closed its output.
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
    pub(crate) fn new() -> Result<Self, Failure> {
        let failed = |error| Failure::new(Kind::Other, "cannot start a process").cause(error);
        Watchdog::start().map(Self).map_err(failed)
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
        let mut group =
            Group { id: id.expect("a new child has an ID"), watchdog: &self.0, is_running: true };
        self.0.watch(group.id)?;
        let (stdin, pipes) = (child.stdin.take(), (child.stdout.take(), child.stderr.take()));
        let feed = async {
            // A command may exit without reading its input.
            if let Some(mut stdin) = stdin {
                let _ = stdin.write_all(input).await;
            }
            Ok(())
        };
        let ((), stdout, stderr) =
            tokio::try_join!(feed, read(pipes.0, stdout), read(pipes.1, stderr))?;
        // The process ID stays reserved until the child is reaped, which comes last.
        let status = child.wait().await?;
        group.is_running = false;
        Ok(Finished { status, stdout, stderr })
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

async fn read(pipe: Option<impl AsyncRead + Unpin>, capture: Capture) -> io::Result<Captured> {
    let (Some(mut pipe), Capture::Tail(limit) | Capture::TailAndEcho(limit)) = (pipe, capture)
    else {
        return Ok(Captured::default());
    };
    let (mut bytes, mut total) = (Vec::new(), 0);
    loop {
        bytes.reserve(4096);
        let count = pipe.read_buf(&mut bytes).await?;
        total += count as u64;
        if matches!(capture, Capture::TailAndEcho(_)) {
            // A closed standard error must not fail the command.
            let _ = io::stderr().write_all(&bytes[bytes.len() - count..]);
        }
        if count == 0 || bytes.len() > 2 * limit {
            bytes.drain(..bytes.len().saturating_sub(limit));
        }
        if count == 0 {
            return Ok(Captured { bytes, total });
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
