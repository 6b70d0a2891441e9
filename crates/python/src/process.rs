//! The runtime of this process, and the values that belong to it.
//!
//! A runtime's threads do not survive `fork`. A child starts a new runtime, and neither uses
//! nor drops what it has inherited: a drop would release the parent's locks, or wait for a thread
//! that does not exist. So does a daemon that has closed its descriptors without a fork.

use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing::{Error, ErrorKind};
use pyo3::prelude::*;
use rustix::fs::fstat;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use crate::call::Call;
use crate::driver::Driver;
use crate::log::Log;

/// Maximum wait for unfinished writes and releases at the interpreter's exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) struct Process {
    id: u32,
    /// A socket that is closed with the runtime's descriptors, and its inode.
    witness: (UnixDatagram, u64),
    has_lost_descriptors: AtomicBool,
    pub(crate) runtime: Handle,
    pub(crate) driver: Arc<Driver>,
    /// The tasks that finish even if their caller is gone.
    pub(crate) unfinished: TaskTracker,
    pub(crate) log: Log,
}

impl Process {
    /// Returns the state of the calling process, and starts its runtime on the first call.
    pub(crate) fn current(_gil: Python<'_>) -> PyResult<&'static Self> {
        // `os.fork` holds the GIL too, so a child never inherits this mutex locked.
        static CURRENT: Mutex<Option<&'static Process>> = Mutex::new(None);
        let mut current = lock(&CURRENT);
        if let Some(process) = current.filter(|process| process.is_current()) {
            let (socket, inode) = &process.witness;
            if fstat(socket).is_ok_and(|it| it.st_ino == *inode) {
                return Ok(process);
            }
            process.has_lost_descriptors.store(true, Ordering::Relaxed);
        }
        let log = Log::default();
        let driver = Driver::start(log.clone().into())?;
        let runtime = driver.handle().clone();
        let unfinished = TaskTracker::new();
        // A wait for the tracker ends only if it is closed. It accepts tasks all the same.
        unfinished.close();
        let socket = UnixDatagram::unbound()?;
        let inode = fstat(&socket).map_err(std::io::Error::from)?.st_ino;
        let id = std::process::id();
        let witness = (socket, inode);
        let has_lost_descriptors = AtomicBool::new(false);
        let process = Self { id, witness, has_lost_descriptors, runtime, driver, unfinished, log };
        Ok(current.insert(Box::leak(Box::new(process))))
    }

    pub(crate) fn is_current(&self) -> bool {
        self.id == std::process::id() && !self.has_lost_descriptors.load(Ordering::Relaxed)
    }
}

/// A value that only the process that created it uses and drops.
pub(crate) struct Local<T> {
    process: &'static Process,
    /// `None` only during the drop.
    value: Option<T>,
}

impl<T> Local<T> {
    pub(crate) fn new(process: &'static Process, value: T) -> Self {
        Self { process, value: Some(value) }
    }

    pub(crate) fn process(&self) -> &'static Process {
        self.process
    }

    pub(crate) fn get(&self) -> Result<&T, Error> {
        self.value.as_ref().filter(|_| self.process.is_current()).ok_or_else(|| {
            Error::new(ErrorKind::Lost, "this belongs to the process that called `fork`")
                .with_hint("acquire, receive, watch, serve or join again in the child")
        })
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        // uWSGI finalizes Python in a C exit handler, after the end of the thread's local values.
        let is_exiting = Handle::try_current().is_err_and(|it| it.is_thread_local_destroyed());
        if self.process.is_current() && !is_exiting {
            let _context = self.process.runtime.enter();
            drop(value);
        } else {
            std::mem::forget(value);
        }
    }
}

/// Waits a few seconds at most for the writes and releases that have no caller any more.
#[pyfunction]
pub(crate) fn flush(py: Python<'_>) -> PyResult<Call> {
    let process = Process::current(py)?;
    Ok(Call::cancellable(process, async {
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, process.unfinished.wait()).await;
        Ok(())
    }))
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
