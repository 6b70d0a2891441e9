//! Counts how often this process was asked to stop.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::sync::watch;

use crate::signals::{ListenError, Signals};

/// A signal this soon after a request repeats it: `timeout` signals a process and then its group.
const REPEAT_TIME: Duration = Duration::from_millis(200);

/// The number of requests among the shutdown signals so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct StopCount {
    requests: u32,
    latest: Option<Instant>,
}

impl StopCount {
    /// Notes a signal, and returns whether it is a new request.
    pub fn add_signal(&mut self) -> bool {
        let is_new = self.latest.is_none_or(|latest| latest.elapsed() > REPEAT_TIME);
        if is_new {
            *self =
                Self { requests: self.requests.saturating_add(1), latest: Some(Instant::now()) };
        }
        is_new
    }

    /// Returns the number of requests.
    pub const fn requests(&self) -> u32 {
        self.requests
    }
}

/// The requests of this process, and the signal of the latest. Signals no longer end the process.
#[derive(Clone, Debug)]
pub struct Stops(watch::Receiver<(StopCount, Signal)>);

impl Stops {
    /// Starts counting.
    ///
    /// # Errors
    /// The system refuses a signal handler.
    pub fn listen() -> Result<Self, ListenError> {
        let mut signals = Signals::listen()?;
        let (sender, receiver) = watch::channel((StopCount::default(), Signal::TERM));
        althing_spawn::task(async move {
            while !sender.is_closed() {
                let signal = signals.received().await;
                sender.send_if_modified(|(count, latest)| {
                    *latest = signal;
                    count.add_signal()
                });
            }
        });
        Ok(Self(receiver))
    }

    /// Returns the number of requests.
    pub fn count(&self) -> u32 {
        self.0.borrow().0.requests
    }

    /// Returns the latest signal, if there was one.
    pub fn signal(&self) -> Option<Signal> {
        let (count, signal) = *self.0.borrow();
        (count.requests > 0).then_some(signal)
    }

    /// Waits until there are this many requests.
    pub async fn reach(&self, requests: u32) {
        // The sender ends only with the runtime.
        let _ = self.0.clone().wait_for(|(count, _)| count.requests >= requests).await;
    }
}
