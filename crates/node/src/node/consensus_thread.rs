//! Runs the replication runtime with the server's own tasks, and stops them.

use std::time::Duration;

use althing_replication::runtime::{NodeError, Runtime};
use althing_spawn::JoinSetExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::application::KeyStore;
use crate::background::spawn_tasks;
use crate::client_server::ClientServer;
use crate::handle::{Handle, Shared};
use crate::life::Admission;
use crate::settings::Settings;
use crate::tls::Tls;

/// The state that moves to the consensus thread.
pub(super) struct ConsensusThread {
    pub(super) settings: Settings,
    pub(super) tls: Tls,
    pub(super) admission: Admission,
    pub(super) handle: Handle,
    pub(super) runtime: Runtime<KeyStore>,
    pub(super) stopped: watch::Receiver<bool>,
}

impl ConsensusThread {
    pub(super) async fn run(self, mut serving: ClientServer) -> Result<(), NodeError> {
        let Self { settings, tls, admission, handle, runtime, stopped } = self;
        let shared = &handle.shared;
        let stop = graceful_shutdown(stopped, &mut serving, shared, settings.election_timeout);
        let tls_reloaders = tls.spawn_reloaders(shared);
        let mut tasks = spawn_tasks(settings, &handle);
        tasks.spawn_boxed(admission.run(handle.clone(), runtime.recovered.committed));
        let stopping = runtime.run(stop).await?;
        drop((tasks, tls_reloaders));
        match &stopping.outcome {
            Ok(()) => serving.finished().await,
            Err(end) => record_storage_failure(end, shared),
        }
        drop(serving);
        stopping.join().await
    }
}

/// Waits for the stop signal, then for the clients to finish. The driver keeps running meanwhile,
/// because requests and lock cleanup need consensus. Returns early if there has been no leader for
/// `no_leader_timeout`.
async fn graceful_shutdown(
    mut stopped: watch::Receiver<bool>,
    serving: &mut ClientServer,
    shared: &Shared,
    no_leader_timeout: Duration,
) {
    // A dropped sender also means that the node should stop.
    let _ = stopped.wait_for(|stop| *stop).await;
    let leader_lost = async {
        let mut leader_seen_at = Instant::now();
        loop {
            if shared.replica.has_leader() {
                leader_seen_at = Instant::now();
            } else if leader_seen_at.elapsed() >= no_leader_timeout {
                return;
            }
            sleep(no_leader_timeout / 10).await;
        }
    };
    tokio::select! {
        () = serving.finished() => {}
        () = leader_lost => {}
    }
}

fn record_storage_failure(end: &NodeError, shared: &Shared) {
    if let NodeError::StorageFailed(why) = end {
        // Keep the first failure.
        let _ = shared.storage_failed.set(why.clone());
        tracing::error!("storage failure: {why}");
    }
}
