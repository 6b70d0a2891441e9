//! The processes of one machine. Each runs one call at a time, so a crash harms no other.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing_process::{GRACE, Mark, Root, Tree};
use althing_work::work::Slots;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rustix::process::Pid;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use super::Interpreter;
use super::protocol::{AttemptResult, Completion, Outcome, Payload};
use crate::link::wire;
use crate::protocol::AttemptError;

/// How long a process whose socket is closed has to exit by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The variables that limit the threads of numerical libraries, each of which would otherwise start
/// one for every core in every process. OpenBLAS and MKL obey the first.
const THREAD_LIMIT_VARIABLES: [&str; 3] =
    ["OMP_NUM_THREADS", "VECLIB_MAXIMUM_THREADS", "NUMBA_NUM_THREADS"];

pub(crate) struct ProcessPool {
    command: Vec<PathBuf>,
    slots: u32,
    free: Semaphore,
    idle: Mutex<Vec<Process>>,
    exiting: TaskTracker,
}

/// Dropping it ends the process, and all that it has started.
struct Process {
    /// `None` only during the drop.
    child: Option<Child>,
    socket: BufReader<UnixStream>,
    tree: Tree,
    exiting: TaskTracker,
}

impl ProcessPool {
    pub(super) fn new(interpreter: &Interpreter, folder: &Path, slots: u32) -> Self {
        Self {
            command: [&interpreter.command[..], &[folder.to_owned()]].concat(),
            slots,
            free: Semaphore::new(slots as usize),
            idle: Mutex::default(),
            exiting: TaskTracker::new(),
        }
    }

    /// Runs `call` in an idle or a new process. Cancelling this ends that process.
    pub(super) async fn run(&self, call: &Payload) -> AttemptResult {
        let _slot = self.free.acquire().await.map_err(|_| AttemptError::Stopped)?;
        // An outdated process ends, and a new one takes any call.
        for _ in 0..=self.slots {
            let mut process = self.idle_or_new().map_err(|error| {
                AttemptError::OfMachine(format!("cannot run {:?}: {error}", self.command[0]))
            })?;

            let Some(ran) = process.run(call).await else {
                self.exiting.spawn(althing_spawn::boxed(process.shut_down()));
                continue;
            };
            if matches!(ran, Completion::Ended(_)) {
                self.idle.lock().push(process);
            }
            return Ok(ran);
        }
        Err(AttemptError::Busy)
    }

    /// Waits for the calls that run, and ends all processes.
    pub(super) async fn close(&self) {
        let _all = self.free.acquire_many(self.slots).await;
        self.free.close();

        let idle = std::mem::take(&mut *self.idle.lock());
        join_all(idle.into_iter().map(Process::shut_down)).await;

        self.exiting.close();
        self.exiting.wait().await;
    }

    fn idle_or_new(&self) -> io::Result<Process> {
        while let Some(mut process) = self.idle.lock().pop() {
            if matches!(process.child_and_socket().0.try_wait(), Ok(None)) {
                return Ok(process);
            }
        }

        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        let socket = BufReader::new(UnixStream::from_std(near)?);

        let mark = Mark::random();
        let threads = (Slots::cores() / self.slots).max(1).to_string();
        let unset = THREAD_LIMIT_VARIABLES.iter().filter(|name| std::env::var_os(name).is_none());
        let child = Command::new(&self.command[0])
            .args(&self.command[1..])
            .arg(mark.0.to_string())
            .env(mark.variable(), "1")
            .envs(unset.map(|name| (name, &threads)))
            .stdin(OwnedFd::from(far))
            .process_group(0)
            .spawn()?;

        let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let tree = Tree::new(id.map_or(Root::None, Root::Group), mark);
        Ok(Process { child: Some(child), socket, tree, exiting: self.exiting.clone() })
    }
}

impl Process {
    /// Returns `None` if the process is outdated.
    async fn run(&mut self, call: &Payload) -> Option<Completion> {
        let (child, socket) = self.child_and_socket();
        let exchange = async {
            wire::send_json(socket, call.text.as_bytes(), &[]).await?;
            wire::receive::<Option<Outcome>>(socket).await
        };

        tokio::select! {
            biased;
            outcome = exchange => if let Ok(outcome) = outcome {
                return outcome.map(Completion::Ended);
            },
            // A child of the call can keep the socket open.
            _ = child.wait() => {}
        }

        Some(Completion::Crashed(match timeout(EXIT_TIMEOUT, child.wait()).await {
            Ok(Ok(status)) => status.to_string(),
            _ => "it does not answer".to_owned(),
        }))
    }

    async fn shut_down(mut self) {
        let (child, socket) = self.child_and_socket();
        if socket.shutdown().await.is_ok() {
            let _ = timeout(EXIT_TIMEOUT, child.wait()).await;
        }
    }

    const fn child_and_socket(&mut self) -> (&mut Child, &mut BufReader<UnixStream>) {
        (self.child.as_mut().expect("it is not dropped"), &mut self.socket)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        let ending = self.tree.end(sleep(GRACE));
        self.exiting.spawn(althing_spawn::boxed(async move {
            tokio::join!(ending, timeout(GRACE + EXIT_TIMEOUT, child.wait()))
        }));
    }
}
