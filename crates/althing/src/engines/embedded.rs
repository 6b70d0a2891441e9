//! The engine `althing://embedded`: a member of a cluster of Althing, in this very process.
//!
//! `althing://embedded?data=FOLDER` is a cluster of one, which keeps what it is told over a restart
//! and needs no other program. With `name` and `members`, each process of a program is a member: as
//! long as more than half of them live, all of them can lock, elect and read, and nothing
//! acknowledged is lost.
//!
//! Options:
//! - `data`: the folder of its log and snapshots. It must be there, since a member that forgets
//!   what it promised harms the others.
//! - `members`: all founding members, `a=10.0.0.1:2380,b=10.0.0.2:2380,c=10.0.0.3:2380`, the same
//!   for all.
//! - `name`: which of them this one is.
//! - `clients`: where others reach it with etcd's API, as `127.0.0.1:2379`; nobody else does
//!   without.
//! - `consensus`: `raft` or `paxos`, the same for all.
//! - `cert`, `key`, `ca`: files for TLS between members. Without, they must all be on one machine,
//!   unless `insecure=true` says that the network can be trusted.

use std::error::Error as _;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use althing_node::{Listeners, MemberAddress, Node, NodeError, OpenError, Settings, TlsFiles};
use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::Engine;
use crate::url::{EngineUrl, Host};
use crate::{Error, ErrorKind, clock};

use super::etcd;

/// How long the other members are waited for.
const FOUNDING_MAX: Duration = Duration::from_secs(60);
/// How long a member that this process had before may take to stop: its clients have five seconds.
const CLOSING_MAX: Duration = Duration::from_secs(10);
/// Between two looks at what takes a moment.
const PAUSE: Duration = Duration::from_millis(50);

/// Starts the member that a URL describes, and opens the cluster through it.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    if !matches!(url.hosts(), [host] if host.name == "embedded" && host.port.is_none()) {
        let message = "the only engine of `althing:` is `althing://embedded`";
        let hint = "a cluster that runs elsewhere is `etcd://HOST:PORT`";
        return Err(Error::new(ErrorKind::Input, message).hint(hint));
    }
    let mut member = start(url).await?;
    member.find_others().await?;
    let host: Host = member.node().client_address().to_string().parse()?;
    etcd::open_embedded(&mut EngineUrl::new("etcd", vec![host]), member).await
}

/// A member that runs here, and stops when this is dropped.
pub(super) struct EmbeddedNode {
    node: Option<Node>,
    /// Gone when it has stopped.
    running: watch::Sender<()>,
}

/// How many of this process run, or are about to stop.
static RESIDENTS: AtomicUsize = AtomicUsize::new(0);

impl EmbeddedNode {
    fn new(node: Node) -> Self {
        RESIDENTS.fetch_add(1, Ordering::Relaxed);
        Self { node: Some(node), running: watch::Sender::default() }
    }

    fn node(&mut self) -> &mut Node {
        self.node.as_mut().expect("it is there until this is dropped")
    }

    /// Waits for more than half of the members: until then nobody could hold anything.
    async fn find_others(&mut self) -> Result<(), Error> {
        let handle = self.node().handle().clone();
        let found = async {
            while handle.linearizable().await.is_err() {
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            ended = self.node().ended() => {
                let failed = Error::new(ErrorKind::Server, "the embedded member has ended");
                Err(match ended {
                    Ok(()) => failed,
                    Err(error) => failed.caused_by(error),
                })
            }
            found = timeout(FOUNDING_MAX, found) => found.map_err(|_| {
                let message = "the embedded member has not found more than half of the members";
                let hint = "start the others, and look whether they can reach each other";
                Error::new(ErrorKind::Unreachable, message).hint(hint)
            }),
        }
    }

    /// Returns a future that completes when the node has stopped, or after [`CLOSING_MAX`].
    pub(super) fn stopped(&self) -> BoxFuture<'static, ()> {
        let mut running = self.running.subscribe();
        // Nothing is ever sent.
        async move { drop(timeout(CLOSING_MAX, running.changed()).await) }.boxed()
    }
}

impl Drop for EmbeddedNode {
    /// On another thread: a member waits for its clients to hang up, and they live on this one.
    fn drop(&mut self) {
        let (node, running) = (self.node.take(), std::mem::take(&mut self.running));
        let stop = move || {
            drop(node);
            RESIDENTS.fetch_sub(1, Ordering::Relaxed);
            drop(running);
        };
        // Where there is no thread left, what it was given is dropped here.
        let _ = std::thread::Builder::new().name("althing-stop".to_owned()).spawn(stop);
    }
}

/// Starts the member. One that this process has just closed may need a moment to leave its folder
/// and its ports.
async fn start(url: &mut EngineUrl) -> Result<EmbeddedNode, Error> {
    let start = clock::now();
    let may_wait = || clock::since(start) < CLOSING_MAX;
    loop {
        let mut asked = url.clone();
        let (settings, listeners) = match plan(&mut asked) {
            Err(error)
                if is_in_use(&error) && RESIDENTS.load(Ordering::Relaxed) > 0 && may_wait() =>
            {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            planned => planned?,
        };
        asked.finish()?;
        // Recovery reads files, for a while where there is much.
        let starting = tokio::task::spawn_blocking(|| Node::start(settings, listeners));
        match starting.await.expect("what starts a node does not panic") {
            Ok(node) => return Ok(EmbeddedNode::new(node)),
            Err(NodeError::Open(OpenError::InUse { process, .. }))
                if process == Some(std::process::id()) && may_wait() =>
            {
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) => {
                let message = "the embedded member cannot start";
                return Err(Error::new(ErrorKind::Server, message).caused_by(error));
            }
        }
    }
}

fn plan(url: &mut EngineUrl) -> Result<(Settings, Listeners), Error> {
    let wrong = |message: String| Error::new(ErrorKind::Input, message);
    let Some(data) = url.take("data").filter(|data| !data.is_empty()) else {
        let hint = "as in `althing://embedded?data=/var/lib/app/althing`";
        return Err(wrong("an embedded member needs a folder for its data".to_owned()).hint(hint));
    };
    let client = listen(url.take("clients").as_deref().unwrap_or("127.0.0.1:0"))?;
    let (members, name, peer) = match url.take("members") {
        Some(members) => {
            let members = members.split(',').filter(|member| !member.trim().is_empty());
            let members = members.map(member).collect::<Result<Vec<_>, _>>()?;
            let name = url.take("name").unwrap_or_default();
            let Some(own) = members.iter().find(|member| member.name == name) else {
                return Err(wrong(format!(
                    "`{name}` is none of the members; say `name` in the URL"
                )));
            };
            let peer = listen(&own.peer)?;
            (members, name, peer)
        }
        None => {
            let peer = listen("127.0.0.1:0")?;
            let address = peer.local_addr().map_err(cannot_listen)?.to_string();
            let name = url.take("name").unwrap_or_else(|| "n1".to_owned());
            (vec![MemberAddress { name: name.clone(), peer: address }], name, peer)
        }
    };
    let tls = tls(url)?;
    let is_trusted = url.take_parsed("insecure")?.unwrap_or(false);
    if let Some(far) = members.iter().find(|member| !is_near(&member.peer))
        && tls.is_none()
        && !is_trusted
    {
        let message = format!("the member at {} would be spoken to without TLS", far.peer);
        let hint = "name `cert`, `key` and `ca`, or trust the network with `insecure=true`";
        return Err(Error::new(ErrorKind::Unsafe, message).hint(hint));
    }
    let mut settings = Settings::new(name, data, members);
    settings.peer_tls = tls;
    if let Some(consensus) = url.take_parsed("consensus")? {
        settings.consensus = consensus;
    }
    let address = client.local_addr().map_err(cannot_listen)?;
    settings.advertise_client = vec![format!("http://{address}")];
    Ok((settings, Listeners { client, peer }))
}

fn tls(url: &mut EngineUrl) -> Result<Option<TlsFiles>, Error> {
    match ["cert", "key", "ca"].map(|option| url.take(option)) {
        [None, None, None] => Ok(None),
        [Some(certificate), Some(key), Some(authorities)] => Ok(Some(TlsFiles {
            certificate: certificate.into(),
            key: key.into(),
            authorities: Some(authorities.into()),
            revoked: None,
        })),
        _ => Err(Error::new(ErrorKind::Input, "`cert`, `key` and `ca` go together")),
    }
}

fn member(text: &str) -> Result<MemberAddress, Error> {
    let parts = text.split_once('=').filter(|(name, peer)| !name.is_empty() && peer.contains(':'));
    let Some((name, peer)) = parts else {
        let message = format!("`{text}` is no member; write `name=host:port`");
        return Err(Error::new(ErrorKind::Input, message));
    };
    Ok(MemberAddress { name: name.trim().to_owned(), peer: peer.trim().to_owned() })
}

fn listen(address: &str) -> Result<TcpListener, Error> {
    TcpListener::bind(address).map_err(|error| {
        let message = format!("the embedded member cannot listen on {address}");
        Error::new(ErrorKind::Server, message).caused_by(error)
    })
}

/// Whether somebody listens already where this member is to.
fn is_in_use(error: &Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::AddrInUse)
}

fn cannot_listen(error: io::Error) -> Error {
    Error::new(ErrorKind::Server, "the embedded member cannot listen").caused_by(error)
}

/// Whether an address is on this machine for certain.
fn is_near(address: &str) -> bool {
    let host = address.parse::<Host>().map(|host| host.name).unwrap_or_default();
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Althing;

    #[tokio::test]
    async fn a_member_that_was_closed_has_stopped() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let url = format!("althing://embedded?data={}", folder.path().display());
        let althing = Althing::connect(&url).await.expect("it starts");
        let guard = althing.lock("job").acquire().await.expect("it is free");
        assert_eq!(RESIDENTS.load(Ordering::Relaxed), 1);
        guard.release().await.expect("it was held");
        althing.close().await;
        assert_eq!(RESIDENTS.load(Ordering::Relaxed), 0);
    }
}
