use tokio::runtime::{self, Handle};
use tokio::task::AbortHandle;

use crate::shutdown::IS_COMPLETING;

/// The runtime that a connection was opened on. It ends with that, and nobody is told: what is
/// asked on it then has no answer.
#[derive(Debug)]
pub(crate) struct RuntimeProbe {
    /// It does nothing for as long as it can.
    resident: AbortHandle,
    runtime: runtime::Id,
}

impl RuntimeProbe {
    /// The runtime of the caller.
    ///
    /// # Panics
    /// There is none.
    pub(crate) fn here() -> Self {
        let resident = tokio::spawn(std::future::pending::<()>()).abort_handle();
        Self { resident, runtime: Handle::current().id() }
    }

    /// Whether it has ended, or may be blocked in its shutdown until the caller returns.
    pub(crate) fn is_gone(&self) -> bool {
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
    fn an_anchor_is_gone_when_its_runtime_has_ended() {
        for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
            let runtime = builder.build().expect("a runtime");
            let runtime_probe = runtime.block_on(async { RuntimeProbe::here() });
            assert!(!runtime_probe.is_gone());
            drop(runtime);
            assert!(runtime_probe.is_gone());
        }
    }
}
