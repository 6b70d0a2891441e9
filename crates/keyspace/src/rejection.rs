//! The errors with which the keyspace rejects a request.

use std::fmt;

use althing_core::codec::DecodeError;

/// The reason why a request was rejected. The state is unchanged. All nodes reject the same log
/// entry with the same reason.
///
/// The messages are identical to etcd's, because clients compare them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The key is empty.
    KeyNotProvided,
    /// `ignore_value` is set and a value was given.
    ValueProvided,
    /// `ignore_lease` is set and a lease was given.
    LeaseProvided,
    /// `ignore_value` or `ignore_lease` is set and the key does not exist, or an operation of a
    /// transaction is empty.
    KeyNotFound,
    /// A transaction exceeds [`crate::OPERATIONS_MAX`].
    TooManyOperations,
    /// A branch of a transaction writes a key twice, or writes and deletes it.
    DuplicateKey,
    /// The sort order or target is unknown. This is etcd 3.5's error, because etcd 3.4 crashes.
    InvalidSortOption,
    /// The request exceeds the server's size limit.
    RequestTooLarge,
    /// The requested revision is compacted.
    Compacted,
    /// The requested revision is greater than the current one.
    FutureRevision,
    /// The store is over its quota.
    NoSpace,
    /// The user exceeded the request rate limit.
    TooManyRequests,
    /// A corruption alarm is active: the members' data differs.
    Corrupt,
    /// The lease does not exist.
    LeaseNotFound,
    /// A lease with this ID already exists.
    LeaseExists,
    /// The TTL exceeds [`crate::LEASE_SECONDS_MAX`].
    LeaseTooLong,
    /// The request has no user, or the user name is empty.
    UserEmpty,
    /// A user with this name already exists.
    UserExists,
    /// The user does not exist.
    UserNotFound,
    /// The role name is empty.
    RoleEmpty,
    /// A role with this name already exists.
    RoleExists,
    /// The role does not exist.
    RoleNotFound,
    /// The user does not have the role.
    RoleNotGranted,
    /// The role does not have the permission.
    PermissionNotGranted,
    /// The grant request contains no permission.
    PermissionNotGiven,
    /// Authentication cannot be enabled without the user `root`.
    RootUserMissing,
    /// Authentication cannot be enabled unless the user `root` has the role `root`.
    RootRoleMissing,
    /// Authentication is not enabled.
    AuthNotEnabled,
    /// The user name or password is wrong.
    AuthFailed,
    /// The user and role `root` cannot be removed while authentication is enabled.
    InvalidAuthManagement,
    /// The user lacks the required permission.
    PermissionDenied,
    /// The token is unknown or no longer valid.
    InvalidAuthToken,
    /// The log entry cannot be decoded as a command.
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

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KeyNotProvided => "etcdserver: key is not provided",
            Self::ValueProvided => "etcdserver: value is provided",
            Self::LeaseProvided => "etcdserver: lease is provided",
            Self::KeyNotFound => "etcdserver: key not found",
            Self::TooManyOperations => "etcdserver: too many operations in txn request",
            Self::DuplicateKey => "etcdserver: duplicate key given in txn request",
            Self::InvalidSortOption => "etcdserver: invalid sort option",
            Self::RequestTooLarge => "etcdserver: request is too large",
            Self::Compacted => "etcdserver: mvcc: required revision has been compacted",
            Self::FutureRevision => "etcdserver: mvcc: required revision is a future revision",
            Self::NoSpace => "etcdserver: mvcc: database space exceeded",
            Self::TooManyRequests => "etcdserver: too many requests",
            Self::Corrupt => "etcdserver: corrupt cluster",
            Self::LeaseNotFound => "etcdserver: requested lease not found",
            Self::LeaseExists => "etcdserver: lease already exists",
            Self::LeaseTooLong => "etcdserver: too large lease TTL",
            Self::UserEmpty => "etcdserver: user name is empty",
            Self::UserExists => "etcdserver: user name already exists",
            Self::UserNotFound => "etcdserver: user name not found",
            Self::RoleEmpty => "etcdserver: role name is empty",
            Self::RoleExists => "etcdserver: role name already exists",
            Self::RoleNotFound => "etcdserver: role name not found",
            Self::RoleNotGranted => "etcdserver: role is not granted to the user",
            Self::PermissionNotGranted => "etcdserver: permission is not granted to the role",
            Self::PermissionNotGiven => "etcdserver: permission not given",
            Self::RootUserMissing => "etcdserver: root user does not exist",
            Self::RootRoleMissing => "etcdserver: root user does not have root role",
            Self::AuthNotEnabled => "etcdserver: authentication is not enabled",
            Self::AuthFailed => "etcdserver: authentication failed, invalid user ID or password",
            Self::InvalidAuthManagement => "etcdserver: invalid auth management",
            Self::PermissionDenied => "etcdserver: permission denied",
            Self::InvalidAuthToken => "etcdserver: invalid auth token",
            Self::Malformed(error) => {
                return write!(f, "cannot decode a command in the log: {error}");
            }
        })
    }
}

impl std::error::Error for Rejection {}
