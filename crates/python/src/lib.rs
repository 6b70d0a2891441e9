//! The extension module `althing._althing`. It converts between Python and the `althing` crate, and
//! the package in `python/althing` has the API that users read.
//!
//! Every operation is a task on a runtime of this process, and returns a `Call` that a
//! thread or an event loop waits for. The runtime's tasks never run Python code, so neither a
//! closed event loop nor the interpreter's exit can disturb them.
//!
//! # Reading this crate
//!
//! Leases, retries and draining stay in the library. The package names and versions its functions,
//! and supervises its worker's processes.
//!
//! - `tasks/_calling.py` runs every task within its hooks. Records and flows are the library's.
//! - For the executor, `_run.py` has the futures, and `_tenure.py` the name and the earlier
//!   results. A call travels by `_json_calls.py`, or by `_pool`, which pickles it.
//! - `build_hook.py` compiles the module and the command for the root's `pyproject.toml`.

mod barrier;
mod call;
mod claim;
mod connection;
mod convert;
mod driver;
mod feeder;
#[cfg(all(any(target_os = "linux", target_os = "macos"), target_pointer_width = "64"))]
mod file_locks;
mod fork;
mod gossip;
mod jobs;
mod keys;
mod log;
mod monitor;
mod outbox;
mod password;
mod pool;
mod process;
mod queue;
mod ring;
mod sagas;
mod schedules;
mod share;
mod shared;
mod signal_pipe;
mod stream;
mod supervisor;
mod tasks;
mod worker;

#[pyo3::pymodule]
mod _althing {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::{
        barrier::Passage,
        call::{Call, Notifier},
        claim::{Guard, Resource},
        connection::{Connection, exported_url, translate_url},
        feeder::{Feeder, Tick},
        fork::{after_fork, before_fork},
        gossip::{Gossip, Remote},
        jobs::{Job, Submission, Task},
        keys::Keys,
        monitor::Monitor,
        outbox::Statements,
        password::{PasswordRequests, with_password_command, with_password_file},
        pool::{Host, Pool},
        process::flush,
        queue::{Delivery, Queue},
        ring::Ring,
        sagas::Sagas,
        schedules::{pause_schedule, resume_schedule, trigger_schedule},
        share::{Peer, Share},
        stream::Stream,
        supervisor::{Mark, StopCount, parse_memory, parse_seconds},
        tasks::{LocalRun, PreparedFlow, Status, Tracker, add_extras, find_records, task_name},
        worker::{Attempt, Death, Stall, Worker, cores},
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    #[pymodule_export]
    const FRAMEWORK_TASK: &str = althing::tasks::binding::FRAMEWORK_TASK;
    #[pymodule_export]
    const UNKNOWN_TASK_REASON: &str = althing::tasks::binding::UNKNOWN_TASK_REASON;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        crate::driver::find_main_thread(module.py())
    }
}
