//! The identity behind a request.

use std::sync::Arc;

/// The identity that makes a request. It is stored in the log with each command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Principal {
    /// A client without credentials. It has no permissions while authentication is enabled.
    #[default]
    Anonymous,
    /// An authenticated user.
    User {
        /// The user name.
        name: Arc<str>,
        /// The value of [`User::password_revision`](crate::User::password_revision) when the
        /// password was checked. A password change or a re-created user invalidates the principal.
        /// Zero if the user authenticated without a password.
        since: u64,
    },
    /// The server itself, for internal commands such as lease expiry and member announcements.
    Server,
}

impl Principal {
    /// Returns the principal for the name in a verified client certificate. The user may not exist.
    pub fn from_certificate(name: impl Into<Arc<str>>) -> Self {
        Self::User { name: name.into(), since: 0 }
    }

    /// Returns the principal of a user whose password was set at auth revision `since`.
    pub fn user(name: impl Into<Arc<str>>, since: u64) -> Self {
        Self::User { name: name.into(), since }
    }
}
