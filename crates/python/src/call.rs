//! An operation that runs on the runtime, and the ways to wait for it.

use std::io::{Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use althing::{Error, ErrorKind};
use futures_util::FutureExt as _;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;
use pyo3::{IntoPyObjectExt as _, intern};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::convert::raise;
use crate::driver::Driver;
use crate::process::{Local, Process, lock};

/// The interval at which a waiting thread runs Python's signal handlers.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// A running operation. Its result is dropped if it is never taken, which releases a lock.
#[pyclass(frozen, generic, module = "althing._althing")]
pub(crate) struct Call {
    progress: Local<Arc<Progress>>,
    /// `None` if the operation finishes in any case.
    task: Local<Option<AbortHandle>>,
}

#[derive(Default)]
struct Progress {
    state: Mutex<State>,
    finished: Condvar,
    /// The same, for a caller that runs the tasks meanwhile.
    finished_in_turn: Notify,
    is_awaited_by_main: AtomicBool,
}

enum State {
    /// Has the notifier of an event loop, and the call's number there.
    Running(Option<(Arc<Completions>, u64)>),
    Finished(Result<Conversion, Error>),
    /// The result is taken, or is not wanted.
    Over,
}

impl Default for State {
    fn default() -> Self {
        Self::Running(None)
    }
}

pub(crate) type Conversion = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// A result that becomes a Python object on the caller's thread.
pub(crate) trait Output: for<'py> IntoPyObject<'py> + Send + 'static {}
impl<T: for<'py> IntoPyObject<'py> + Send + 'static> Output for T {}

/// An operation that can run as a task.
pub(crate) trait Operation<T>: Future<Output = Result<T, Error>> + Send + 'static {}
impl<T, F: Future<Output = Result<T, Error>> + Send + 'static> Operation<T> for F {}

impl Call {
    /// Starts a read or a wait, which stops when the call is cancelled or dropped.
    pub(crate) fn cancellable<T: Output>(
        process: &'static Process,
        operation: impl Operation<T>,
    ) -> Self {
        let progress = Arc::new(Progress::default());
        let task = process.runtime.spawn(progress.clone().run(&process.driver, operation.boxed()));
        let task = Local::new(process, Some(task.abort_handle()));
        Self { progress: Local::new(process, progress), task }
    }

    /// Returns a call that has its result already, and needs no other thread.
    pub(crate) fn ready(process: &'static Process, value: impl Output) -> Self {
        let progress = Arc::new(Progress::default());
        progress.replace(State::Finished(Ok(Box::new(|py| value.into_py_any(py)))));
        Self { progress: Local::new(process, progress), task: Local::new(process, None) }
    }

    /// Starts a write or a release, which a cancellation must not cut in half.
    pub(crate) fn finishing<T: Output>(
        process: &'static Process,
        operation: impl Operation<T>,
    ) -> Self {
        let progress = Arc::new(Progress::default());
        let task = progress.clone().run(&process.driver, operation.boxed());
        process.unfinished.spawn_on(task, &process.runtime);
        Self { progress: Local::new(process, progress), task: Local::new(process, None) }
    }
}

#[pymethods]
impl Call {
    /// Waits until the result is there, while other greenlets run. An exception cancels the call.
    fn wait(this: &Bound<'_, Self>) -> PyResult<Py<PyAny>> {
        let py = this.py();
        let call = this.get();
        if has_greenlets(py)? {
            let waited = py.import("althing._green")?.call_method1("wait", (this,));
            waited.inspect_err(|_| call.cancel())?;
        }
        call.block(py)
    }

    /// Like [`Self::wait`], but blocks the whole thread.
    fn block(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let progress = self.progress.get().map_err(raise)?;
        if !progress.is_running() {
            return self.result(py);
        }

        // A signal handler can fork, so each round checks the process.
        let mut driver = Some(&*self.progress.process().driver);
        loop {
            let progress = self.progress.get().map_err(raise)?;
            if py.detach(|| progress.wait(driver.take(), SIGNAL_INTERVAL)) {
                return self.result(py);
            }
            let log = &self.progress.process().log;
            py.check_signals().and_then(|()| log.forward(py)).inspect_err(|_| self.cancel())?;
        }
    }

    /// Has `notifier` report `number` when the result is there.
    fn notify(&self, notifier: &Notifier, number: u64) -> PyResult<()> {
        let completions = notifier.0.get().map_err(raise)?;
        notifier.0.process().driver.share();
        match &mut *lock(&self.progress.get().map_err(raise)?.state) {
            State::Running(listener) => *listener = Some((completions.clone(), number)),
            State::Finished(_) | State::Over => completions.push(number),
        }
        Ok(())
    }

    /// Takes the result of a call that is not running any more.
    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let state = self.progress.get().map_err(raise)?.replace(State::Over);
        let result = match state {
            State::Finished(result) => result.map_err(raise).and_then(|convert| convert(py)),
            _ => Err(raise(Error::new(ErrorKind::Aborted, "the call was cancelled"))),
        };
        self.progress.process().log.forward(py).and(result)
    }

    /// Ends the wait for the call, also on another thread, and drops its result.
    fn cancel(&self) {
        let (Ok(progress), Ok(task)) = (self.progress.get(), self.task.get()) else { return };
        task.iter().for_each(AbortHandle::abort);
        progress.replace(State::Over);
    }
}

fn has_greenlets(py: Python<'_>) -> PyResult<bool> {
    static MODULES: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    MODULES.import(py, "sys", "modules")?.contains(intern!(py, "greenlet"))
}

impl Drop for Call {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl Progress {
    async fn run<T: Output>(self: Arc<Self>, driver: &Driver, operation: impl Operation<T>) {
        let panicked = |_| Err(Error::new(ErrorKind::Unknown, "a bug in Althing ended the call"));
        let result = AssertUnwindSafe(operation).catch_unwind().await.unwrap_or_else(panicked);
        let result = result.map(|value| -> Conversion { Box::new(|py| value.into_py_any(py)) });
        let mut state = lock(&self.state);
        if matches!(*state, State::Running(_)) {
            let running = std::mem::replace(&mut *state, State::Finished(result));
            drop(state);
            self.wake(&running);
            if self.is_awaited_by_main.load(Ordering::Relaxed) {
                driver.offer_turn();
            }
        }
    }

    fn replace(&self, new: State) -> State {
        let old = std::mem::replace(&mut *lock(&self.state), new);
        self.wake(&old);
        old
    }

    fn wake(&self, old: &State) {
        if let State::Running(listener) = old {
            self.finished.notify_all();
            self.finished_in_turn.notify_one();
            listener.iter().for_each(|(completions, number)| completions.push(*number));
        }
    }

    fn is_running(&self) -> bool {
        matches!(*lock(&self.state), State::Running(_))
    }

    /// Returns whether the call has stopped running. Only its first wait passes the driver.
    fn wait(&self, driver: Option<&Driver>, limit: Duration) -> bool {
        match driver {
            Some(driver) if driver.accepts_caller() => {
                driver.run_if_paused(self.finished_in_turn.notified());
                self.is_awaited_by_main.store(true, Ordering::Relaxed);
            }
            Some(driver) => driver.share(),
            None => {}
        }

        let is_running = |state: &mut State| matches!(state, State::Running(_));
        let waited = self.finished.wait_timeout_while(lock(&self.state), limit, is_running);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}

/// A socket that becomes readable when calls of one event loop finish.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Notifier(Local<Arc<Completions>>);

struct Completions {
    numbers: Mutex<Vec<u64>>,
    reader: UnixStream,
    writer: UnixStream,
}

#[pymethods]
impl Notifier {
    #[new]
    fn new(py: Python<'_>) -> PyResult<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let completions = Completions { numbers: Mutex::default(), reader, writer };
        Ok(Self(Local::new(Process::current(py)?, Arc::new(completions))))
    }

    fn fileno(&self) -> PyResult<RawFd> {
        Ok(self.0.get().map_err(raise)?.reader.as_raw_fd())
    }

    /// Returns the numbers of the calls that have finished since the last time.
    fn take(&self, py: Python<'_>) -> PyResult<Vec<u64>> {
        let completions = self.0.get().map_err(raise)?;
        self.0.process().log.forward(py)?;
        let _ = (&completions.reader).read(&mut [0; 16]);
        Ok(std::mem::take(&mut *lock(&completions.numbers)))
    }
}

impl Completions {
    fn push(&self, number: u64) {
        let mut numbers = lock(&self.numbers);
        numbers.push(number);
        let is_first = numbers.len() == 1;
        drop(numbers);
        if is_first {
            // A full socket is readable already.
            let _ = (&self.writer).write(&[0]);
        }
    }
}
