//! The count of signals and the trees of processes, as the command has them.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use althing_process::{GRACE, Root, Tree};
use althing_text::quantities;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use rustix::process::{Pid, getpid, getppid};

use crate::call::Call;
use crate::convert::Seconds;
use crate::process::{Process, lock};

const PARENT_INTERVAL: Duration = Duration::from_millis(200);

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct StopCount(Mutex<althing_process::StopCount>);

#[pymethods]
impl StopCount {
    #[new]
    fn new() -> Self {
        Self(Mutex::default())
    }

    fn add_signal(&self) {
        lock(&self.0).add_signal();
    }

    #[getter]
    fn requests(&self) -> u32 {
        lock(&self.0).requests()
    }
}

/// Marks one process of a worker, and all that it starts.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Mark(althing_process::Mark);

#[pymethods]
impl Mark {
    #[new]
    const fn new(number: u64) -> Self {
        Self(althing_process::Mark(number))
    }

    #[getter]
    fn variable(&self) -> String {
        self.0.variable()
    }

    /// Ends the marked processes and those of a group.
    fn end_all(&self, py: Python<'_>, group: u32) -> PyResult<Call> {
        let group = group.try_into().ok().and_then(Pid::from_raw);
        self.end(py, group.map_or(Root::None, Root::Group))
    }

    /// Kills this process with its tree when its parent has died. That needs no GIL.
    fn end_with_parent(&self) {
        let mark = self.0;
        let parent = getppid();
        std::thread::spawn(move || {
            while getppid() == parent {
                std::thread::sleep(PARENT_INTERVAL);
            }
            Tree::new(Root::None, mark).kill();
            Tree::new(Root::Group(getpid()), mark).kill();
        });
    }

    /// Ends the marked processes that have started within `age`.
    fn end_younger(&self, py: Python<'_>, age: Seconds) -> PyResult<Call> {
        self.end(py, Instant::now().checked_sub(age.0).map_or(Root::None, Root::Since))
    }
}

impl Mark {
    fn end(&self, py: Python<'_>, root: Root) -> PyResult<Call> {
        let tree = Tree::new(root, self.0);
        let ending = async move { Ok(tree.end(tokio::time::sleep(GRACE)).await) };
        Ok(Call::finishing(Process::current(py)?, ending))
    }
}

/// Reads a time with units as the command does, such as `1m30s`.
#[pyfunction]
pub(crate) fn parse_seconds(text: &str) -> PyResult<f64> {
    Ok(quantities::parse_duration(text).map_err(PyValueError::new_err)?.as_secs_f64())
}

/// Reads a size as the command's `--memory` does, such as `500M`.
#[pyfunction]
pub(crate) fn parse_memory(text: &str) -> PyResult<u64> {
    quantities::parse_memory(text).map_err(PyValueError::new_err)
}
