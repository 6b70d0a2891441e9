//! The errors with which the keyspace rejects a request.

use althing_core::codec::DecodeError;

/// The reason why a request was rejected. The state is unchanged. All nodes reject the same log
/// entry with the same reason.
///
/// The messages are identical to etcd's, because clients compare them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The key is empty.
    #[error("etcdserver: key is not provided")]
    KeyNotProvided,
    /// `ignore_value` is set and a value was given.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// `ignore_lease` is set and a lease was given.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// `ignore_value` or `ignore_lease` is set and the key does not exist, or an operation of a
    /// transaction is empty.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A transaction exceeds [`crate::OPERATIONS_MAX`].
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    /// A branch of a transaction writes a key twice, or writes and deletes it.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The sort order or target is unknown. This is etcd 3.5's error, because etcd 3.4 crashes.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The request exceeds the server's size limit.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// The requested revision is compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The requested revision is greater than the current one.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The store is over its quota.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The user exceeded the request rate limit.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// A corruption alarm is active: the members' data differs.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// The lease does not exist.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this ID already exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL exceeds [`crate::LEASE_SECONDS_MAX`].
    #[error("etcdserver: too large lease TTL")]
    LeaseTooLong,
    /// The request has no user, or the user name is empty.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// A user with this name already exists.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// The user does not exist.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// The role name is empty.
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    /// A role with this name already exists.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// The role does not exist.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// The user does not have the role.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// The grant request contains no permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// Authentication cannot be enabled without the user `root`.
    #[error("etcdserver: root user does not exist")]
    RootUserMissing,
    /// Authentication cannot be enabled unless the user `root` has the role `root`.
    #[error("etcdserver: root user does not have root role")]
    RootRoleMissing,
    /// Authentication is not enabled.
    #[error("etcdserver: authentication is not enabled")]
    AuthNotEnabled,
    /// The user name or password is wrong.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// The user and role `root` cannot be removed while authentication is enabled.
    #[error("etcdserver: invalid auth management")]
    InvalidAuthManagement,
    /// The user lacks the required permission.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// The token is unknown or no longer valid.
    #[error("etcdserver: invalid auth token")]
    InvalidAuthToken,
    /// The log entry cannot be decoded as a command.
    #[error("cannot decode a command in the log: {0}")]
    Malformed(DecodeError),
}

/// The category of a rejection. The server maps it to a gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionKind {
    /// The request is invalid in any state (gRPC: invalid argument).
    Request,
    /// The revision is not available, or the TTL is too large (gRPC: out of range).
    Range,
    /// The current state does not allow the request (gRPC: failed precondition).
    State,
    /// The request names something that does not exist (gRPC: not found).
    Missing,
    /// The client lacks a permission (gRPC: permission denied).
    Permission,
    /// The client must authenticate again (gRPC: unauthenticated).
    Credentials,
    /// A storage quota or rate limit is exceeded (gRPC: resource exhausted).
    Space,
    /// The data is corrupt, or an incompatible build wrote the log (gRPC: data loss).
    Log,
}

impl Rejection {
    /// Returns the category of this rejection.
    pub const fn kind(self) -> RejectionKind {
        match self {
            Self::KeyNotProvided
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::KeyNotFound
            | Self::TooManyOperations
            | Self::DuplicateKey
            | Self::InvalidSortOption
            | Self::RequestTooLarge
            | Self::UserEmpty
            | Self::RoleEmpty
            | Self::PermissionNotGiven
            | Self::AuthFailed
            | Self::InvalidAuthManagement => RejectionKind::Request,
            Self::Compacted | Self::FutureRevision | Self::LeaseTooLong => RejectionKind::Range,
            Self::LeaseExists
            | Self::UserExists
            | Self::UserNotFound
            | Self::RoleExists
            | Self::RoleNotFound
            | Self::RoleNotGranted
            | Self::PermissionNotGranted
            | Self::RootUserMissing
            | Self::RootRoleMissing
            | Self::AuthNotEnabled => RejectionKind::State,
            Self::PermissionDenied => RejectionKind::Permission,
            Self::InvalidAuthToken => RejectionKind::Credentials,
            Self::NoSpace | Self::TooManyRequests => RejectionKind::Space,
            Self::LeaseNotFound => RejectionKind::Missing,
            Self::Corrupt | Self::Malformed(_) => RejectionKind::Log,
        }
    }
}
