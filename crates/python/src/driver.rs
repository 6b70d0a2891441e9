//! Decides which thread runs the tasks of the runtime.
//!
//! A background thread does, unless the main thread makes one blocking call after another. That one
//! then does its own I/O, which saves two wake-ups for each call. The background thread takes over
//! by itself after a pause, so Python code that runs for long delays no lease.

use std::cell::Cell;
use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::{Dispatch, dispatcher};

use crate::process::lock;
use crate::signal_pipe::build_runtime;

const THREAD_NAME: &str = "althing";
/// How long the runtime waits for the next call of the main thread.
const PAUSE: Duration = Duration::from_millis(1);
/// The main thread leaves a longer call to the background thread, because it must handle signals.
const TURN_MAX: Duration = Duration::from_millis(5);
/// How long the runtime does not pause after a call of another thread or of an event loop.
const SHARED_TIME: Duration = Duration::from_millis(20);

thread_local! {
    static ROLE: Cell<Role> = const { Cell::new(Role::Other) };
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Its stack may be small, and a program that it starts would end with it.
    Other,
    Main,
    /// Has the process ID. A forked child would repeat this thread's random numbers.
    MainThatHasRun(u32),
}

pub(crate) struct Driver {
    runtime: Runtime,
    process: u32,
    log: Dispatch,
    state: Mutex<State>,
    resumed: Condvar,
    offered: Notify,
}

struct State {
    turn: Turn,
    shared_until: Instant,
}

#[derive(Clone, Copy)]
enum Turn {
    Background,
    Paused { until: Instant },
    Main,
}

/// Records the main thread, if it is the one that imports the module.
pub(crate) fn find_main_thread(py: Python<'_>) -> PyResult<()> {
    let threading = py.import("threading")?;
    let main = threading.call_method0("main_thread")?.getattr("ident")?;
    if main.eq(threading.call_method0("get_ident")?)? {
        ROLE.set(Role::Main);
    }
    Ok(())
}

impl Driver {
    pub(crate) fn start(log: Dispatch) -> io::Result<Arc<Self>> {
        let of_blocking_threads = log.clone();
        let mut builder = Builder::new_current_thread();
        builder
            .thread_name(THREAD_NAME)
            .on_thread_start(move || {
                std::mem::forget(dispatcher::set_default(&of_blocking_threads));
            })
            .enable_all();

        let driver = Arc::new(Self {
            runtime: build_runtime(&mut builder)?,
            process: std::process::id(),
            log,
            state: Mutex::new(State { turn: Turn::Background, shared_until: Instant::now() }),
            resumed: Condvar::new(),
            offered: Notify::new(),
        });
        let background = driver.clone();
        std::thread::Builder::new()
            .name(THREAD_NAME.into())
            .spawn(move || background.run_in_background())?;
        Ok(driver)
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.runtime.handle()
    }

    /// Returns whether the calling thread may run the tasks.
    pub(crate) fn accepts_caller(&self) -> bool {
        let is_main = [Role::Main, Role::MainThatHasRun(self.process)].contains(&ROLE.get());
        // uWSGI finalizes Python after the end of the thread's local values.
        is_main && Handle::try_current().is_err_and(|it| it.is_missing_context())
    }

    /// Runs the tasks on the [main thread](Self::accepts_caller) until `end`, if they are paused.
    pub(crate) fn run_if_paused(&self, end: impl Future) {
        let mut state = lock(&self.state);
        if !matches!(state.turn, Turn::Paused { .. }) {
            return;
        }
        state.turn = Turn::Main;
        drop(state);

        ROLE.set(Role::MainThatHasRun(self.process));
        let has_ended = self.run(async { timeout(TURN_MAX, end).await.is_ok() });

        let mut state = lock(&self.state);
        state.turn = if has_ended { state.after_call() } else { Turn::Background };
        if matches!(state.turn, Turn::Background) {
            self.resumed.notify_one();
        }
    }

    /// Lets the background thread pause, because the main thread is likely to call again.
    pub(crate) fn offer_turn(&self) {
        self.offered.notify_one();
    }

    /// Keeps the runtime from pausing, because someone else waits for it.
    pub(crate) fn share(&self) {
        let mut state = lock(&self.state);
        state.shared_until = Instant::now() + SHARED_TIME;
        if matches!(state.turn, Turn::Paused { .. }) {
            state.turn = Turn::Background;
            self.resumed.notify_one();
        }
    }

    fn run_in_background(&self) -> ! {
        loop {
            self.run(self.offered.notified());

            let mut state = lock(&self.state);
            state.turn = state.after_call();
            // The main thread does not announce a pause, which would cost it a wake-up.
            while let Some(time) = state.time_to_wait() {
                let waited = self.resumed.wait_timeout(state, time);
                state = waited.unwrap_or_else(PoisonError::into_inner).0;
            }
            state.turn = Turn::Background;
        }
    }

    fn run<T>(&self, end: impl Future<Output = T>) -> T {
        dispatcher::with_default(&self.log, || self.runtime.block_on(end))
    }
}

impl State {
    fn after_call(&self) -> Turn {
        let now = Instant::now();
        if now < self.shared_until { Turn::Background } else { Turn::Paused { until: now + PAUSE } }
    }

    /// Returns `None` if it is the turn of the background thread.
    fn time_to_wait(&self) -> Option<Duration> {
        match self.turn {
            Turn::Background => None,
            Turn::Paused { until } => until.checked_duration_since(Instant::now()),
            Turn::Main => Some(PAUSE),
        }
    }
}
