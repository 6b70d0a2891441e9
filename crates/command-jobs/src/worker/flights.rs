//! Lets a command on a host outlast the lease of its task.
//!
//! While the submitter sleeps, its leases expire and its hosts go on. When it claims such a task
//! again, for whichever machine, it waits for that command and starts no second one.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use althing::jobs::Task;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::dispatcher::Landing;
use crate::stored::Input;

/// The commands that run over resumable links, by the index of their task.
#[derive(Default)]
pub struct Flights(Mutex<BTreeMap<u64, Weak<Flight>>>);

/// One run of a command. Dropping it ends that.
pub(super) struct Flight {
    /// `None` once a holder has its landing.
    run: tokio::sync::Mutex<Option<BoxFuture<'static, Landing>>>,
    stop: CancellationToken,
}

impl Flights {
    pub(super) fn find(&self, index: u64) -> Option<Arc<Flight>> {
        self.0.lock().get(&index)?.upgrade()
    }

    /// `run` must end its command when `stop` is cancelled.
    pub(super) fn add(
        &self,
        index: u64,
        run: BoxFuture<'static, Landing>,
        stop: CancellationToken,
    ) -> Arc<Flight> {
        let flight = Arc::new(Flight { run: Some(run).into(), stop });

        let mut flights = self.0.lock();
        flights.retain(|_, flight| flight.strong_count() > 0);
        flights.insert(index, Arc::downgrade(&flight));
        flight
    }
}

impl Flight {
    /// Waits for the command on behalf of `task`. Returns `None` if an earlier holder has got its
    /// landing, or if the task loses its lease. The command then waits for a further holder for
    /// the time of `patience`.
    pub(super) async fn follow(
        self: Arc<Self>,
        task: &Task<Input>,
        patience: Duration,
    ) -> Option<Landing> {
        let land = async {
            let mut run = self.run.lock().await;
            let landing = run.as_mut()?.await;
            *run = None;
            Some(landing)
        };
        let lose = async {
            task.stopping().await;
            if !task.has_lost_lease() {
                self.stop.cancel();
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            () = lose => {}
            landing = land => return landing,
        }

        althing_spawn::task(async move {
            tokio::time::sleep(patience).await;
            drop(self);
        });
        None
    }
}
