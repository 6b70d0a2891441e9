//! Reads that check the caller's permissions.

use super::authorize::{AccessRequest, authorize};
use super::{Principal, Role, User};
use crate::keyspace::Keyspace;
use crate::{
    EventRef, Key, KeyRange, Lease, Range, RangeReply, Rejection, Snapshot, Txn, TxnReply,
};

/// Read access to a state for one principal. Each read is authorized against the state that it
/// reads, so permissions cannot change in between.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    state: &'a Snapshot,
    principal: &'a Principal,
}

impl Keyspace {
    /// Returns a view that checks each read against the permissions of `principal`.
    pub const fn view<'a>(&'a self, principal: &'a Principal) -> View<'a> {
        self.state.view(principal)
    }

    /// Returns all writes from `revision` on, if `principal` may read all of `range`. The caller
    /// must filter out the keys outside `range`.
    ///
    /// # Errors
    /// The permission is denied, or `revision` is compacted ([`Rejection::Compacted`]).
    pub fn watch_events_since<'a>(
        &'a self,
        principal: &Principal,
        range: &KeyRange,
        revision: i64,
    ) -> Result<impl Iterator<Item = EventRef<'a>>, Rejection> {
        authorize(&self.state, principal, AccessRequest::Watch(range))?;
        self.events_since(revision)
    }
}

impl Snapshot {
    /// Returns a view that checks each read against the permissions of `principal`.
    pub const fn view<'a>(&'a self, principal: &'a Principal) -> View<'a> {
        View { state: self, principal }
    }
}

impl<'a> View<'a> {
    /// Checks the principal's permission for a request without executing it.
    ///
    /// # Errors
    /// The permission is denied.
    pub fn authorize(&self, request: AccessRequest<'_>) -> Result<(), Rejection> {
        authorize(self.state, self.principal, request)
    }

    /// Reads a range like [`Keyspace::range`].
    ///
    /// # Errors
    /// The permission is denied, or [`Keyspace::range`] fails.
    pub fn range(&self, range: &Range) -> Result<RangeReply, Rejection> {
        self.authorize(AccessRequest::Range(range))?;
        self.state.range(range)
    }

    /// Runs a read-only transaction like [`Keyspace::read_txn`].
    ///
    /// # Errors
    /// The permission is denied, or [`Keyspace::read_txn`] fails.
    ///
    /// # Panics
    /// The transaction is not read-only.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnReply, Rejection> {
        self.authorize(AccessRequest::ReadTxn(txn))?;
        self.state.read_txn(txn)
    }

    /// Returns the keys attached to a lease in ascending order, or `None` if the lease does not
    /// exist.
    ///
    /// # Errors
    /// The principal may not read all of the keys.
    pub fn lease_keys(&self, id: i64) -> Result<Option<Vec<Key>>, Rejection> {
        self.authorize(AccessRequest::LeaseTime { id, keys: true })?;
        Ok(self.state.leases.get(&id).map(|lease: &Lease| lease.keys().cloned().collect()))
    }

    /// Returns all lease IDs in ascending order.
    ///
    /// # Errors
    /// The principal is not authenticated.
    pub fn leases(&self) -> Result<Vec<i64>, Rejection> {
        self.authorize(AccessRequest::ClusterInfo)?;
        Ok(self.state.leases.keys().copied().collect())
    }

    /// Looks up a user by name.
    ///
    /// # Errors
    /// The permission is denied, or the user does not exist.
    pub fn user(&self, name: &str) -> Result<&'a User, Rejection> {
        self.authorize(AccessRequest::User(name))?;
        self.state.auth.user(name).ok_or(Rejection::UserNotFound)
    }

    /// Looks up a role by name.
    ///
    /// # Errors
    /// The permission is denied, or the role does not exist.
    pub fn role(&self, name: &str) -> Result<&'a Role, Rejection> {
        self.authorize(AccessRequest::Role(name))?;
        self.state.auth.role(name).ok_or(Rejection::RoleNotFound)
    }
}
