//! Lets a command on a host outlast the lease of its task.
//!
//! While the submitter sleeps, its leases expire and its hosts go on. When it claims such a task
//! again, for whichever machine, it waits for that command and starts no second one.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_work::jobs::Task;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::dispatcher::EndedRun;
use crate::stored::Input;

/// The commands that run over resumable links, by the index of their task.
#[derive(Default)]
pub struct RemoteRuns(Mutex<BTreeMap<u64, Weak<RemoteRun>>>);

/// One run of a command. Dropping it ends that.
pub(super) struct RemoteRun {
    /// `None` once a holder has its result.
    run: tokio::sync::Mutex<Option<BoxFuture<'static, EndedRun>>>,
    stop: CancellationToken,
}

impl RemoteRuns {
    pub(super) fn find(&self, index: u64) -> Option<Arc<RemoteRun>> {
        self.0.lock().get(&index)?.upgrade()
    }

    /// `run` must end its command when `stop` is cancelled.
    pub(super) fn add(
        &self,
        index: u64,
        run: BoxFuture<'static, EndedRun>,
        stop: CancellationToken,
    ) -> Arc<RemoteRun> {
        let remote_run = Arc::new(RemoteRun { run: Some(run).into(), stop });

        let mut remote_runs = self.0.lock();
        remote_runs.retain(|_, remote_run| remote_run.strong_count() > 0);
        remote_runs.insert(index, Arc::downgrade(&remote_run));
        remote_run
    }
}

impl RemoteRun {
    /// Waits for the command on behalf of `task`. Returns `None` if an earlier holder has got its
    /// result, or if the task loses its lease. The command then waits for a further holder for
    /// the time of `grace`.
    pub(super) async fn wait_for_result(
        self: Arc<Self>,
        task: &Task<Input>,
        grace: Duration,
    ) -> Option<EndedRun> {
        let end = async {
            let mut run = self.run.lock().await;
            let ended = run.as_mut()?.await;
            *run = None;
            Some(ended)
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
            ended = end => return ended,
        }

        althing_spawn::task(async move {
            tokio::time::sleep(grace).await;
            drop(self);
        });
        None
    }
}
