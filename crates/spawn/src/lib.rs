//! Starts Tokio tasks behind a box. This crate is a part of Althing, and not for direct use.
//!
//! Tokio's code for a task is compiled up to four times for each type of future or closure. With a
//! box, all tasks of one output type share it. That costs an allocation, so the path of each
//! message uses Tokio directly.

#[cfg(feature = "simulation")]
pub mod simulation;

use std::any::Any;
use std::pin::Pin;

use tokio::task::{AbortHandle, JoinHandle, JoinSet};

/// Like [`tokio::spawn`].
#[track_caller]
pub fn task<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(work))
}

/// Returns the box of [`task`], for another runtime or a tracker.
pub fn boxed<T>(
    work: impl Future<Output = T> + Send + 'static,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(in_this_process(work))
}

/// Marks the work of a new task, so that a simulation knows its process. Elsewhere it does nothing.
#[inline]
pub fn in_this_process<F: Future>(work: F) -> impl Future<Output = F::Output> {
    #[cfg(feature = "simulation")]
    let work = simulation::in_current_process(work);
    work
}

/// [`task`] for a [`JoinSet`].
pub trait JoinSetExt<T> {
    /// Like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, work: impl Future<Output = T> + Send + 'static) -> AbortHandle;
}

impl<T: Send + 'static> JoinSetExt<T> for JoinSet<T> {
    #[track_caller]
    fn spawn_boxed(&mut self, work: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.spawn(boxed(work))
    }
}

/// Like [`tokio::task::spawn_blocking`].
#[track_caller]
pub fn blocking_task<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

/// Runs work that can block on another thread, so that signals and leases are served. A panic of
/// the work continues in the caller.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let task = blocking_task(|| Box::new(work()) as Box<dyn Any + Send>);
    *join(task).await.downcast().expect("the result has the type that the work returns")
}

async fn join(task: JoinHandle<Box<dyn Any + Send>>) -> Box<dyn Any + Send> {
    match task.await.map_err(|error| error.try_into_panic()) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime shuts down.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[tokio::test]
async fn the_caller_gets_the_result_or_the_panic_of_blocking_work() {
    assert_eq!(blocking(|| "done".to_owned()).await, "done");

    let ended = task(blocking::<()>(|| panic!("broken"))).await;
    let panic = ended.expect_err("it panics").into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"broken"));
}
