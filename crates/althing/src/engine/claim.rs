use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::access::Access;
use super::line::Resource;

/// A lease that an engine has granted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// What the engine calls it.
    pub id: Arc<str>,
    /// How long it lasts without being renewed.
    pub ttl: Duration,
}

/// Somebody wants a place in a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// Which line.
    pub line: Resource,
    /// Which claim.
    pub id: ClaimId,
    /// What its place hangs on.
    pub lease: Lease,
    /// Whom it waits for.
    pub access: Access,
    /// Whether it stays in the line if it has to wait.
    pub waits: bool,
    /// What its place says.
    pub payload: Arc<[u8]>,
}

/// The name of a claim, drawn by whoever makes it: so a request of which nobody knows whether it
/// arrived can be made again, and a place given up of which nobody knows whether it exists. Where
/// the engine [remembers names](super::WaitQueues::remembers_names), a claim may have that of one
/// on the same lease that has ended, if no request about it can arrive any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClaimId(u128);

impl ClaimId {
    /// The claim of this number.
    pub const fn new(number: u128) -> Self {
        Self(number)
    }

    /// One that nobody else has.
    pub(crate) fn random() -> Self {
        Self(rand::random())
    }

    /// The one after this. Whoever has drawn one has those after it to themselves as well: two who
    /// draw are too far apart to meet.
    pub(crate) const fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }
}

/// 32 hexadecimal digits.
impl fmt::Display for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}
