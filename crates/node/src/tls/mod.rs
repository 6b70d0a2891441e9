//! TLS for client and peer connections.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use althing_replication::runtime::tls::{
    FromPemFiles, PeerTls, PemFiles, ReloadingTls, TlsError, explain, unix_seconds,
};
use althing_spawn::JoinSetExt as _;
use rustls::ServerConfig;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::handle::Shared;
use crate::options::Options;
use crate::settings::Settings;

/// Describes each fault of the TLS files that would stop the node, or keep others from it.
///
/// Members are taken to share one CA file, so this node verifies its own peer certificate.
pub fn tls_problems(settings: &Settings) -> Vec<String> {
    let policy = &settings.tls_policy;
    let mut problems = Vec::new();
    for (files, is_peer) in [(&settings.client_tls, false), (&settings.peer_tls, true)] {
        let Some(files) = files else { continue };
        let has_peers = settings.members.len() != 1 || settings.expects_peers;
        let checked = PemFiles::read(files, policy).and_then(|contents| {
            contents.server_config(&[])?;
            let is_expired = contents.not_after().is_some_and(|it| it < unix_seconds() as i64);
            Ok(match is_peer && has_peers {
                _ if is_expired => Some("it has expired; renew it".to_owned()),
                true => contents
                    .peer_refusal(&settings.for_runtime().own_addresses()[0])?
                    .as_ref()
                    .map(explain),
                false => None,
            })
        });
        let refused = |why| format!("others would refuse {}: {why}", files.certificate.display());
        problems.extend(checked.map_or_else(|error| Some(error.to_string()), |it| it.map(refused)));
    }
    problems.dedup();
    problems
}

/// The client and peer TLS configurations of a node. `None` means plain TCP.
#[derive(Debug)]
pub(crate) struct Tls {
    pub(crate) client: Option<Arc<ReloadingTls<ClientTls>>>,
    pub(crate) peer: Option<Arc<ReloadingTls<PeerTls>>>,
    pub(crate) peer_client: Option<Arc<ReloadingTls<PeerTls>>>,
}

impl Tls {
    /// Loads all configured TLS files.
    pub(crate) fn open(settings: &Settings, options: &Options) -> Result<Self, TlsError> {
        let client = settings.client_tls.clone();
        let peer = settings.peer_tls.clone();
        let policy = &settings.tls_policy;
        if peer.as_ref().is_some_and(|it| it.authorities.is_none()) && !options.trusts_any_peer {
            return Err(TlsError::NoAuthorities);
        }

        let open_for_peers =
            |files| ReloadingTls::with_policy(files, policy, options.peer_names.clone());
        Ok(Self {
            client: client
                .map(|files| ReloadingTls::with_policy(files, policy, options.client_names.clone()))
                .transpose()?,
            peer: peer.map(open_for_peers).transpose()?,
            peer_client: options.peer_client_tls.clone().map(open_for_peers).transpose()?,
        })
    }

    /// Spawns the tasks that reload the files. Dropping the set aborts them.
    pub(crate) fn spawn_reloaders(&self, shared: &Arc<Shared>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        if let Some(client) = &self.client {
            let shared = Arc::clone(shared);
            let report = move |end| shared.metrics.client_certificate_expiry.set(end);
            tasks.spawn_boxed(Arc::clone(client).reload_periodically(report));
        }
        if let Some(peer) = &self.peer {
            let shared = Arc::clone(shared);
            let report = move |end| shared.metrics.peer_certificate_expiry.set(end);
            tasks.spawn_boxed(Arc::clone(peer).reload_periodically(report));
        }
        if let Some(peer_client) = &self.peer_client {
            let shared = Arc::clone(shared);
            let report = move |end| shared.metrics.dialing_certificate_expiry.set(end);
            tasks.spawn_boxed(Arc::clone(peer_client).reload_periodically(report));
        }
        tasks
    }
}

/// The TLS acceptor for client connections.
#[derive(Clone)]
pub(crate) struct ClientTls {
    pub(crate) acceptor: TlsAcceptor,
    /// Prefers HTTP/1.1, which tells a probe from a gRPC client.
    pub(crate) while_starting: TlsAcceptor,
}

impl FromPemFiles for ClientTls {
    fn build(contents: &PemFiles) -> Result<Self, TlsError> {
        let config: ServerConfig = contents.server_config(&[b"h2", b"http/1.1"])?;
        let mut starting = config.clone();
        starting.alpn_protocols.reverse();
        Ok(Self { acceptor: Arc::new(config).into(), while_starting: Arc::new(starting).into() })
    }
}
