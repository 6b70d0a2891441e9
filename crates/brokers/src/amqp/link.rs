//! Connections to RabbitMQ, and the translation of their errors.

use std::net::{Shutdown, TcpStream};
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::sync::{Arc, OnceLock};

use althing_engine_api::support::pem;
use althing_engine_api::support::runtime_probe::RuntimeProbe;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use lapin::options::ConfirmSelectOptions;
use lapin::tcp::{OwnedIdentity, OwnedTLSConfig};
use lapin::uri::{AMQPAuthority, AMQPScheme, AMQPUri};
use lapin::{AsyncTcpStream, Channel, Connection, ConnectionProperties};
use tokio::time::timeout;

use super::version;
use crate::broker::TIMEOUT;

const BLOCKED_HINT: &str = "it blocks publishers; check its memory and disk alarms";
/// Neither AMQP nor `list_queues` shows that a queue has no leader.
const NO_LEADER_HINT: &str = "if it runs, look for a queue without a leader: `rabbitmq-diagnostics \
                              check_for_quorum_queues_without_an_elected_leader '.*'`";

/// The nodes of a cluster, and how to log in.
pub(super) struct Endpoints {
    nodes: Vec<AMQPUri>,
    tls: Option<Arc<OwnedTLSConfig>>,
}

impl Endpoints {
    pub(super) fn new(url: &mut EngineUrl) -> Result<Self, Error> {
        let tls = (url.scheme() == "amqps").then(|| tls_config(url)).transpose()?.map(Arc::new);
        url.finish()?;
        if url.hosts().is_empty() {
            return Err(Error::new(ErrorKind::Input, "the URL names no server")
                .with_hint("write `amqp://user:password@host/vhost`"));
        }
        let mut uri = AMQPUri::default();
        let login = &mut uri.authority.userinfo;
        url.user().unwrap_or("guest").clone_into(&mut login.username);
        url.password().unwrap_or("guest").clone_into(&mut login.password);
        uri.vhost = if url.path().is_empty() { "/" } else { url.path() }.to_owned();
        if uri.vhost.len() > 255 {
            return Err(Error::new(ErrorKind::Input, "the virtual host exceeds 255 bytes"));
        }
        let port = if tls.is_some() { 5671 } else { 5672 };
        uri.scheme = if tls.is_some() { AMQPScheme::AMQPS } else { AMQPScheme::AMQP };
        let nodes = url.hosts().iter().map(|host| {
            let mut uri = uri.clone();
            (uri.authority.host, uri.authority.port) =
                (host.name.clone(), host.port.unwrap_or(port));
            uri
        });
        Ok(Self { nodes: nodes.collect(), tls })
    }

    /// Connects to the first node that answers. The node may lower the `heartbeat` in seconds.
    pub(super) fn connect(&self, heartbeat: u16) -> BoxFuture<'_, Result<Link, Error>> {
        // The library's types are so deep that a caller's future would exceed the recursion limit.
        Box::pin(self.connect_to(0..self.nodes.len(), heartbeat))
    }

    /// Opens a second connection like `other`, to the same node.
    pub(super) async fn connect_beside(&self, other: &Link) -> Result<Link, Error> {
        let heartbeat = other.connection.configuration().heartbeat();
        self.connect_to(other.node..other.node + 1, heartbeat).await
    }

    /// Returns the version of the node of `link`, if it is RabbitMQ. The client library does not
    /// expose the broker's greeting, so this opens another socket to read it.
    pub(super) async fn version(&self, link: &Link) -> Result<Option<String>, Error> {
        let greeting = async {
            let AMQPAuthority { host, port, .. } = &self.nodes[link.node].authority;
            let runtime = lapin::runtime::default_runtime()?;
            let address = runtime.to_socket_addrs((host.clone(), *port));
            let mut stream = AsyncTcpStream::connect(&runtime, address).await?;
            if let Some(tls) = &self.tls {
                stream = stream.into_tls(host, OwnedTLSConfig::as_ref(tls)).await?;
            }
            Ok(version::read(stream).await?)
        };
        let version = link.limit(greeting.map_err(failed).boxed()).await;
        version.map_err(|error| error.with_kind(ErrorKind::Unreachable))
    }

    async fn connect_to(&self, nodes: Range<usize>, heartbeat: u16) -> Result<Link, Error> {
        let mut failure = None;
        for index in nodes {
            let node = &self.nodes[index];
            let mut uri = node.clone();
            uri.query.heartbeat = Some(heartbeat);
            let host = &node.authority.host;
            let port = node.authority.port;
            let message = format!("cannot connect to RabbitMQ at {host}:{port}");
            let error = Error::new(ErrorKind::Unreachable, message);
            failure = Some(match timeout(TIMEOUT / 2, self.dial(index, uri)).await {
                Ok(Ok(link)) => return Ok(link),
                Ok(Err(cause)) if matches!(code(&cause), Some(403 | 530)) => {
                    let hint = "check the user, the password and the virtual host";
                    let error = error.with_kind(ErrorKind::Denied).with_hint(hint);
                    return Err(error.with_source(cause));
                }
                Ok(Err(cause)) => error.with_source(cause),
                Err(cause) => error.with_source(cause),
            });
        }
        Err(failure.expect("there is a node"))
    }

    async fn dial(&self, node: usize, uri: AMQPUri) -> lapin::Result<Link> {
        let socket = Socket::default();
        let slot = socket.0.clone();
        let tls = self.tls.clone();
        let connection = Connection::connector(
            uri,
            lapin::runtime::default_runtime()?,
            async move |uri: AMQPUri, runtime| {
                let address = (uri.authority.host.clone(), uri.authority.port);
                let address = runtime.to_socket_addrs(address);
                let stream = AsyncTcpStream::connect(&runtime, address).await?;
                if let AsyncTcpStream::Plain(plain) = &stream {
                    plain.get_ref().set_nodelay(true)?;
                    let _ = slot.set(plain.get_ref().as_fd().try_clone_to_owned()?.into());
                }
                let Some(tls) = &tls else { return Ok(stream) };
                Ok(stream.into_tls(&uri.authority.host, OwnedTLSConfig::as_ref(tls)).await?)
            },
            ConnectionProperties::default().with_connection_name("althing".into()),
        );
        Ok(Link { connection: connection.await?, socket, node, runtime: RuntimeProbe::current() })
    }
}

althing_engine_api::debug_fields!(Endpoints);

fn tls_config(url: &mut EngineUrl) -> Result<OwnedTLSConfig, Error> {
    let mut read = |option, section| url.take(option).map(|it| pem::read(&it, option, section));
    let cert_chain = read("ca", pem::Section::Certificate).transpose()?;
    let identity = match (read("cert", pem::Section::Certificate), read("key", pem::Section::Key)) {
        (Some(pem), Some(key)) => Some(OwnedIdentity::PKCS8 { pem: pem?.into(), key: key?.into() }),
        (None, None) => None,
        _ => return Err(Error::new(ErrorKind::Input, "the URL needs both `cert` and `key`")),
    };
    althing_tls::ensure_default_provider();
    Ok(OwnedTLSConfig { identity, cert_chain })
}

/// One connection. Dropping it cuts the socket, so the broker takes its messages back at once.
#[derive(Debug)]
pub(super) struct Link {
    socket: Socket,
    pub(super) connection: Connection,
    /// The position of its node in the URL.
    node: usize,
    runtime: RuntimeProbe,
}

impl Link {
    pub(super) fn is_open(&self) -> bool {
        self.connection.status().connected() && !self.runtime.is_shut_down()
    }

    /// Returns whether the broker has blocked this connection for publishing during an alarm.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_open() && self.connection.status().blocked()
    }

    /// Opens a channel on which the broker confirms each message.
    pub(super) async fn channel(&self) -> Result<Channel, Error> {
        let channel = self.connection.create_channel().await.map_err(failed)?;
        channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(failed)?;
        Ok(channel)
    }

    /// Waits for `request`. Without a response in time, the connection is never used again.
    pub(super) async fn limit<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        timeout(TIMEOUT, request).await.unwrap_or_else(|_| {
            let hint = if self.is_blocked() { BLOCKED_HINT } else { NO_LEADER_HINT };
            self.socket.cut();
            Err(Error::new(ErrorKind::Unknown, "RabbitMQ does not respond").with_hint(hint))
        })
    }
}

/// A second handle of the socket that the client library owns.
#[derive(Debug, Default)]
struct Socket(Arc<OnceLock<TcpStream>>);

impl Socket {
    fn cut(&self) {
        // The socket may be closed already.
        let _ = self.0.get().map(|socket| socket.shutdown(Shutdown::Both));
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.cut();
    }
}

/// Returns the reply code with which the broker closed the channel or the connection.
fn code(error: &lapin::Error) -> Option<u16> {
    match error.kind() {
        lapin::ErrorKind::ProtocolError(error) => Some(error.get_id()),
        _ => None,
    }
}

/// Returns whether an exchange or a queue does not exist. The broker has the same code, with other
/// words, for a queue that it cannot reach.
pub(super) fn is_missing(error: &lapin::Error) -> bool {
    let lapin::ErrorKind::ProtocolError(error) = error.kind() else { return false };
    error.get_id() == 404 && error.get_message().as_str().starts_with("NOT_FOUND - no ")
}

/// Translates the error of a request.
pub(super) fn failed(error: lapin::Error) -> Error {
    let (kind, hint) = match code(&error) {
        Some(403) => (ErrorKind::Denied, "grant configure, write and read on `^althing:`"),
        Some(404) => (ErrorKind::Server, "create the group again"),
        Some(406) => (ErrorKind::Server, "use RabbitMQ 4, and let Althing declare its queues"),
        _ => {
            let message = "the connection to RabbitMQ failed";
            return Error::new(ErrorKind::Unknown, message).with_source(error);
        }
    };
    Error::new(kind, format!("RabbitMQ rejects the request: {error}")).with_hint(hint)
}
