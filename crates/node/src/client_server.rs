//! Runs the client server on the consensus thread or on a separate runtime.

use std::net::TcpListener;
use std::sync::Arc;

use tokio::sync::watch;

use crate::client::{self, Services};
use crate::handle::Handle;
use crate::initial_auth;
use crate::listener_set::ListenerSet;
use crate::settings::Settings;
use crate::tls::{ClientTls, ReloadingTls};

/// The running client server task.
pub(crate) enum ClientServer {
    /// The server runs on the consensus thread.
    OnConsensusThread(tokio::task::JoinHandle<()>),
    /// The server runs on a separate multi-threaded runtime.
    OnSeparateRuntime(Option<tokio::runtime::Runtime>, tokio::task::JoinHandle<()>),
}

impl ClientServer {
    /// Starts to serve clients until `stopped` becomes `true`. The `plain` sockets never use TLS.
    ///
    /// # Errors
    /// Fails if the runtime's threads cannot be created.
    pub(crate) fn start(
        settings: &Settings,
        (sockets, plain): (Vec<TcpListener>, Vec<TcpListener>),
        tls: Option<Arc<ReloadingTls<ClientTls>>>,
        handle: Handle,
        mut stopped: watch::Receiver<bool>,
    ) -> std::io::Result<Self> {
        let (limits, tokens) = (settings.limits.clone(), settings.tokens.clone());
        let origins = settings.allowed_origins.clone();
        let needs_auth = settings.root_password.is_some();
        let threads = settings.client_threads.max(usize::from(tls.is_some()));
        let serve = async move {
            let listeners = match ListenerSet::new(sockets, plain) {
                Ok(listeners) => listeners,
                Err(error) => {
                    tracing::error!("cannot serve clients: {error}");
                    return;
                }
            };
            if needs_auth {
                // Accept no clients before authentication is enabled.
                tokio::select! {
                    () = initial_auth::wait_for_auth(&handle) => {}
                    _ = stopped.wait_for(|stop| *stop) => return,
                }
            }
            let shutdown = async move {
                // A dropped sender also means that the node has stopped.
                let _ = stopped.wait_for(|stop| *stop).await;
            };
            let services = Services::new(handle, &limits, &tokens).with_allowed_origins(origins);
            client::serve(listeners, tls, services, limits, shutdown).await;
        };
        if threads == 0 {
            return Ok(Self::OnConsensusThread(tokio::spawn(serve)));
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name(format!("althing-{}-client", settings.name))
            .enable_all()
            .build()?;
        let task = runtime.spawn(serve);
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
