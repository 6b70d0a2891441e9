//! The jobs of `althing run`, from their inputs to their stored results. It prints nothing.
//!
//! This crate is an implementation detail of the command, the console and the Python package.
//!
//! A command receives an input only as data. The crate parses no flag.
//!
//! # Reading this crate
//!
//! - A job: `inputs` makes the tasks, `history` finds those of earlier runs, `template` puts an
//!   input into a command, `worker` holds the task, and `host` runs it within the machine's
//!   `resources`. `stored.rs` is what passes through the engine.
//! - Another machine: `protocol.rs` has what a worker and a host say over a `link`. `pool` gets the
//!   links from ssh, Slurm or `althing work`. Under an ssh link, a `session` outlasts its
//!   connections, and `worker/remote_runs.rs` keeps a command beyond its lease.
//!   `crates/testbed/hosts.sh` starts hosts for tests.
//! - Data: `origin` has the submitter's files and blocks, and `sent` those of `--send`.
//! - Python's executor: `calls` takes a pickled call to a process, here or over a link of the
//!   `pool`.

#[doc(hidden)]
pub mod calls;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod host;
#[doc(hidden)]
pub mod indices;
#[doc(hidden)]
pub mod inputs;
mod link;
mod machine_states;
#[doc(hidden)]
pub mod needs;
#[doc(hidden)]
pub mod origin;
mod pattern;
#[doc(hidden)]
pub mod pool;
mod protocol;
mod recording;
mod relative_path;
#[doc(hidden)]
pub mod resources;
#[doc(hidden)]
pub mod scratch;
#[doc(hidden)]
pub mod sent;
#[doc(hidden)]
pub mod spool;
#[doc(hidden)]
pub mod stored;
#[doc(hidden)]
pub mod template;
#[doc(hidden)]
pub mod worker;

/// Shows a warning to the user.
pub type Warn = fn(&str);

/// Why a command or an input is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Invalid {
    /// What is wrong.
    pub message: String,
    /// What was found.
    pub cause: Option<String>,
    /// What to write instead.
    pub hint: Option<String>,
}

impl Invalid {
    fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), cause: None, hint: None }
    }

    /// Returns it as the reason of a failed task.
    #[doc(hidden)]
    pub fn to_line(&self) -> String {
        match &self.hint {
            Some(hint) => format!("{} ({hint})", self.message),
            None => self.message.clone(),
        }
    }

    fn cause(self, cause: impl std::fmt::Display) -> Self {
        Self { cause: Some(cause.to_string()), ..self }
    }

    fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}
