//! Keeps the SQLite files closed during a fork.

use std::cell::Cell;

use althing_engines::sqlite::{ClosedForFork, close_for_fork};
use pyo3::prelude::*;

thread_local! {
    static FORKING: Cell<Option<ClosedForFork>> = const { Cell::new(None) };
}

/// Closes the files without the GIL, which a thread that has their write lock may need.
#[pyfunction]
pub(crate) fn before_fork(py: Python<'_>) {
    py.detach(close_files);
}

/// Lets the files reopen, in the parent and in the child.
#[pyfunction]
pub(crate) fn after_fork() {
    let _ = FORKING.try_with(Cell::take);
}

/// Closes the files, unless this thread has done so for the same fork.
pub(crate) fn close_files() {
    let _ = FORKING.try_with(|it| it.set(it.take().or_else(|| Some(close_for_fork()))));
}
