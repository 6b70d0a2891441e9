//! The error type of requests to a node.

use althing_keyspace::Rejection;
use althing_replication::runtime;

/// The reason why a request to the node failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The keyspace rejected the command. Nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// There is no leader. Nothing changed.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The request timed out. A command may have been applied, or may be applied later.
    #[error("etcdserver: request timed out")]
    TimedOut,
    /// Too many requests are pending. Nothing changed.
    #[error("etcdserver: too many requests")]
    Overloaded,
    /// The write would exceed the quota. Nothing changed.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The node stopped. A command may have been applied.
    #[error("etcdserver: server stopped")]
    Stopped,
}

impl From<runtime::RequestError> for RequestError {
    fn from(error: runtime::RequestError) -> Self {
        use runtime::RequestError as Cause;
        match error {
            Cause::NoLeader => Self::NoLeader,
            Cause::TimedOut => Self::TimedOut,
            Cause::Overloaded => Self::Overloaded,
            Cause::Stopped => Self::Stopped,
        }
    }
}
