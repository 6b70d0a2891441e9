//! Leases and claims.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::access::Access;
use super::resource::Resource;

/// A lease that an engine has granted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// The engine's ID for the lease.
    pub id: Arc<str>,
    /// Time until the lease expires if it is not renewed.
    pub ttl: Duration,
}

/// A request to join the wait queue of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The resource to acquire.
    pub line: Resource,
    /// The ID that makes requests for this claim idempotent.
    pub id: ClaimId,
    /// The lease whose expiry removes the claim.
    pub lease: Lease,
    /// The access mode, which determines the members that block the claim.
    pub access: Access,
    /// Whether the claim stays in the queue if it is not admitted immediately.
    pub waits: bool,
    /// The initial payload that other clients see.
    pub payload: Arc<[u8]>,
}

/// A client-generated claim ID. It lets the client repeat a request whose outcome is unknown, and
/// remove a claim that may or may not exist.
///
/// If the engine [remembers IDs](super::WaitQueues::remembers_names), a claim may reuse the ID of a
/// finished claim on the same lease, once no request for that claim can still arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClaimId(u128);

impl ClaimId {
    /// Creates an ID from its numeric value.
    pub const fn new(number: u128) -> Self {
        Self(number)
    }

    /// Returns a random ID.
    #[doc(hidden)]
    pub fn random() -> Self {
        Self(rand::random())
    }

    /// Returns the following ID. Sequences from random 128-bit starts are too far apart to overlap.
    #[doc(hidden)]
    pub const fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }
}

/// Formats the ID as 32 hexadecimal digits.
impl fmt::Display for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}
