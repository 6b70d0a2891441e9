//! Converts the errors of the etcd client to the library's error kinds, messages and hints.

use std::error::Error as _;
use std::io;

use althing_engine_api::{Error, ErrorKind};
use althing_etcd_client::{Error as ClientError, Reason, TlsFault, server_message};
use tonic::Status;

/// A server that closes every connection usually disagrees with the client about TLS.
const TLS_MISMATCH_HINT: &str = "a TLS server needs `etcds://`, and perhaps `?cert=FILE&key=FILE`";
const NOT_RUNNING_HINT: &str = "is etcd or Althing running there? Check the host and port";
const NO_MAJORITY_HINT: &str = "a majority of the members must be running and connected";
pub(super) const FREE_SPACE_HINT: &str =
    "compact, defragment and disarm the alarm, or raise the quota";

pub(super) fn convert(error: ClientError) -> Error {
    let unreachable = |message: String| Error::new(ErrorKind::Unreachable, message);
    match error {
        ClientError::Status { endpoint, status }
        | ClientError::Authenticate { endpoint, status } => {
            from_status(&status, &endpoint).with_source(status)
        }
        ClientError::TlsConfig { source, .. } => {
            Error::new(ErrorKind::Input, "the TLS options of the URL are invalid")
                .with_hint("check that the files of `cacert`, `cert` and `key` are PEM")
                .with_source(source)
        }
        ClientError::Connect { endpoint, source } => {
            unreachable(format!("cannot reach {endpoint}"))
                .with_hint(TlsFault::of(&source).map_or(NOT_RUNNING_HINT, tls_hint))
                .with_source(source)
        }
        ClientError::ConnectTimeout { endpoint, limit } => {
            unreachable(format!("timed out connecting to {endpoint} after {limit:?}"))
        }
        ClientError::Unresponsive { endpoint } => {
            unreachable(format!("timed out authenticating with {endpoint}"))
        }
        ClientError::Unreachable { endpoints, mut causes } => {
            let all = unreachable(format!("cannot reach a member at {}", endpoints.join(", ")));
            match causes.pop().map(convert) {
                Some(only) if endpoints.len() == 1 => only,
                Some(last) => all.with_hint(NOT_RUNNING_HINT).with_source(last),
                None => all.with_hint(NOT_RUNNING_HINT),
            }
        }
        ClientError::MalformedToken { endpoint } => {
            Error::new(ErrorKind::Server, format!("{endpoint} issued a malformed auth token"))
        }
        ClientError::Timeout { endpoint } => {
            Error::new(ErrorKind::Unknown, format!("timed out waiting for {endpoint}"))
        }
    }
}

fn from_status(status: &Status, endpoint: &str) -> Error {
    use ErrorKind::{Denied, Lost, Server, Unknown, Unreachable};
    let error = |kind, message: &str| Error::new(kind, format!("{endpoint}: {message}"));
    let refused =
        |kind| Error::new(kind, format!("{endpoint} refused: {}", server_message(status)));
    match Reason::of(status) {
        Reason::NoLeader => {
            error(Unreachable, "the cluster has no leader").with_hint(NO_MAJORITY_HINT)
        }
        Reason::Witness => refused(Unreachable),
        Reason::Learner => error(Unreachable, "the member is a learner and serves no clients")
            .with_hint("list voting members in the URL"),
        Reason::TooManyRequests => error(Unreachable, "too many requests"),
        Reason::NotSent if is_refused(status) => {
            error(Unreachable, "cannot connect").with_hint(NOT_RUNNING_HINT)
        }
        Reason::NotSent => error(Unreachable, "the connection closed before the request was sent")
            .with_hint(TLS_MISMATCH_HINT),
        Reason::Tls(fault) => {
            error(Unreachable, "the TLS handshake failed").with_hint(tls_hint(fault))
        }
        Reason::Interrupted => {
            Error::new(Unknown, format!("{endpoint} did not complete the request"))
        }
        Reason::LeaseNotFound => error(Lost, "the lease has expired or was revoked"),
        Reason::AuthRequired => error(Denied, "authentication required")
            .with_hint("name a user in the URL: etcd://USER:PASSWORD@HOST"),
        Reason::AuthFailed => error(Denied, "invalid user name or password"),
        Reason::InvalidToken => refused(Denied),
        Reason::PermissionDenied => error(Denied, "permission denied for these keys").with_hint(
            "grant access with `role grant-permission ROLE readwrite NAME/ --prefix` of `althing` \
             or `etcdctl`",
        ),
        Reason::NoSpace => error(Server, "the storage quota is exceeded")
            .with_hint(FREE_SPACE_HINT)
            .with_full(true),
        Reason::RequestTooLarge => error(Server, "the request exceeds the cluster's size limit"),
        Reason::Unimplemented => {
            refused(Server).with_hint("check that this is an etcd v3 client port")
        }
        Reason::Compacted | Reason::FutureRevision | Reason::Other => refused(Server),
    }
}

/// Returns whether the cause is a refused TCP connection. A request can fail this way, because a
/// channel reconnects by itself after its server has died.
fn is_refused(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |&it| it.source());
    causes.any(|it| {
        it.downcast_ref()
            .is_some_and(|it: &io::Error| it.kind() == io::ErrorKind::ConnectionRefused)
    })
}

const fn tls_hint(fault: TlsFault) -> &'static str {
    match fault {
        TlsFault::UnknownIssuer => "pass the CA of the server's certificate with `?cacert=FILE`",
        TlsFault::WrongName => "use a host name or an address that the server's certificate lists",
        TlsFault::InvalidServerCertificate => "reissue the server's certificate",
        TlsFault::ClientCertificateRequired => {
            "pass a client certificate with `?cert=FILE&key=FILE`"
        }
        TlsFault::ClientCertificateRejected => {
            "pass a client certificate that the server trusts with `?cert=FILE&key=FILE`"
        }
        TlsFault::PlaintextServer => "the server does not use TLS: write `etcd://`",
    }
}

/// Reports an unknown outcome as unreachable, for the first request after opening: the caller has
/// not requested any change yet. A TLS server that requires a client certificate may close the
/// connection at any moment without an alert.
pub(super) fn unknown_to_unreachable(error: Error) -> Error {
    if error.kind() != ErrorKind::Unknown {
        return error;
    }
    // A timeout can be a TLS mismatch too, but more often the cluster has no leader.
    let hint = match error.source() {
        None => format!("{NO_MAJORITY_HINT}; {TLS_MISMATCH_HINT}"),
        Some(_) => TLS_MISMATCH_HINT.to_owned(),
    };
    error.with_hint(hint).with_kind(ErrorKind::Unreachable)
}

/// Returns `None` if an authenticated user lacks the permission for a request.
pub(super) fn none_if_denied<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    let is_denied = |error: &Error| {
        let status = error.source().and_then(|source| source.downcast_ref::<Status>());
        status.is_some_and(|status| Reason::of(status) == Reason::PermissionDenied)
    };
    match result {
        Err(error) if is_denied(&error) => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn each_status_has_its_error_kind() {
        for (code, text, kind) in [
            (Code::Unavailable, "etcdserver: no leader", ErrorKind::Unreachable),
            (Code::Unavailable, "etcdserver: this member is the witness", ErrorKind::Unreachable),
            (Code::Unavailable, "etcdserver: leader changed", ErrorKind::Unknown),
            (Code::Unavailable, "etcdserver: request timed out", ErrorKind::Unknown),
            (Code::NotFound, "etcdserver: requested lease not found", ErrorKind::Lost),
            (Code::PermissionDenied, "etcdserver: permission denied", ErrorKind::Denied),
            (Code::InvalidArgument, "etcdserver: key is not provided", ErrorKind::Server),
        ] {
            assert_eq!(from_status(&Status::new(code, text), "a:1").kind(), kind, "{text}");
        }
    }
}
