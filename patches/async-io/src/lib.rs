//! The timer of `async-io`, on the current Tokio runtime.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::time::{Sleep, sleep_until};

/// Resolves to the time at which it was due. An interval resolves once in each period.
#[derive(Debug)]
pub struct Timer {
    /// `None` if it is never due again.
    sleep: Option<Pin<Box<Sleep>>>,
    period: Option<Duration>,
}

impl Timer {
    /// Returns a timer that is never due.
    pub fn never() -> Self {
        Self::new(None, None)
    }

    /// Returns a timer that is due at `time`.
    pub fn at(time: Instant) -> Self {
        Self::new(Some(time), None)
    }

    /// Returns a timer that is due after `delay`.
    pub fn after(delay: Duration) -> Self {
        Self::new(Instant::now().checked_add(delay), None)
    }

    /// Returns a timer that is due after each `period`.
    pub fn interval(period: Duration) -> Self {
        Self::new(Instant::now().checked_add(period), Some(period))
    }

    fn new(due: Option<Instant>, period: Option<Duration>) -> Self {
        Self { sleep: due.map(|due| Box::pin(sleep_until(due.into()))), period }
    }
}

impl Future for Timer {
    type Output = Instant;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Instant> {
        let Some(sleep) = &mut self.sleep else { return Poll::Pending };
        ready!(sleep.as_mut().poll(context));
        let due = sleep.deadline().into_std();
        *self = Self::new(self.period.and_then(|period| due.checked_add(period)), self.period);
        Poll::Ready(due)
    }
}
