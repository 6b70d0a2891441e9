//! Tells running work that it must end.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use tokio::sync::SetOnce;

/// The notice that an attempt must end. Clones can go to other threads.
///
/// A handler sees it only within its worker's [cleanup time](super::Worker::cleanup). Work in
/// `spawn_blocking` outlives a cancelled handler, so it should check [`Interrupt::ending`].
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<State>);

#[derive(Debug, Default)]
struct State {
    ending: SetOnce<Ending>,
    closed: SetOnce<()>,
}

/// Why an attempt is interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ending {
    /// The lease is lost, or the message was cancelled. Another worker may have the work.
    Lost,
    /// The time limit has passed, so the attempt has failed.
    TimeLimit,
    /// The worker stops. The work goes back without costing an attempt.
    Stop,
}

// A panic cannot leave it half changed: each value is set once, in one step.
impl UnwindSafe for Interrupt {}
impl RefUnwindSafe for Interrupt {}

impl Interrupt {
    /// Returns why the attempt must end, or `None` while it may go on.
    pub fn ending(&self) -> Option<Ending> {
        self.0.ending.get().copied()
    }

    /// Waits until the attempt must end.
    pub async fn wait(&self) -> Ending {
        *self.0.ending.wait().await
    }

    /// Waits until the attempt of a message has left its slot.
    #[doc(hidden)]
    pub async fn closed(&self) {
        self.0.closed.wait().await;
    }

    /// Tells the attempt to end. A later reason does not replace the first.
    pub(super) fn raise(&self, ending: Ending) {
        let _ = self.0.ending.set(ending);
    }

    pub(super) fn close_on_drop(&self) -> impl Send {
        scopeguard::guard(&self.0.closed, |closed| _ = closed.set(()))
    }
}
