//! Applies the lease commands: grant, revoke, expire and checkpoint.

use imbl::OrdSet;

use crate::keyspace::Keyspace;
use crate::lease::{ATTACHED_KEY_SIZE, LEASE_SIZE, Lease};
use crate::planted::{Bug, planted};
use crate::txn::Transaction;
use crate::{Key, Rejection, Reply};

impl Keyspace {
    /// Looks up a lease by ID.
    pub fn lease(&self, id: i64) -> Option<&Lease> {
        self.state.leases.get(&id)
    }

    /// Returns all leases in ascending order of ID.
    pub fn leases(&self) -> impl ExactSizeIterator<Item = (i64, &Lease)> {
        self.state.leases.iter().map(|(id, lease)| (*id, lease))
    }

    pub(crate) fn grant_lease(&mut self, id: i64, ttl: i64) -> Result<Reply, Rejection> {
        if self.state.leases.contains_key(&id) {
            return Err(Rejection::LeaseExists);
        }
        let ttl = ttl.max(1);
        self.insert_lease(id, ttl, ttl);
        self.update_hash(|digest| Lease::new(ttl, ttl, OrdSet::new()).hash_into(id, digest));
        Ok(Reply::LeaseGrant { id, ttl, revision: self.revision() })
    }

    pub(crate) fn revoke_lease(&mut self, id: i64) -> Result<Reply, Rejection> {
        if !self.remove_lease(id) {
            return Err(Rejection::LeaseNotFound);
        }
        Ok(Reply::LeaseRevoke { id, revision: self.revision() })
    }

    pub(crate) fn expire_leases(&mut self, ids: Vec<i64>) -> Reply {
        for id in &ids {
            self.remove_lease(*id);
        }
        Reply::LeaseExpire { ids }
    }

    pub(crate) fn checkpoint_leases(&mut self, remaining: Vec<(i64, i64)>) -> Reply {
        for (id, seconds) in &remaining {
            let Some(lease) = self.state.leases.get_mut(id) else { continue };
            lease.checkpoint((*seconds).clamp(1, lease.ttl()));
            let checkpointed = lease.remaining();
            self.update_hash(|digest| {
                digest.write_i64(*id);
                digest.write_i64(checkpointed);
            });
        }
        Reply::LeaseCheckpoint { remaining }
    }

    /// Inserts a new lease without attached keys. The ID must be unused.
    pub(crate) fn insert_lease(&mut self, id: i64, ttl: i64, remaining: i64) {
        self.size += LEASE_SIZE;
        self.state.leases.insert(id, Lease::new(ttl, remaining, OrdSet::new()));
    }

    /// Removes the lease and deletes its keys. Returns whether it existed.
    fn remove_lease(&mut self, id: i64) -> bool {
        let Some(lease) = self.state.leases.remove(&id) else { return false };
        self.size -= LEASE_SIZE;
        self.update_hash(|digest| {
            digest.write_i64(id);
            digest.write_i64(0);
        });
        let keys = lease.into_keys();
        self.size -= ATTACHED_KEY_SIZE * keys.len() as u64;
        if planted(Bug::KeepsLeasedKeys) {
            return true;
        }
        Transaction::delete_all(self, keys);
        true
    }

    /// Moves `key` from lease `before` to lease `now`. Zero means no lease. Lease `before` may
    /// already be removed.
    pub(crate) fn move_key_between_leases(&mut self, key: &Key, before: i64, now: i64) {
        if before == now {
            return;
        }
        if let Some(lease) = self.state.leases.get_mut(&before) {
            lease.detach(key);
            self.size -= ATTACHED_KEY_SIZE;
        }
        if let Some(lease) = self.state.leases.get_mut(&now) {
            lease.attach(key.clone());
            self.size += ATTACHED_KEY_SIZE;
        }
    }
}
