//! The engine `althing://embedded`: an Althing node that runs inside this process.
//!
//! This crate is not for direct use: programs enable the feature `embedded` of `althing`.
//!
//! `althing://embedded?data=FOLDER` is a durable single-node cluster that needs no other program.
//! With `name` and `members`, each process of an application is one member. While a majority is
//! running, these processes can lock, elect and read, and no acknowledged write is lost.
//!
//! Options:
//! - `data`: the folder for the log and snapshots. Required, because a member that loses its state
//!   endangers the others.
//! - `members`: the initial members, `a=10.0.0.1:2380,b=10.0.0.2:2380,c=10.0.0.3:2380`, identical
//!   in all processes.
//! - `name`: the name of this member.
//! - `clients`: the address on which to serve etcd's API, such as `127.0.0.1:2379`. The default is
//!   a random loopback port.
//! - `consensus`: `raft` or `paxos`, identical in all processes.
//! - `cert`, `key`: this member's certificate and private key.
//! - `ca`: turns on TLS between members, who need a certificate from this CA.
//! - `client_ca`: turns on TLS at `clients`, where callers need a certificate from this CA. This
//!   process then uses a random loopback port without TLS.
//! - `insecure=true`: declares the network trusted. Without it, `members` beyond loopback need
//!   `ca`, and `clients` beyond loopback needs `client_ca`.

use std::error::Error as _;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use althing_engine_api::engine::Engine;
use althing_engine_api::support::LocalNode;
use althing_engine_api::{EngineUrl, Error, ErrorKind, Host, PasswordSource, clock};
use althing_node::{
    AdditionalListeners, Listeners, MemberAddress, MissingProtection, Node, NodeError, OpenError,
    Protection, Settings, TlsFiles,
};
use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum wait for a quorum at startup.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for a node of this process to stop. A stopping node gives its clients five seconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval while waiting for a quorum, a port or the data folder.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A free port on loopback.
const ANY_PORT: &str = "127.0.0.1:0";

/// Opens the etcd engine at a URL, which then owns the node that listens there.
pub type Connect =
    fn(EngineUrl, Box<dyn LocalNode>) -> BoxFuture<'static, Result<Arc<dyn Engine>, Error>>;

/// Starts the node that a URL describes, and lets `connect` reach the cluster through it.
pub async fn open(url: &mut EngineUrl, connect: Connect) -> Result<Arc<dyn Engine>, Error> {
    // Refuses a source that the node would take for an unknown option.
    PasswordSource::take(&mut url.clone())?;
    if !matches!(url.hosts(), [host] if host.name == "embedded" && host.port.is_none()) {
        let message = "the only engine of `althing:` is `althing://embedded`";
        let hint = "for a remote cluster use `etcd://HOST:PORT`";
        return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
    }

    let (mut member, address) = start(url).await?;
    member.wait_for_quorum().await?;
    let host: Host = address.to_string().parse()?;
    connect(EngineUrl::new("etcd", vec![host]), Box::new(member)).await
}

/// A node in this process. Dropping it stops the node.
struct EmbeddedNode {
    node: Option<Node>,
    /// Dropped when the node has stopped.
    running: watch::Sender<()>,
}

/// The number of embedded nodes in this process that are running or stopping.
static RUNNING_NODES: AtomicUsize = AtomicUsize::new(0);

impl EmbeddedNode {
    fn new(node: Node) -> Self {
        RUNNING_NODES.fetch_add(1, Ordering::Relaxed);
        Self { node: Some(node), running: watch::Sender::default() }
    }

    fn node(&mut self) -> &mut Node {
        self.node.as_mut().expect("only `drop` takes the node")
    }

    /// Waits until a linearizable read succeeds, which requires a quorum.
    async fn wait_for_quorum(&mut self) -> Result<(), Error> {
        let handle = self.node().handle().clone();
        let found = async {
            while handle.linearizable_barrier().await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            ended = self.node().ended() => {
                let failed = Error::new(ErrorKind::Server, "the embedded member has stopped");
                Err(match ended {
                    Ok(()) => failed,
                    Err(error) => failed.with_source(error),
                })
            }
            found = timeout(QUORUM_TIMEOUT, found) => found.map_err(|_| {
                let message = "timed out waiting for a majority of the members";
                let hint = "start the other members, and check that they can reach each other";
                Error::new(ErrorKind::Unreachable, message).with_hint(hint)
            }),
        }
    }
}

impl LocalNode for EmbeddedNode {
    fn stopped(&self) -> BoxFuture<'static, ()> {
        let mut running = self.running.subscribe();
        // No value is ever sent, so `changed` returns when the sender is dropped.
        async move { drop(timeout(STOP_TIMEOUT, running.changed()).await) }.boxed()
    }
}

impl Drop for EmbeddedNode {
    /// Stops the node on another thread. The node waits for its clients to disconnect, and they may
    /// run on this thread.
    fn drop(&mut self) {
        let node = self.node.take();
        let running = std::mem::take(&mut self.running);
        let stop = move || {
            drop(node);
            RUNNING_NODES.fetch_sub(1, Ordering::Relaxed);
            drop(running);
        };
        // If spawning fails, the closure and its node are dropped on this thread.
        let _ = std::thread::Builder::new().name("althing-stop".to_owned()).spawn(stop);
    }
}

/// Starts the node, and returns it with a client address without TLS. Retries while a node that
/// this process has just closed still holds the data folder or the ports.
async fn start(url: &mut EngineUrl) -> Result<(EmbeddedNode, SocketAddr), Error> {
    let start = clock::now();
    let may_wait = || clock::since(start) < STOP_TIMEOUT;
    loop {
        let mut options = url.clone();
        let (settings, listeners) = match configure_and_bind(&mut options) {
            Err(error)
                if is_address_in_use(&error)
                    && RUNNING_NODES.load(Ordering::Relaxed) > 0
                    && may_wait() =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            configured => configured?,
        };
        options.finish()?;
        let mut more = AdditionalListeners::default();
        if settings.client_tls.is_some() {
            more.plain_client.push(listen(ANY_PORT)?);
        }
        let own = more.plain_client.first().unwrap_or(&listeners.client);
        let address = own.local_addr().map_err(listen_error)?;
        // Recovery does blocking I/O, and takes long with a large log.
        let starting = althing_spawn::blocking_task(|| Node::start_with(settings, listeners, more));
        match starting.await.expect("`Node::start_with` does not panic") {
            Ok(node) => return Ok((EmbeddedNode::new(node), address)),
            Err(NodeError::Open(OpenError::InUse { process, .. }))
                if process == Some(std::process::id()) && may_wait() =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(error) => {
                let message = "the embedded member cannot start";
                return Err(Error::new(ErrorKind::Server, message).with_source(error));
            }
        }
    }
}

fn configure_and_bind(url: &mut EngineUrl) -> Result<(Settings, Listeners), Error> {
    let invalid = |message: String| Error::new(ErrorKind::Input, message);
    let Some(data) = url.take("data").filter(|data| !data.is_empty()) else {
        let hint = "for example `althing://embedded?data=/var/lib/app/althing`";
        return Err(invalid(
            "the option `data` is missing: an embedded member needs a data folder".to_owned(),
        )
        .with_hint(hint));
    };
    let clients = url.take("clients").unwrap_or_else(|| ANY_PORT.to_owned());
    let members = url.take("members").map(|members| {
        let members = members.split(',').filter(|member| !member.trim().is_empty());
        members.map(parse_member).collect::<Result<Vec<_>, _>>()
    });
    let members = members.transpose()?;
    let [peer_tls, client_tls] = tls_files_from_url(url)?;
    if !url.take_parsed("insecure")?.unwrap_or(false) {
        let protection = Protection {
            has_client_tls: client_tls.is_some(),
            authenticates_clients: client_tls.is_some(),
            has_peer_tls: peer_tls.is_some(),
        };
        reject_exposure(protection, &clients, members.as_deref().unwrap_or_default())?;
    }
    let client = listen(&clients)?;
    let (members, name, peer) = match members {
        Some(members) => {
            let name = url.take("name").unwrap_or_default();
            let Some(own) = members.iter().find(|member| member.name == name) else {
                return Err(invalid(format!(
                    "`{name}` is not in `members`; set `name` to one of them"
                )));
            };
            let peer = listen(&own.peer)?;
            (members, name, peer)
        }
        None => {
            let peer = listen(ANY_PORT)?;
            let address = peer.local_addr().map_err(listen_error)?.to_string();
            let name = url.take("name").unwrap_or_else(|| "n1".to_owned());
            (vec![MemberAddress { name: name.clone(), peer: address }], name, peer)
        }
    };
    let scheme = if client_tls.is_some() { "https" } else { "http" };
    let mut settings = Settings { peer_tls, client_tls, ..Settings::new(name, data, members) };
    if let Some(consensus) = url.take_parsed("consensus")? {
        settings.consensus = consensus;
    }
    let address = client.local_addr().map_err(listen_error)?;
    settings.advertise_client = vec![format!("{scheme}://{address}")];
    Ok((settings, Listeners { client, peer }))
}

fn reject_exposure(
    protection: Protection,
    clients: &str,
    members: &[MemberAddress],
) -> Result<(), Error> {
    let peers: Vec<_> = members.iter().map(|member| &member.peer).collect();
    protection.check(&[clients], &peers).map_err(|exposure| {
        let (ca, port) = match exposure.missing {
            MissingProtection::PeerTls => ("ca", "between `members`"),
            _ => ("client_ca", "at `clients`"),
        };
        let message =
            format!("{exposure}, and only `{ca}` turns on TLS {port}: {}", exposure.missing);
        let hint =
            format!("set `{ca}` with `cert` and `key`, or trust the network with `insecure=true`");
        Error::new(ErrorKind::Unsafe, message).with_hint(hint)
    })
}

/// Returns the files for peers and for clients.
fn tls_files_from_url(url: &mut EngineUrl) -> Result<[Option<TlsFiles>; 2], Error> {
    let authorities = ["ca", "client_ca"].map(|option| url.take(option));
    match (url.take("cert"), url.take("key"), authorities.iter().any(Option::is_some)) {
        (None, None, false) => Ok([None, None]),
        (Some(certificate), Some(key), true) => Ok(authorities.map(|authorities| {
            Some(TlsFiles {
                certificate: (&certificate).into(),
                key: (&key).into(),
                authorities: Some(authorities?.into()),
                revoked: None,
            })
        })),
        _ => {
            let message = "`cert` and `key` must be set together with `ca` or `client_ca`";
            Err(Error::new(ErrorKind::Input, message))
        }
    }
}

fn parse_member(text: &str) -> Result<MemberAddress, Error> {
    let parts = text.split_once('=').filter(|(name, peer)| !name.is_empty() && peer.contains(':'));
    let Some((name, peer)) = parts else {
        let message = format!("invalid member `{text}`; write `name=host:port`");
        return Err(Error::new(ErrorKind::Input, message));
    };
    Ok(MemberAddress { name: name.trim().to_owned(), peer: peer.trim().to_owned() })
}

fn listen(address: &str) -> Result<TcpListener, Error> {
    TcpListener::bind(address).map_err(|error| {
        let message = format!("the embedded member cannot listen on {address}");
        Error::new(ErrorKind::Server, message).with_source(error)
    })
}

/// Returns whether binding failed because the address is in use.
fn is_address_in_use(error: &Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::AddrInUse)
}

fn listen_error(error: io::Error) -> Error {
    Error::new(ErrorKind::Server, "the embedded member cannot listen").with_source(error)
}
