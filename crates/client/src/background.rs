//! Spawns cleanup work that must outlive its caller.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use tokio::runtime::Handle;

/// Spawns `work` on the runtime `home`. Falls back to the caller's runtime, if any, when `home` has
/// shut down or does not start the work in time. A client can outlive its runtime, for example if
/// tests share it.
pub(crate) fn spawn_with_fallback(home: &Handle, work: impl Future<Output = ()> + Send + 'static) {
    /// Maximum wait for `home` to start the work: no thread may be driving that runtime.
    const START_TIMEOUT: Duration = Duration::from_millis(250);
    let pending = Arc::new(Mutex::new(Some(work)));
    let take = |pending: &Mutex<Option<_>>| pending.lock().take();
    let for_home = pending.clone();
    let task = home.spawn(althing_spawn::boxed(async move {
        if let Some(work) = take(&for_home) {
            work.await;
        }
    }));

    let Ok(here) = Handle::try_current() else { return };
    // A runtime that has shut down cancels a new task before it starts.
    let delay = if task.is_finished() { Duration::ZERO } else { START_TIMEOUT };
    if here.id() != home.id() || task.is_finished() {
        here.spawn(althing_spawn::boxed(async move {
            tokio::time::sleep(delay).await;
            if let Some(work) = take(&pending) {
                work.await;
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};
    use tokio::sync::oneshot;

    use super::*;

    fn runtimes() -> [Runtime; 2] {
        [Builder::new_current_thread(), Builder::new_multi_thread()]
            .map(|mut builder| builder.enable_all().build().expect("a runtime"))
    }

    #[test]
    fn work_runs_after_its_runtime_has_shut_down() {
        for home in runtimes() {
            let handle = home.handle().clone();
            drop(home);
            for here in runtimes() {
                here.block_on(async {
                    let (sender, receiver) = oneshot::channel();
                    spawn_with_fallback(&handle, async {
                        sender.send(7).expect("the receiver is alive")
                    });
                    assert_eq!(receiver.await, Ok(7));
                });
            }
            // Without any runtime, the work is dropped.
            spawn_with_fallback(&handle, async { unreachable!("no runtime is left") });
        }
    }

    #[test]
    fn work_does_not_wait_for_an_undriven_runtime() {
        let [home, here] = runtimes();
        let handle = home.handle().clone();
        here.block_on(async {
            let (sender, receiver) = oneshot::channel();
            spawn_with_fallback(&handle, async { sender.send(7).expect("the receiver is alive") });
            assert_eq!(receiver.await, Ok(7));
        });
        drop(home);
    }
}
