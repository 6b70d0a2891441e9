//! Runs the client server on the consensus thread or on a separate runtime.

use std::sync::Arc;

use althing_replication::runtime::listener_set::{ListenerSet, Socket};
use althing_replication::runtime::tls::ReloadingTls;
use tokio::sync::watch;

use crate::client::{self, Port, Services};
use crate::life::Life;
use crate::settings::Settings;
use crate::tls::ClientTls;

/// Returns the number of client threads that suits a node with this machine to itself.
pub fn recommended_client_threads() -> usize {
    client_threads_for(std::thread::available_parallelism().map_or(1, usize::from))
}

/// With fewer than four cores, switching threads costs more than it gains. Otherwise two cores are
/// left to consensus and the log. Eight threads accept more than the consensus thread can commit.
fn client_threads_for(cores: usize) -> usize {
    if cores < 4 { 0 } else { (cores - 2).min(8) }
}

/// The running client server task.
pub(crate) enum ClientServer {
    /// The server runs on the consensus thread.
    OnConsensusThread(tokio::task::JoinHandle<()>),
    /// The server runs on a separate multi-threaded runtime.
    OnSeparateRuntime(Option<tokio::runtime::Runtime>, tokio::task::JoinHandle<()>),
}

impl ClientServer {
    /// Starts to serve clients until `stopped` becomes `true`.
    ///
    /// # Errors
    /// Fails if the runtime's threads cannot be created.
    pub(crate) fn start(
        settings: &Settings,
        sockets: Vec<Socket>,
        tls: Option<Arc<ReloadingTls<ClientTls>>>,
        life: watch::Receiver<Life>,
        mut stopped: watch::Receiver<bool>,
    ) -> std::io::Result<Self> {
        let limits = settings.limits.clone();
        let tokens = settings.tokens.clone();
        let origins = settings.allowed_origins.clone();
        let threads = settings.client_threads.max(usize::from(tls.is_some()));
        let serve = async move {
            let listeners = match ListenerSet::new(sockets) {
                Ok(listeners) => listeners,
                Err(error) => {
                    tracing::error!("cannot serve clients: {error}");
                    return;
                }
            };
            let shutdown = async move {
                // A dropped sender also means that the node has stopped.
                let _ = stopped.wait_for(|stop| *stop).await;
            };
            let build =
                |handle| Services::new(handle, &limits, &tokens).with_allowed_origins(origins);
            let port = Port { tls, life, limits: limits.clone(), is_for_monitoring: false };
            client::serve(listeners, port, build, shutdown).await;
        };
        if threads == 0 {
            return Ok(Self::OnConsensusThread(althing_spawn::task(serve)));
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("althing-client")
            .enable_all()
            .build()?;
        let task = runtime.spawn(althing_spawn::boxed(serve));
        Ok(Self::OnSeparateRuntime(Some(runtime), task))
    }

    /// Waits until the server task has finished.
    pub(crate) async fn finished(&mut self) {
        match self {
            // A finished task must not be awaited again.
            Self::OnConsensusThread(task) | Self::OnSeparateRuntime(_, task)
                if !task.is_finished() =>
            {
                // A panic has already been printed to stderr.
                let _ = task.await;
            }
            Self::OnConsensusThread(_) | Self::OnSeparateRuntime(..) => {}
        }
    }
}

impl Drop for ClientServer {
    fn drop(&mut self) {
        if let Self::OnSeparateRuntime(runtime, _) = self
            && let Some(runtime) = runtime.take()
        {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_threads_from_four_cores_on() {
        assert_eq!([1, 2, 3, 4, 8, 64].map(client_threads_for), [0, 0, 0, 2, 6, 8]);
    }
}
