//! Lets a long computation stop at a signal and print its partial result.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use althing_process::signals::{Signals, exit_code};

use crate::failure::Failure;
use crate::outcome::Outcome;
use crate::output::warn;

/// Signals within this time count as one. `timeout` sends its signal twice.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);

/// Records the first shutdown signal. A later signal ends the process.
#[derive(Default)]
pub(crate) struct Interruption {
    exit_code: OnceLock<u8>,
    is_finished: AtomicBool,
}

impl Interruption {
    /// Starts a thread that waits for signals.
    pub(crate) fn listen() -> Result<Arc<Self>, Failure> {
        let (sender, started) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            // The receiver waits for the one message, so sending cannot fail.
            let failed = crate::runtime::block_on(async {
                let signals = Signals::listen()?;
                let this = Arc::new(Self::default());
                let _ = sender.send(Ok(this.clone()));
                std::process::exit(this.wait_for_forced_exit(signals).await.into())
            });
            let _ = sender.send(failed);
        });
        started.recv().expect("the thread reports its start")
    }

    /// Whether the computation should stop.
    pub(crate) fn is_requested(&self) -> bool {
        self.exit_code.get().is_some()
    }

    /// Call this after printing the result. Returns the outcome of an interrupted computation.
    pub(crate) fn finish_and_warn_if_interrupted(&self) -> Option<Outcome> {
        self.is_finished.store(true, Ordering::Relaxed);
        let code = self.exit_code.get()?;
        warn("interrupted; the result covers the work done so far");
        Some(Outcome::Exit(*code))
    }

    /// Returns an exit code when the process must end without waiting for the computation.
    async fn wait_for_forced_exit(&self, mut signals: Signals) -> u8 {
        let code = exit_code(signals.received().await);
        if !self.is_finished.load(Ordering::Relaxed) {
            self.exit_code.get_or_init(|| code);
            let first = Instant::now();
            while first.elapsed() < DUPLICATE_SIGNAL_WINDOW {
                signals.received().await;
            }
        }
        code
    }
}
