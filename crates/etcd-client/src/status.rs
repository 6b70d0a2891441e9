//! Classifies gRPC statuses. etcd distinguishes many errors only by their text.

use std::error::Error as _;
use std::iter::successors;

use tonic::{Code, ConnectError, Status};

use crate::error::{FailureOutcome, root_cause};
use crate::tls::TlsFault;

/// The meaning of a gRPC error status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The member has no leader.
    NoLeader,
    /// The member is a witness and stores no keys.
    Witness,
    /// The member is a learner and does not serve this request.
    Learner,
    /// The member is overloaded.
    TooManyRequests,
    /// The connection was closed before the request was written to it.
    NotSent,
    /// The TLS handshake failed.
    Tls(TlsFault),
    /// The connection broke or the server gave up, possibly after executing the request.
    Interrupted,
    /// Authentication is enabled and the request carries no token.
    AuthRequired,
    /// The user name or the password is wrong.
    AuthFailed,
    /// The auth token has expired or was invalidated.
    InvalidToken,
    /// The user lacks a permission.
    PermissionDenied,
    /// The lease has expired, was revoked or never existed.
    LeaseNotFound,
    /// The requested revision has been compacted.
    Compacted,
    /// The requested revision does not exist yet.
    FutureRevision,
    /// The storage quota is exceeded.
    NoSpace,
    /// The request exceeds the server's size limit.
    RequestTooLarge,
    /// The server does not implement the service or the method.
    Unimplemented,
    /// Any other rejection.
    Other,
}

/// Substrings of server messages. They take precedence over the status code, which differs between
/// the versions and services of etcd.
const MESSAGE_PATTERNS: [(&str, Reason); 12] = [
    ("this member is the witness", Reason::Witness),
    ("requested lease not found", Reason::LeaseNotFound),
    ("not supported for learner", Reason::Learner),
    ("too many requests", Reason::TooManyRequests),
    ("space exceeded", Reason::NoSpace),
    ("request is too large", Reason::RequestTooLarge),
    ("user name is empty", Reason::AuthRequired),
    ("authentication failed", Reason::AuthFailed),
    ("invalid auth token", Reason::InvalidToken),
    ("revision of auth store is old", Reason::InvalidToken),
    ("permission denied", Reason::PermissionDenied),
    ("unknown service", Reason::Unimplemented),
];

impl Reason {
    /// Classifies a status.
    pub fn of(status: &Status) -> Self {
        let message = server_message(status);
        if message == "no leader" {
            return Self::NoLeader;
        }
        if let Some((_, reason)) = MESSAGE_PATTERNS.iter().find(|(text, _)| message.contains(text))
        {
            return *reason;
        }
        // Only a status that the transport created has a source.
        if status.source().is_some() {
            return Self::of_transport_failure(status);
        }
        match status.code() {
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
                Self::of_transport_failure(status)
            }
            Code::PermissionDenied => Self::PermissionDenied,
            Code::Unauthenticated => Self::InvalidToken,
            Code::Unimplemented => Self::Unimplemented,
            Code::OutOfRange if message.contains("compacted") => Self::Compacted,
            Code::OutOfRange if message.contains("future revision") => Self::FutureRevision,
            _ => Self::Other,
        }
    }

    fn of_transport_failure(status: &Status) -> Self {
        let was_not_sent = was_not_sent(status);
        match TlsFault::of(status) {
            Some(fault) if was_not_sent || fault.is_client_rejected() => Self::Tls(fault),
            _ if was_not_sent => Self::NotSent,
            _ => Self::Interrupted,
        }
    }

    /// Returns whether authenticating again can help. A token can be missing because authentication
    /// was enabled after the client connected.
    pub const fn needs_new_token(self) -> bool {
        matches!(self, Self::AuthRequired | Self::InvalidToken)
    }

    /// Returns whether authentication or authorization failed.
    pub const fn is_denial(self) -> bool {
        self.needs_new_token() || matches!(self, Self::AuthFailed | Self::PermissionDenied)
    }

    pub(crate) const fn outcome(self) -> FailureOutcome {
        match self {
            Self::NoLeader
            | Self::Witness
            | Self::Learner
            | Self::TooManyRequests
            | Self::NotSent
            | Self::Tls(_) => FailureOutcome::NotExecuted,
            Self::Interrupted => FailureOutcome::Unknown,
            _ => FailureOutcome::Rejected,
        }
    }
}

fn was_not_sent(status: &Status) -> bool {
    let mut sources = successors(status.source(), |&error| error.source());
    status.code() == Code::Cancelled && root_cause(status) == "connection closed"
        || sources.any(|error| error.is::<ConnectError>())
}

/// Returns whether reopening a stream that ended with this status would fail in the same way.
pub fn is_permanent_stream_error(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
            | Code::FailedPrecondition
            | Code::OutOfRange
    )
}

/// Returns the message without the `etcdserver: ` prefix, and without the `rpc error: ... desc = `
/// that etcd puts before the cancel reason of a watch.
pub fn server_message(status: &Status) -> &str {
    let text = status.message();
    let wrapped = text.strip_prefix("rpc error: ").and_then(|rest| rest.split_once("desc = "));
    let text = wrapped.map_or(text, |(_, description)| description);
    text.strip_prefix("etcdserver: ").unwrap_or(text)
}

/// Returns the root cause of a transport error, or else the server's full message.
pub fn status_cause(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), root_cause)
}
