//! Runs a command on an async runtime.

pub(crate) use althing_process::blocking;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::Builder;

use crate::failure::{Failure, Kind};

/// Runs a command to completion on a single-threaded runtime.
pub(crate) fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    block_on_runtime(Builder::new_current_thread(), Box::pin(command))
}

/// Like [`block_on`], for a command that holds messages. Their leases are renewed on other
/// threads while one starts a process or waits for a pipe.
pub(crate) fn block_on_all_cores<T>(
    command: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    block_on_runtime(Builder::new_multi_thread(), Box::pin(command))
}

/// Takes a box, so that the runtime's loop is not compiled again for each command.
fn block_on_runtime<T>(
    mut builder: Builder,
    command: LocalBoxFuture<'_, Result<T, Failure>>,
) -> Result<T, Failure> {
    let runtime = builder.enable_all().build().map_err(|error| {
        Failure::new(Kind::Other, "cannot start the async runtime").cause(error)
    })?;
    let outcome = runtime.block_on(command);
    // Blocking tasks that are still running were abandoned and must not delay the exit.
    runtime.shutdown_background();
    outcome
}
