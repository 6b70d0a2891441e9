//! The replicated state of one lease.

use imbl::{OrdMap, OrdSet};

use crate::Key;
use crate::digest::Digest;

/// Maximum lease TTL in seconds. This is etcd's limit, about 285 years.
pub const LEASE_SECONDS_MAX: i64 = 9_000_000_000;

/// Maximum number of leases in one expire or checkpoint command.
pub const LEASES_PER_COMMAND_MAX: usize = 1024;

/// A lease. Its attached keys are deleted when it expires or is revoked.
///
/// This state is replicated and contains no clock readings. Only the leader's
/// [`LeaseTimers`](crate::LeaseTimers) tracks elapsed time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    ttl: i64,
    remaining: i64,
    keys: OrdSet<Key>,
}

/// All leases by ID.
pub(crate) type Leases = OrdMap<i64, Lease>;

/// Memory used by a lease without its keys, in bytes.
pub(crate) const LEASE_SIZE: u64 = (size_of::<(i64, Lease)>() as u64) * 3 / 2;
/// Memory used per attached key in bytes, excluding the key bytes shared with the store.
pub(crate) const ATTACHED_KEY_SIZE: u64 = (size_of::<Key>() as u64) * 3 / 2;

impl Lease {
    /// Creates a lease. `ttl` and `remaining` are in seconds.
    pub(crate) const fn new(ttl: i64, remaining: i64, keys: OrdSet<Key>) -> Self {
        Self { ttl, remaining, keys }
    }

    /// Returns the granted TTL in seconds, at least 1.
    pub const fn ttl(&self) -> i64 {
        self.ttl
    }

    /// Returns the remaining seconds at the last checkpoint, or the full TTL if there was none.
    pub const fn remaining(&self) -> i64 {
        self.remaining
    }

    /// Returns the attached keys in ascending order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Key> {
        self.keys.iter()
    }

    /// Returns the smallest and the largest attached key.
    pub(crate) fn key_bounds(&self) -> Option<(&Key, &Key)> {
        Some((self.keys.get_min()?, self.keys.get_max()?))
    }

    pub(crate) const fn checkpoint(&mut self, remaining: i64) {
        self.remaining = remaining;
    }

    pub(crate) fn attach(&mut self, key: Key) {
        self.keys.insert(key);
    }

    pub(crate) fn detach(&mut self, key: &Key) {
        self.keys.remove(key);
    }

    pub(crate) fn into_keys(self) -> OrdSet<Key> {
        self.keys
    }

    /// Hashes the lease without its keys, because each key's version already includes its lease ID.
    pub(crate) fn hash_into(&self, id: i64, digest: &mut Digest) {
        digest.write_i64(id);
        digest.write_i64(self.ttl);
        digest.write_i64(self.remaining);
    }
}
