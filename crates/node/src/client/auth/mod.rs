//! Authentication of clients.
//!
//! Users, roles and permissions are stored in the keyspace. This module verifies passwords
//! (`passwords.rs`) and issues tokens. A simple token is replicated through the log
//! (`crate::tokens`). A JWT is signed and needs no replication (`jwt.rs`).

mod jwt;
mod passwords;
mod service;

use std::sync::Arc;
use std::time::Duration;

use althing_keyspace::PasswordHash;
use tonic::Status;
use zeroize::Zeroizing;

use self::passwords::PasswordService;

pub(super) use self::jwt::Jwt;
pub use self::jwt::{JwtError, JwtKey};

/// The kind of token that a user receives after logging in.
#[derive(Clone, Debug)]
pub enum TokenSettings {
    /// An opaque random token, replicated to every node.
    Simple {
        /// Idle time after which the token expires. Each node tracks this separately.
        time: Duration,
    },
    /// A signed JSON Web Token (RFC 7519) with a fixed expiry time.
    Jwt {
        /// The signing key, which must be the same on every node.
        key: JwtKey,
        /// The lifetime of a token.
        time: Duration,
    },
}

impl TokenSettings {
    /// Returns the lifetime of a token.
    pub const fn ttl(&self) -> Duration {
        match self {
            Self::Simple { time } | Self::Jwt { time, .. } => *time,
        }
    }
}

impl Default for TokenSettings {
    /// Returns simple tokens with a lifetime of five minutes, as in etcd.
    fn default() -> Self {
        Self::Simple { time: Duration::from_secs(300) }
    }
}

/// Hashes a new password with a random salt.
///
/// # Errors
/// Fails if the hashing task panics or the runtime shuts down.
pub(crate) async fn hash_password(password: Zeroizing<String>) -> Result<PasswordHash, Status> {
    PasswordService::default().hash(password).await
}

/// The password verifier and the JWT signer of the Authenticate call.
pub(super) struct Authenticator {
    passwords: PasswordService,
    jwt: Option<Arc<Jwt>>,
}

impl Authenticator {
    pub(super) fn new(tokens: &TokenSettings) -> Self {
        let jwt = match tokens {
            TokenSettings::Simple { .. } => None,
            TokenSettings::Jwt { key, time } => Some(Arc::new(Jwt::new(key.clone(), *time))),
        };
        Self { passwords: PasswordService::default(), jwt }
    }

    /// Returns the JWT signer, or `None` if simple tokens are configured.
    pub(super) const fn jwt(&self) -> Option<&Arc<Jwt>> {
        self.jwt.as_ref()
    }
}
