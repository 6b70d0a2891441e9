//! The supervisor of processes: one count of stop signals, and one way to end a whole tree.
//!
//! This crate is an implementation detail of the command and the Python package.

mod orphans;
mod runner;
pub mod signals;
mod stops;
mod tree;
mod watchdog;

pub use althing_spawn::blocking;
pub use runner::{Capture, Finished, Runner};
pub use stops::{StopCount, Stops};
pub use tree::{GRACE, Mark, Root, Tree};
pub use watchdog::{Watchdog, run_if_watchdog};
