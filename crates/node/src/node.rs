//! A running node.

mod consensus_thread;
mod startup;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread;

use althing_replication::runtime::NodeError;
use althing_replication::runtime::listener_set::Socket;
use althing_replication::runtime::tls::ReloadingTls;
use tokio::sync::{oneshot, watch};

pub use self::startup::Startup;
use crate::client::serve_monitoring_on;
use crate::handle::Handle;
use crate::life::Life;
use crate::options::Options;
use crate::settings::Settings;
use crate::tls::ClientTls;

/// The listening sockets of a node. The caller binds them, so that it can report address errors
/// itself.
#[derive(Debug)]
pub struct Listeners {
    /// The socket for client connections.
    pub client: TcpListener,
    /// The socket for peer connections.
    pub peer: TcpListener,
}

/// More listening sockets, for a node with several addresses.
#[derive(Debug, Default)]
pub struct AdditionalListeners {
    /// Sockets for client connections.
    pub client: Vec<TcpListener>,
    /// Sockets for client connections that never use TLS, even if the other sockets do.
    pub plain_client: Vec<TcpListener>,
    /// Sockets for peer connections.
    pub peer: Vec<TcpListener>,
}

/// All listening sockets of a node. Neither list may be empty.
#[derive(Debug)]
pub struct Sockets {
    /// Sockets for client connections.
    pub client: Vec<Socket>,
    /// Sockets for peer connections.
    pub peer: Vec<TcpListener>,
}

/// A running node. Dropping it stops the node.
#[derive(Debug)]
pub struct Node {
    handle: Handle,
    client_address: SocketAddr,
    client_tls: Option<Arc<ReloadingTls<ClientTls>>>,
    life: watch::Receiver<Life>,
    ended: oneshot::Receiver<Result<(), NodeError>>,
    _thread: NodeThread,
}

/// Dropping it stops the consensus thread, and waits for that.
#[derive(Debug)]
struct NodeThread {
    stop: watch::Sender<bool>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Node {
    /// Starts a node: opens and recovers its data folder, connects to its peers and serves clients.
    ///
    /// # Errors
    /// Fails if the settings or the data folder are unusable, the cluster rejects the node, or a
    /// thread or socket cannot be set up.
    pub fn start(settings: Settings, listeners: Listeners) -> Result<Self, NodeError> {
        Self::start_with(settings, listeners, AdditionalListeners::default())
    }

    /// Like [`Node::start`], with more listening sockets.
    ///
    /// # Errors
    /// See [`Node::start`].
    pub fn start_with(
        settings: Settings,
        first: Listeners,
        more: AdditionalListeners,
    ) -> Result<Self, NodeError> {
        let client = [first.client].into_iter().chain(more.client).map(Socket::from);
        let plain = more.plain_client.into_iter().map(|it| Socket::from(it).without_tls());
        let peer = [first.peer].into_iter().chain(more.peer).collect();
        Self::start_on(settings, Sockets { client: client.chain(plain).collect(), peer })
    }

    /// Like [`Node::start`], with sockets of any kind.
    ///
    /// # Errors
    /// See [`Node::start`].
    pub fn start_on(settings: Settings, listeners: Sockets) -> Result<Self, NodeError> {
        let peer = listeners.peer.into_iter().map(Socket::from).collect();
        Startup::new(settings, Options::default())?.start(listeners.client, peer)
    }

    /// Returns the in-process API of this node.
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Works like [`serve_monitoring`](crate::client::serve_monitoring), but with the TLS of the
    /// client sockets, and until the future is dropped.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the runtime.
    pub fn serve_monitoring(
        &self,
        sockets: Vec<Socket>,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        let tls = self.client_tls.clone();
        serve_monitoring_on(sockets, tls, self.life.clone(), std::future::pending())
    }

    /// Returns the address of the first TCP socket for clients. Without one, its port is zero.
    pub const fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// Waits until the node stops.
    ///
    /// # Errors
    /// Returns the failure that stopped the node.
    pub async fn ended(&mut self) -> Result<(), NodeError> {
        (&mut self.ended).await.unwrap_or(Err(NodeError::Panicked))
    }

    /// Stops the node. Waits for requests in flight and closes the log.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for NodeThread {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // A panic has already been reported through `ended` and on stderr.
            let _ = thread.join();
        }
    }
}
