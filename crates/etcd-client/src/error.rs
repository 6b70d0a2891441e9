//! The typed errors of the client.

use std::error::Error as StdError;
use std::time::Duration;

use tonic::{Status, transport};

use crate::status::Reason;

/// Why a request failed. Each `endpoint` is a `host:port`.
#[derive(Debug)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Error {
    /// The TLS settings are invalid.
    TlsConfig { endpoint: String, source: transport::Error },
    /// Connecting failed, in TCP or in the TLS handshake.
    Connect { endpoint: String, source: transport::Error },
    /// Connecting took longer than `limit`.
    ConnectTimeout { endpoint: String, limit: Duration },
    /// The endpoint accepted a connection and then did not respond. The request was not sent.
    Unresponsive { endpoint: String },
    /// No endpoint accepted the request. `causes` is in the order in which they were tried, and
    /// empty if the timeout expired first.
    Unreachable { endpoints: Vec<String>, causes: Vec<Self> },
    /// The `Authenticate` call failed. The request was not sent.
    Authenticate { endpoint: String, status: Status },
    /// The server issued an auth token that is not a valid header value.
    MalformedToken { endpoint: String },
    /// The request failed with a status; see [`Reason::of`].
    Status { endpoint: String, status: Status },
    /// No response arrived in time. The request may have been executed.
    Timeout { endpoint: String },
}

/// What a failure implies about the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureOutcome {
    /// Not executed. Another endpoint or a later attempt may succeed.
    NotExecuted,
    /// Possibly executed.
    Unknown,
    /// Not executed, and another attempt would fail too.
    Rejected,
}

impl Error {
    pub(crate) fn outcome(&self) -> FailureOutcome {
        match self {
            Self::TlsConfig { .. } | Self::MalformedToken { .. } => FailureOutcome::Rejected,
            Self::Connect { .. }
            | Self::ConnectTimeout { .. }
            | Self::Unresponsive { .. }
            | Self::Unreachable { .. } => FailureOutcome::NotExecuted,
            Self::Authenticate { status, .. } => match Reason::of(status).outcome() {
                FailureOutcome::Rejected => FailureOutcome::Rejected,
                FailureOutcome::NotExecuted | FailureOutcome::Unknown => {
                    FailureOutcome::NotExecuted
                }
            },
            Self::Status { status, .. } => Reason::of(status).outcome(),
            Self::Timeout { .. } => FailureOutcome::Unknown,
        }
    }
}

/// Returns the text of the innermost source.
pub(crate) fn root_cause(mut error: &dyn StdError) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
