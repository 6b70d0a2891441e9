//! Several simulated processes on one paused runtime.
//!
//! A task belongs to the process that has started it. A process that is frozen gets no poll, and
//! one that is killed stays frozen, so none of its destructors runs.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

thread_local! {
    /// The start of this thread's simulation, by Tokio's clock and as a time of day.
    static START: Cell<Option<(Instant, SystemTime)>> = const { Cell::new(None) };
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
}

/// Starts the clocks of a simulation on this thread.
pub fn start_clocks(time_of_day: SystemTime) {
    START.set(Some((Instant::now(), time_of_day)));
}

/// Returns the time since the start, or `None` outside of a simulation.
pub fn elapsed() -> Option<Duration> {
    START.get().map(|(start, _)| start.elapsed())
}

/// Returns the time of day by the clock of the current process, or `None` outside of a simulation.
pub fn time_of_day() -> Option<SystemTime> {
    let (start, time_of_day) = START.get()?;
    let right_time = time_of_day + start.elapsed();

    let error_ms = CURRENT.with_borrow(|process| Some(process.as_ref()?.state().clock_error_ms));
    let error_ms = error_ms.unwrap_or(0);
    let error = Duration::from_millis(error_ms.unsigned_abs());
    Some(if error_ms < 0 { right_time - error } else { right_time + error })
}

/// Returns the name of the process whose task runs now.
pub fn current_name() -> Option<String> {
    CURRENT.with_borrow(|process| Some(process.as_ref()?.state().name.clone()))
}

/// A handle of one simulated process.
#[derive(Clone, Debug)]
pub struct Process(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    name: String,
    /// It freezes when this is zero.
    polls_left: Option<u32>,
    /// The tasks that were woken while it was frozen.
    waiting: Vec<Waker>,
    clock_error_ms: i64,
}

impl Process {
    /// Returns a process without a task.
    pub fn new(name: &str) -> Self {
        Self(Arc::new(Mutex::new(State { name: name.to_owned(), ..State::default() })))
    }

    /// Makes `work`, and each task that it starts, a part of this process.
    pub fn own<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        Owned { process: Some(self.clone()), work: Box::pin(work) }
    }

    /// Lets its tasks pass this many further awaits in all, and then none.
    pub fn freeze_after(&self, polls: u32) {
        self.state().polls_left = Some(polls);
    }

    /// Lets its tasks go on.
    pub fn thaw(&self) {
        let mut state = self.state();
        state.polls_left = None;
        state.waiting.drain(..).for_each(Waker::wake);
    }

    /// Sets how far its time of day is ahead.
    pub fn set_clock_error(&self, milliseconds: i64) {
        self.state().clock_error_ms = milliseconds;
    }

    fn take_poll(&self, waker: &Waker) -> bool {
        let mut state = self.state();
        match &mut state.polls_left {
            None => {}
            Some(0) => {
                state.waiting.push(waker.clone());
                return false;
            }
            Some(polls) => *polls -= 1,
        }
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs `work` as a part of no process, as a server is.
pub fn outside<F: Future>(work: F) -> impl Future<Output = F::Output> {
    Owned { process: None, work: Box::pin(work) }
}

pub(crate) fn in_current_process<F: Future>(work: F) -> impl Future<Output = F::Output> {
    Owned { process: CURRENT.with_borrow(Clone::clone), work: Box::pin(work) }
}

struct Owned<F> {
    process: Option<Process>,
    work: Pin<Box<F>>,
}

impl<F: Future> Future for Owned<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let is_frozen = |process: &Process| !process.take_poll(context.waker());
        if self.process.as_ref().is_some_and(is_frozen) {
            return Poll::Pending;
        }

        let _outer = RestoreOnDrop(CURRENT.replace(self.process.clone()));
        self.work.as_mut().poll(context)
    }
}

/// Makes a process current again, also after a panic.
struct RestoreOnDrop(Option<Process>);

impl Drop for RestoreOnDrop {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}
