//! TLS for client and peer connections, with automatic reloading of the files.
//!
//! Certificate renewal tools can replace the files while the node runs. Each connection keeps the
//! configuration that it started with.

mod names;
mod pem_files;
mod policy;
mod refusal;
mod reload;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use rustls_pki_types::{InvalidDnsNameError, ServerName};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsStream;
use tokio_util::either::Either;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

pub use names::AllowedNames;
pub use pem_files::TlsError;
pub use policy::TlsPolicy;
pub(crate) use refusal::log_failed_handshake;
pub(crate) use reload::{ClientTls, PeerTls, ReloadingTls};

use self::pem_files::PemFiles;
use self::refusal::explain;
use crate::handle::Shared;
use crate::options::Options;
use crate::settings::Settings;
use crate::tokens::unix_seconds;

/// A plain or TLS connection.
pub(crate) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The paths of the PEM files for client or peer TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate chain to present, with the leaf certificate first.
    pub certificate: PathBuf,
    /// The private key, in PKCS#8, PKCS#1 or SEC1 format.
    pub key: PathBuf,
    /// The CA certificates that verify the other side. Without them, clients need no certificate.
    /// Peer TLS requires them.
    pub authorities: Option<PathBuf>,
    /// Certificate revocation lists (CRLs). Listed certificates are rejected.
    pub revoked: Option<PathBuf>,
}

impl TlsFiles {
    /// Reads the files.
    ///
    /// # Errors
    /// One is unreadable or invalid.
    pub fn check(&self) -> Result<(), TlsError> {
        PemFiles::read(self, &TlsPolicy::default())?.server_config(&[]).map(drop)
    }
}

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
                true => contents.peer_refusal(&settings.own_addresses()[0])?.as_ref().map(explain),
                false => None,
            })
        });
        let refused = |why| format!("others would refuse {}: {why}", files.certificate.display());
        problems.extend(checked.map_or_else(|error| Some(error.to_string()), |it| it.map(refused)));
    }
    problems.dedup();
    problems
}

/// Returns the name that the certificate of the node at `HOST:PORT` must have.
pub(crate) fn server_name(address: &str) -> Result<ServerName<'static>, InvalidDnsNameError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']').to_owned().try_into()
}

/// Returns the common name of the other side's verified certificate, if it has one.
pub(crate) fn certificate_common_name(stream: &Stream) -> Option<String> {
    let Either::Right(stream) = stream else { return None };
    let (_, connection) = stream.get_ref();
    let first = connection.peer_certificates()?.first()?;
    let (_, certificate) = X509Certificate::from_der(first).ok()?;
    let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Whether the other side's certificate allows server authentication, as every member's does. This
/// keeps clients of the same CA from acting as peers. A certificate without extended key usage
/// allows every use.
pub(crate) fn certificate_allows_server_auth(stream: &Stream) -> bool {
    let Either::Right(stream) = stream else { return true };
    let (_, connection) = stream.get_ref();
    let Some(first) = connection.peer_certificates().and_then(<[_]>::first) else { return false };
    let Ok((_, certificate)) = X509Certificate::from_der(first) else { return false };
    match certificate.extended_key_usage() {
        Ok(Some(usage)) => usage.value.server_auth || usage.value.any,
        Ok(None) => true,
        Err(_) => false,
    }
}

/// The client and peer TLS configurations of a node. `None` means plain TCP.
#[derive(Debug)]
pub(crate) struct Tls {
    pub(crate) client: Option<Arc<ReloadingTls<ClientTls>>>,
    pub(crate) peer: Option<Arc<ReloadingTls<PeerTls>>>,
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
        Ok(Self {
            client: client
                .map(|files| ReloadingTls::with_policy(files, policy, options.client_names.clone()))
                .transpose()?,
            peer: peer
                .map(|files| ReloadingTls::with_policy(files, policy, options.peer_names.clone()))
                .transpose()?,
        })
    }

    /// Spawns the tasks that reload the files. Dropping the set aborts them.
    pub(crate) fn spawn_reloaders(&self, shared: &Arc<Shared>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        if let Some(client) = &self.client {
            let shared = Arc::clone(shared);
            let report = move |end| shared.metrics.client_certificate_expiry.set(end);
            tasks.spawn(Arc::clone(client).reload_periodically(report));
        }
        if let Some(peer) = &self.peer {
            let shared = Arc::clone(shared);
            let report = move |end| shared.metrics.peer_certificate_expiry.set(end);
            tasks.spawn(Arc::clone(peer).reload_periodically(report));
        }
        tasks
    }
}
