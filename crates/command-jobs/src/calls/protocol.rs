//! What the submitter of calls tells a host, on one stream for each [`Request`].
//!
//! ```text
//! Start              -->     <--  Ready or Unfit; later Leaving
//! Store, the file    -->     <--  nothing, or a setback
//! Run                -->     <--  its verdict, the files of that
//! Forget             -->
//! ```
//!
//! A process reads the text of a [`Payload`] from the socket at its standard input, and writes an
//! [`Outcome`]. It writes `null` instead if it has loaded other code than the call needs, and is
//! then replaced.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::AttemptError;
use crate::stored::Text;

/// A call or a result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Payload {
    /// Only the interpreter reads it.
    pub text: String,
    /// The names of its files. A name always stands for the same content.
    pub files: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Outcome {
    /// The result, or the exception.
    pub(super) parcel: Payload,
    pub(super) failure: Option<String>,
    /// Whether the call has not started, for lack of something that another machine may have.
    pub(super) is_lacking: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Completion {
    Ended(Outcome),
    /// Its process has died.
    Crashed(String),
}

pub(super) type AttemptResult = Result<Completion, AttemptError>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Start { version: String, silence: Duration, slots: Option<u32> },
    Store(String),
    Run(Payload),
    Forget(Vec<String>),
}

/// Refuses a name that leads out of `folder`.
pub(super) fn paths_inside(folder: &Path, names: &[String]) -> Result<Vec<PathBuf>, AttemptError> {
    let is_plain =
        |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    names
        .iter()
        .map(|name| is_plain(name).then(|| folder.join(name)).ok_or(AttemptError::Lost))
        .collect()
}

pub(super) fn names_as_roots(names: &[String]) -> Vec<Text> {
    names.iter().map(|name| Text(name.clone().into())).collect()
}

pub(super) fn remove(paths: &[PathBuf]) {
    paths.iter().for_each(|path| crate::scratch::remove(path));
}
