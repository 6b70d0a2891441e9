//! The permission check that every request passes through.

use std::sync::Arc;

use althing_core::codec::DecodeError;
use bytes::Bytes;

use super::spans::Spans;
use super::state::User;
use super::{AuthState, Principal, ROOT, Role};
use crate::keyspace::Keyspace;
use crate::{
    Command, Compare, DeleteRange, Key, KeyRange, Operation, Put, Range, Rejection, Snapshot, Txn,
};

/// A request whose permission is checked. A request without a variant here cannot be authorized.
#[derive(Clone, Copy, Debug)]
pub enum AccessRequest<'a> {
    /// A write through the log.
    Command(&'a Command),
    /// A read of a key range.
    Range(&'a Range),
    /// A read-only transaction.
    ReadTxn(&'a Txn),
    /// A watch on a key range.
    Watch(&'a KeyRange),
    /// A query of a lease's existence and remaining TTL.
    LeaseTime {
        /// The lease ID.
        id: i64,
        /// Whether the query also lists the attached keys.
        keys: bool,
    },
    /// A keep-alive, which extends a lease and its attached keys.
    LeaseRenew {
        /// The lease ID.
        id: i64,
    },
    /// A query of a user's roles.
    User(&'a str),
    /// A query of a role's permissions.
    Role(&'a str),
    /// A query that every user may make: lease IDs, member addresses and member status.
    ClusterInfo,
    /// Administration of servers, members and users. Requires the role `root`.
    Administer,
}

/// A command with the principal that is authorized to issue it. Servers propose only these.
#[derive(Clone, Copy, Debug)]
pub struct AuthorizedCommand<'a> {
    principal: &'a Principal,
    command: &'a Command,
}

impl AuthorizedCommand<'_> {
    /// Appends the principal and the command to `buffer`. [`Keyspace::apply`] checks the permission
    /// again.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        self.command.encode_with_principal(self.principal, buffer);
    }

    /// Decodes the output of [`Self::encode`] and checks the permission.
    ///
    /// # Errors
    /// The bytes are malformed, or the permission is denied.
    pub(crate) fn decode(state: &Snapshot, bytes: &Bytes) -> Result<Command, Rejection> {
        let malformed = |error: DecodeError| Rejection::Malformed(error);
        let (principal, command) = Command::decode_with_principal(bytes).map_err(malformed)?;
        authorize(state, &principal, AccessRequest::Command(&command))?;
        Ok(command)
    }
}

impl Keyspace {
    /// Checks that `principal` may propose `command` in the current state. The check is repeated
    /// when the command is applied.
    ///
    /// # Errors
    /// The principal is not authenticated or lacks the permission.
    pub fn authorize<'a>(
        &self,
        principal: &'a Principal,
        command: &'a Command,
    ) -> Result<AuthorizedCommand<'a>, Rejection> {
        authorize(&self.state, principal, AccessRequest::Command(command))?;
        Ok(AuthorizedCommand { principal, command })
    }
}

/// Checks that `principal` may make the request. All permission decisions are made here.
pub(crate) fn authorize(
    state: &Snapshot,
    principal: &Principal,
    request: AccessRequest<'_>,
) -> Result<(), Rejection> {
    let is_internal =
        matches!(request, AccessRequest::Command(command) if is_server_command(command));
    let permissions = match principal {
        Principal::Server => {
            let may = is_internal
                || matches!(
                    request,
                    AccessRequest::Command(Command::Compact { .. } | Command::Alarm { .. })
                );
            return if may { Ok(()) } else { Err(Rejection::PermissionDenied) };
        }
        Principal::Anonymous | Principal::User { .. } if is_internal => {
            return Err(Rejection::PermissionDenied);
        }
        Principal::Anonymous | Principal::User { .. } if !state.auth.is_enabled => return Ok(()),
        Principal::Anonymous => return Err(Rejection::UserEmpty),
        Principal::User { name, since } => Permissions::of(&state.auth, name, *since)?,
    };
    let may = permissions.is_root || permissions.allows(state, request);
    if may { Ok(()) } else { Err(Rejection::PermissionDenied) }
}

/// Returns whether only servers issue this command. Logs from before authentication existed store
/// it without a principal, and it is then attributed to the server.
pub(crate) const fn is_server_command(command: &Command) -> bool {
    match command {
        Command::PublishMember(_)
        | Command::LeaseExpire { .. }
        | Command::LeaseCheckpoint { .. }
        | Command::SignIn(_) => true,
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::LargeTxn(_)
        | Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::Auth(_)
        | Command::Alarm { .. } => false,
    }
}

/// The effective permissions of one user.
struct Permissions<'a> {
    user: &'a User,
    name: &'a str,
    is_root: bool,
    reads: Vec<&'a Spans>,
    writes: Vec<&'a Spans>,
}

impl<'a> Permissions<'a> {
    fn of(auth: &'a AuthState, name: &'a Arc<str>, since: u64) -> Result<Self, Rejection> {
        let user = match auth.user(name) {
            Some(user) if since == 0 || user.password_revision() == since => user,
            None if since == 0 => return Err(Rejection::PermissionDenied),
            Some(_) | None => return Err(Rejection::InvalidAuthToken),
        };
        let roles = || user.roles().filter_map(|role| auth.role(role));
        Ok(Self {
            user,
            name,
            is_root: user.has_role(ROOT),
            reads: roles().map(|role: &Role| &role.reads).collect(),
            writes: roles().map(|role: &Role| &role.writes).collect(),
        })
    }

    fn allows(&self, state: &Snapshot, request: AccessRequest<'_>) -> bool {
        match request {
            AccessRequest::Command(command) => self.allows_command(state, command),
            AccessRequest::Range(Range { key, range_end, .. }) => self.may_read(key, range_end),
            AccessRequest::ReadTxn(txn) => self.allows_txn(state, txn),
            AccessRequest::Watch(range) => Spans::cover(&self.reads, range),
            AccessRequest::LeaseTime { keys: false, .. } | AccessRequest::ClusterInfo => true,
            AccessRequest::LeaseTime { id, keys: true } => {
                self.covers_lease_keys(state, id, &self.reads)
            }
            AccessRequest::LeaseRenew { id } => self.covers_lease_keys(state, id, &self.writes),
            AccessRequest::User(name) => name == self.name,
            AccessRequest::Role(name) => self.user.has_role(name),
            AccessRequest::Administer => false,
        }
    }

    fn allows_command(&self, state: &Snapshot, command: &Command) -> bool {
        match command {
            Command::Put(put) => self.may_put(state, put),
            Command::DeleteRange(delete) => self.may_delete(delete),
            Command::Txn(txn) | Command::LargeTxn(txn) => self.allows_txn(state, txn),
            Command::LeaseGrant { .. } => true,
            // Revoking a lease deletes its keys.
            Command::LeaseRevoke { id } => self.covers_lease_keys(state, *id, &self.writes),
            Command::Auth(_)
            | Command::Compact { .. }
            | Command::PublishMember(_)
            | Command::LeaseExpire { .. }
            | Command::LeaseCheckpoint { .. }
            | Command::SignIn(_)
            | Command::Alarm { .. } => false,
        }
    }

    /// Checks the comparisons and both branches, regardless of which branch runs.
    fn allows_txn(&self, state: &Snapshot, txn: &Txn) -> bool {
        let compared = |Compare { key, range_end, .. }: &Compare| self.may_read(key, range_end);
        let done = |operation: &Operation| match operation {
            Operation::Range(Range { key, range_end, .. }) => self.may_read(key, range_end),
            Operation::Put(put) => self.may_put(state, put),
            Operation::DeleteRange(delete) => self.may_delete(delete),
            Operation::Txn(txn) => self.allows_txn(state, txn),
        };
        txn.compare.iter().all(compared) && txn.success.iter().chain(&txn.failure).all(done)
    }

    fn may_put(&self, state: &Snapshot, put: &Put) -> bool {
        let Put { key, lease, prev_kv, .. } = put;
        let one = Key::default();
        self.may_write(key, &one)
            && (!prev_kv || self.may_read(key, &one))
            // A client that attaches a key to a lease can end the lease, and with it the keys that
            // are already attached.
            && (*lease == 0 || self.covers_lease_keys(state, *lease, &self.writes))
    }

    fn may_delete(&self, delete: &DeleteRange) -> bool {
        let DeleteRange { key, range_end, prev_kv } = delete;
        self.may_write(key, range_end) && (!prev_kv || self.may_read(key, range_end))
    }

    fn may_read(&self, key: &Key, range_end: &Key) -> bool {
        covers(&self.reads, key, range_end)
    }

    fn may_write(&self, key: &Key, range_end: &Key) -> bool {
        covers(&self.writes, key, range_end)
    }

    /// Returns whether `spans` cover every key that is attached to the lease.
    fn covers_lease_keys(&self, state: &Snapshot, lease: i64, spans: &[&Spans]) -> bool {
        let Some(lease) = state.leases.get(&lease) else { return true };
        let Some((first, last)) = lease.key_bounds() else { return true };
        let one = Key::default();
        // Fast path for leases with many keys: one grant usually covers all from first to last.
        let is_covered_whole = covers(spans, first, last) && covers(spans, last, &one);
        is_covered_whole || lease.keys().all(|key| covers(spans, key, &one))
    }
}

/// Returns whether `spans` cover the range. An empty range is never covered.
fn covers(spans: &[&Spans], key: &Key, range_end: &Key) -> bool {
    let range = KeyRange::new(key.clone(), range_end.clone());
    range.is_some_and(|range| Spans::cover(spans, &range))
}
