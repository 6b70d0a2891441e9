//! Lets an engine detect that it is called during a runtime's shutdown.

use std::cell::Cell;

thread_local! {
    /// Whether this thread completes releases during a shutdown. The runtime that waits for the
    /// thread drives no connections.
    pub static IS_COMPLETING: Cell<bool> = const { Cell::new(false) };
}
