//! Detects that the runtime driving a connection has shut down.

use tokio::runtime::{self, Handle};
use tokio::task::AbortHandle;

use crate::shutdown::IS_COMPLETING;

/// Detects the shutdown of the runtime that opened a connection. Such a connection reports no
/// error; its requests just never complete.
#[derive(Debug)]
pub struct RuntimeProbe {
    /// An idle task that finishes only when the runtime cancels it.
    resident: AbortHandle,
    runtime: runtime::Id,
}

impl RuntimeProbe {
    /// Creates a probe for the current runtime.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn current() -> Self {
        let resident = tokio::spawn(std::future::pending::<()>()).abort_handle();
        Self { resident, runtime: Handle::current().id() }
    }

    /// Returns whether the runtime has shut down, or may be blocked in its shutdown until the
    /// caller returns.
    pub fn is_shut_down(&self) -> bool {
        self.resident.is_finished() || IS_COMPLETING.get() && self.runtime != Handle::current().id()
    }
}

impl Drop for RuntimeProbe {
    fn drop(&mut self) {
        self.resident.abort();
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn a_probe_detects_the_shutdown_of_its_runtime() {
        for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
            let runtime = builder.build().expect("a runtime");
            let runtime_probe = runtime.block_on(async { RuntimeProbe::current() });
            assert!(!runtime_probe.is_shut_down());
            drop(runtime);
            assert!(runtime_probe.is_shut_down());
        }
    }
}
