//! Admits only some of the certificates of a CA.

use rustls::client::verify_server_name;
use rustls_pki_types::ServerName;
use tokio_util::either::Either;

use super::{Stream, certificate_common_name};

/// The names of which the other side's certificate needs one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AllowedNames {
    /// Every certificate is admitted.
    #[default]
    All,
    /// These are compared with its common name.
    Common(Vec<String>),
    /// It must be valid for one of these host names or IP addresses.
    Hosts(Vec<String>),
}

impl AllowedNames {
    pub(super) fn allows(&self, stream: &Stream) -> bool {
        match self {
            Self::All => true,
            Self::Common(names) => {
                certificate_common_name(stream).is_some_and(|name| names.contains(&name))
            }
            Self::Hosts(hosts) => hosts.iter().any(|host| verify_host(stream, host).is_some()),
        }
    }
}

fn verify_host(stream: &Stream, host: &str) -> Option<()> {
    let Either::Right(stream) = stream else { return None };
    let leaf = stream.get_ref().1.peer_certificates()?.first()?;
    verify_server_name(&leaf.try_into().ok()?, &ServerName::try_from(host).ok()?).ok()
}
