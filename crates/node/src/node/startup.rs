//! Starts a node. Its listeners come first, so that probes get an answer from the first moment.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::thread;

use althing_macros::compile_once;
use althing_replication::runtime::listener_set::Socket;
use althing_replication::runtime::members::address;
use althing_replication::runtime::recovery::{RecoveredNode, recover_identity};
use althing_replication::runtime::{
    self, NodeIdentity, PlainText, Transport, ask_peers, find_serving_peer, require_no_rival,
};
use althing_storage::RealDisk;
use tokio::runtime::Runtime;
use tokio::sync::{oneshot, watch};

use super::consensus_thread::ConsensusThread;
use super::{Node, NodeError, NodeThread};
use crate::application::KeyStore;
use crate::client::serve_monitoring_on;
use crate::client_server::ClientServer;
use crate::handle::{Handle, NodeInfo, Shared};
use crate::initial_auth::enables_auth_later;
use crate::life::{Admission, Life};
use crate::options::Options;
use crate::settings::Settings;
use crate::tls::Tls;

/// A node that has not started yet.
#[derive(Debug)]
pub struct Startup {
    settings: Settings,
    options: Options,
    tls: Tls,
    life: watch::Sender<Life>,
}

impl Startup {
    /// Checks the settings, and reads the TLS files.
    ///
    /// # Errors
    /// One of them is unusable.
    pub fn new(settings: Settings, options: Options) -> Result<Self, NodeError> {
        settings.validate()?;
        let tls = Tls::open(&settings, &options)?;
        Ok(Self { settings, options, tls, life: watch::Sender::new(Life::LOADING) })
    }

    /// Like [`Node::serve_monitoring`], and it responds during the start too.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the runtime.
    pub fn serve_monitoring(
        &self,
        sockets: Vec<Socket>,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        serve_monitoring_on(
            sockets,
            self.tls.client.clone(),
            self.life.subscribe(),
            std::future::pending(),
        )
    }

    /// Like [`Node::start`], on these sockets.
    ///
    /// # Errors
    /// See [`Node::start`].
    pub fn start(self, client: Vec<Socket>, peer: Vec<Socket>) -> Result<Node, NodeError> {
        let client_address = client.iter().find_map(Socket::tcp_address);
        let client_address = client_address.unwrap_or_else(|| (Ipv4Addr::UNSPECIFIED, 0).into());
        let client_tls = self.tls.client.clone();
        let life = self.life.subscribe();
        let (stop, stopped) = watch::channel(false);
        let runtime = new_current_thread_runtime()?;
        let serving = {
            let _context = runtime.enter();
            ClientServer::start(
                &self.settings,
                client,
                client_tls.clone(),
                life.clone(),
                stopped.clone(),
            )?
        };
        let (hand_over, recovered) = oneshot::channel::<ConsensusThread>();
        let (end, ended) = oneshot::channel();
        let name = format!("althing-{}", self.settings.name);
        let thread = thread::Builder::new().name(name).spawn(move || {
            let Ok(recovered) = runtime.block_on(recovered) else { return };
            // Before each poll of the future that it blocks on, the runtime asks the kernel for
            // events. A task is polled without that system call.
            let task = runtime.spawn(althing_spawn::boxed(recovered.run(serving)));
            let outcome = runtime.block_on(task).unwrap_or(Err(NodeError::Panicked));
            // The `Node` may have been dropped.
            let _ = end.send(outcome);
        })?;
        let _thread = NodeThread { stop, thread: Some(thread) };
        let handle = self.recover(peer, stopped, hand_over)?;
        Ok(Node { handle, client_address, client_tls, life, ended, _thread })
    }

    /// Returns the one of these peer addresses at which a cluster has a leader.
    #[doc(hidden)]
    #[compile_once]
    pub async fn find_serving_peer(
        &self,
        addresses: &[String],
        listens_without_tls: bool,
    ) -> Option<String> {
        let transport = self.transport(listens_without_tls);
        find_serving_peer(&self.settings.for_runtime(), &transport, addresses).await
    }

    fn recover(
        self,
        peer_sockets: Vec<Socket>,
        stopped: watch::Receiver<bool>,
        hand_over: oneshot::Sender<ConsensusThread>,
    ) -> Result<Handle, NodeError> {
        let is_plain = self.tls.peer.is_none() || peer_sockets.iter().all(Socket::is_plain);
        let transport = self.transport(is_plain);
        let for_runtime = self.settings.for_runtime();
        let disk = RealDisk::open(&for_runtime.data).map_err(NodeError::Open)?;
        let identity = match recover_identity(&for_runtime, &disk)? {
            Some(identity) => identity,
            None => {
                self.life.send_replace(Life::WAITING_FOR_PEERS);
                block_on_thread(ask_peers(&for_runtime, &transport, &peer_sockets))??
            }
        };
        let info = self.node_info(identity, is_plain);
        let Self { settings, tls, life, options } = self;
        let (mut recovered, keyspace) =
            RecoveredNode::recover::<KeyStore>(&for_runtime, disk, identity, &())?;
        let listed = Vec::from_iter(options.peer_urls.iter().map(|url| address(url).to_owned()));
        let node = (&mut recovered, identity);
        block_on_thread(require_no_rival(&for_runtime, &transport, &peer_sockets, node, listed))??;

        let shared = Arc::new(
            Shared::new(info, stopped.clone(), keyspace)
                .lacking_auth_if(enables_auth_later(&recovered)),
        );
        let (handle, requests) = Handle::new(shared);
        let (replaying, replayed) = std::sync::mpsc::channel();
        let admission = Admission { life, needs_auth: settings.root_password.is_some(), replaying };
        let runtime = runtime::Runtime {
            settings: for_runtime,
            sockets: peer_sockets,
            transport,
            recovered,
            handle: handle.runtime.clone(),
            requests,
            application: KeyStore::new(handle.shared.clone(), settings.election_timeout),
        };
        let state =
            ConsensusThread { settings, tls, admission, handle: handle.clone(), runtime, stopped };
        hand_over.send(state).map_err(|_| NodeError::Panicked)?;
        // `Node::ended` reports a failure of the replay.
        let _ = replayed.recv();
        Ok(handle)
    }

    fn transport(&self, is_plain: bool) -> Arc<Transport> {
        let plain_text = match self.options.follows_etcd {
            _ if is_plain => PlainText::Usually,
            true => PlainText::ForHttpUrls,
            false => PlainText::Never,
        };
        let transport = Transport::new(self.tls.peer.clone(), plain_text)
            .with_client_tls(self.tls.peer_client.clone());
        transport.learn_urls(self.options.peer_urls.clone());
        Arc::new(transport)
    }

    /// An initial member has the scheme of this node, unless the options name its URL.
    fn node_info(&self, identity: NodeIdentity, is_plain: bool) -> NodeInfo {
        let mut info = self.settings.node_info(identity);
        let scheme = if is_plain { "http" } else { "https" };
        for url in info.initial_members.values_mut().flat_map(|it| &mut it.peer_urls) {
            let listed = self.options.peer_urls.iter().find(|it| address(it) == address(url));
            *url = listed.cloned().unwrap_or_else(|| format!("{scheme}://{}", address(url)));
        }
        NodeInfo { options: self.options.clone(), ..info }
    }
}

fn new_current_thread_runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Blocks on a future in a temporary runtime. It uses a new thread, because the caller may already
/// be inside a runtime.
fn block_on_thread<T: Send>(future: impl Future<Output = T> + Send) -> io::Result<T> {
    let run = || new_current_thread_runtime().map(|runtime| runtime.block_on(future));
    let joined = thread::scope(|scope| scope.spawn(run).join());
    joined.map_err(|_| io::Error::other("the bootstrap thread panicked"))?
}
