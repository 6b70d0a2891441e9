//! The contract between the `althing` crate and its engines: the [`engine`] traits, errors and
//! URLs.
//!
//! Programs depend on `althing`, which re-exports these items.

pub mod backoff;
pub mod boxed;
pub mod clock;
pub mod engine;
mod error;
pub mod queue;
pub mod shutdown;
pub mod sync;
mod url;

pub use error::{Error, ErrorKind};
pub use url::{EngineUrl, Host};
