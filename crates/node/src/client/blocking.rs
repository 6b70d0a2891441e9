//! Runs expensive request work on blocking threads.

use tokio::sync::Semaphore;
use tonic::Status;

/// Runs work on a blocking thread, at most four jobs at a time. `prepare` is called once a permit
/// is available, and returns the job.
///
/// # Errors
/// Fails if the server is shutting down.
pub(super) async fn run_blocking<W, T>(prepare: impl FnOnce() -> W) -> Result<T, Status>
where
    W: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    static PERMITS: Semaphore = Semaphore::const_new(4);
    let Ok(permit) = PERMITS.acquire().await else {
        unreachable!("the semaphore is never closed");
    };
    let work = prepare();
    // Hold the permit until the work finishes, even if the client disconnects.
    let done = althing_spawn::blocking_task(move || {
        let outcome = work();
        drop(permit);
        outcome
    });
    done.await.map_err(|_| Status::unavailable("etcdserver: server stopped"))
}
