//! The stored users and roles, with their size limits.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use althing_core::codec::Writer;
use imbl::OrdMap;

use super::spans::Spans;
use super::{Access, Grant, encode_role, encode_user};
use crate::digest::Digest;
use crate::{Key, KeyRange};

/// The name of the role with full access, and of the user that must exist to enable authentication.
pub const ROOT: &str = "root";

/// Users, roles, and whether authentication is enabled. Identical on all nodes at the same index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    pub(super) is_enabled: bool,
    pub(super) revision: u64,
    users: OrdMap<Arc<str>, User>,
    roles: OrdMap<Arc<str>, Role>,
    /// Approximate size of all users and roles in bytes.
    size: usize,
    /// Whether a user or role larger than `ENTRY_SIZE_MAX` was stored.
    has_oversize: bool,
}

/// A user: a password hash and a set of roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub(super) password: Option<PasswordHash>,
    pub(super) since: u64,
    pub(super) roles: BTreeSet<Arc<str>>,
}

/// A role: a set of permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The permissions, by start key and range end.
    grants: BTreeMap<(Key, Key), Access>,
    /// The readable and writable key intervals, derived from `grants`.
    pub(super) reads: Spans,
    pub(super) writes: Spans,
}

/// A password hash, opaque to the keyspace. `Debug` output hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash(Arc<str>);

impl PasswordHash {
    /// Wraps a hash that the server computed.
    pub fn new(hash: impl Into<Arc<str>>) -> Self {
        Self(hash.into())
    }

    /// Returns the hash text. Do not log it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(hidden)")
    }
}

impl Default for AuthState {
    fn default() -> Self {
        let users = OrdMap::new();
        let roles = OrdMap::new();
        Self { is_enabled: false, revision: 1, users, roles, size: 0, has_oversize: false }
    }
}

impl AuthState {
    /// Returns whether authentication is enabled. If not, every client has full access.
    pub const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns the auth revision. It starts at 1 and increases by one with each change.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Looks up a user by name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Looks up a role by name.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }

    /// Returns all user names in ascending order.
    pub fn user_names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.users.iter().map(|(name, _)| name.as_ref())
    }

    /// Returns all role names in ascending order.
    pub fn role_names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.roles.iter().map(|(name, _)| name.as_ref())
    }

    /// Creates a state without users or roles, to be filled from a snapshot.
    pub fn from_parts(is_enabled: bool, revision: u64) -> Self {
        Self { is_enabled, revision, ..Self::default() }
    }

    /// Adds or replaces a user. Returns whether the user is new.
    pub fn set_user(&mut self, name: Arc<str>, user: User) -> bool {
        let is_new = self.remove_user(&name).is_none();
        let size = user_size(&name, &user);
        self.size += size;
        self.has_oversize |= size > ENTRY_SIZE_MAX;
        self.users.insert(name, user);
        is_new
    }

    /// Removes and returns a user.
    pub(super) fn remove_user(&mut self, name: &str) -> Option<(Arc<str>, User)> {
        let (name, user) = self.users.remove_with_key(name)?;
        self.size -= user_size(&name, &user);
        Some((name, user))
    }

    /// Adds or replaces a role. Returns whether the role is new.
    pub fn set_role(&mut self, name: Arc<str>, role: Role) -> bool {
        let is_new = self.remove_role(&name).is_none();
        let size = role_size(&name, &role);
        self.size += size;
        self.has_oversize |= size > ENTRY_SIZE_MAX;
        self.roles.insert(name, role);
        is_new
    }

    /// Removes and returns a role.
    pub(super) fn remove_role(&mut self, name: &str) -> Option<(Arc<str>, Role)> {
        let (name, role) = self.roles.remove_with_key(name)?;
        self.size -= role_size(&name, &role);
        Some((name, role))
    }

    /// Returns whether the total size or a single user or role exceeds its limit.
    pub const fn is_oversize(&self) -> bool {
        self.has_oversize || self.size > SIZE_MAX
    }

    /// Returns the users in ascending order of name.
    pub fn all_users(&self) -> impl Iterator<Item = (&Arc<str>, &User)> {
        self.users.iter()
    }

    /// Returns the roles in ascending order of name.
    pub fn all_roles(&self) -> impl Iterator<Item = (&Arc<str>, &Role)> {
        self.roles.iter()
    }

    /// Hashes the state. The default state adds nothing to the hash.
    pub(crate) fn hash_into(&self, digest: &mut Digest) {
        if *self == Self::default() {
            return;
        }
        digest.write_u64(self.revision << 1 | u64::from(self.is_enabled));
        let mut buffer = Vec::new();
        for (name, user) in &self.users {
            encode_user(name, user, &mut Writer(&mut buffer));
        }
        digest.write_bytes(&buffer);
        buffer.clear();
        for (name, role) in &self.roles {
            encode_role(name, role, &mut Writer(&mut buffer));
        }
        digest.write_bytes(&buffer);
    }
}

/// Maximum total size of users and roles in bytes.
const SIZE_MAX: usize = 16 << 20;
/// Maximum size of one user or role in bytes, so that it fits into a snapshot record.
const ENTRY_SIZE_MAX: usize = 1 << 20;
/// Fixed overhead of a user, role or permission in bytes.
const ENTRY_OVERHEAD: usize = 128;

fn user_size(name: &str, user: &User) -> usize {
    let password = user.password.as_ref().map_or(0, |hash| hash.expose().len());
    let roles = user.roles.iter().map(|role| ENTRY_OVERHEAD + role.len());
    ENTRY_OVERHEAD + name.len() + password + roles.sum::<usize>()
}

/// Counts the keys of a permission three times: in `grants`, `reads` and `writes`.
fn role_size(name: &str, role: &Role) -> usize {
    let keys = role.grants.keys().map(|(key, end)| 3 * (key.len() + end.len()) + ENTRY_OVERHEAD);
    ENTRY_OVERHEAD + name.len() + keys.sum::<usize>()
}

impl User {
    /// Creates a user from its stored fields.
    pub const fn from_parts(
        password: Option<PasswordHash>,
        since: u64,
        roles: BTreeSet<Arc<str>>,
    ) -> Self {
        Self { password, since, roles }
    }

    /// Returns the password hash, or `None` for a user who can only authenticate with a
    /// certificate.
    pub const fn password(&self) -> Option<&PasswordHash> {
        self.password.as_ref()
    }

    /// Returns the auth revision at which the user was added or the password last changed.
    pub const fn password_revision(&self) -> u64 {
        self.since
    }

    /// Returns the user's roles in ascending order.
    pub fn roles(&self) -> impl ExactSizeIterator<Item = &str> {
        self.roles.iter().map(AsRef::as_ref)
    }

    /// Returns whether the user has the role.
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.contains(role)
    }
}

impl Role {
    /// Returns the role's permissions in key order.
    pub fn grants(&self) -> impl ExactSizeIterator<Item = Grant> {
        self.grants.iter().map(|((key, range_end), access)| Grant {
            key: key.clone(),
            range_end: range_end.clone(),
            access: *access,
        })
    }

    /// Creates a role with these permissions.
    pub fn of(grants: impl IntoIterator<Item = Grant>) -> Self {
        let mut role = Self::default();
        for Grant { key, range_end, access } in grants {
            role.grants.insert((key, range_end), access);
        }
        role.rebuild_spans();
        role
    }

    /// Adds a permission, or replaces the one on the same range.
    pub(super) fn grant(&mut self, grant: Grant) {
        self.grants.insert((grant.key, grant.range_end), grant.access);
        self.rebuild_spans();
    }

    /// Removes a permission. Returns whether it existed.
    pub(super) fn revoke(&mut self, key: &Key, range_end: &Key) -> bool {
        let was_there = self.grants.remove(&(key.clone(), range_end.clone())).is_some();
        self.rebuild_spans();
        was_there
    }

    fn rebuild_spans(&mut self) {
        let ranges_of = |allows: fn(Access) -> bool| {
            let allowing = self.grants.iter().filter(|(_, access)| allows(**access));
            // An empty range grants nothing.
            let ranges: Vec<KeyRange> = allowing
                .filter_map(|((key, end), _)| KeyRange::new(key.clone(), end.clone()))
                .collect();
            Spans::of(&ranges)
        };
        (self.reads, self.writes) = (ranges_of(Access::reads), ranges_of(Access::writes));
    }
}
