//! The supervisor of processes: one count of stop signals, and one way to end a whole tree.
//!
//! This crate is an implementation detail of the command and the Python package.

mod orphans;
mod runner;
pub mod signals;
mod stops;
mod tree;
mod watchdog;

pub use runner::{Capture, Finished, Runner};
pub use stops::{StopCount, Stops};
pub use tree::{GRACE, Mark, Root, Tree};
pub use watchdog::{Watchdog, run_if_watchdog};

/// Runs work that can block on another thread, so that signals and leases are served.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime shuts down.
        Err(Err(_)) => std::future::pending().await,
    }
}
