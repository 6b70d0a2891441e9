//! Commands that change users and roles, and how they are applied.

use std::sync::Arc;

use althing_core::codec::Writer;

use super::state::User;
use super::{AuthState, Grant, PasswordHash, ROOT, Role, encode_change};
use crate::keyspace::Keyspace;
use crate::{Key, Rejection, Reply};

/// A change to users, roles or the authentication switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthChange {
    /// Enables authentication. Requires a user `root` with the role `root`.
    Enable,
    /// Disables authentication, which gives every client full access.
    Disable,
    /// Adds a user.
    UserAdd {
        /// The user name. Must not be empty.
        name: Arc<str>,
        /// The password hash, or `None` for a user without a password.
        password: Option<PasswordHash>,
    },
    /// Deletes a user.
    UserDelete {
        /// The user name.
        name: Arc<str>,
    },
    /// Changes a user's password, which invalidates the user's tokens.
    UserPassword {
        /// The user name.
        name: Arc<str>,
        /// The hash of the new password.
        password: PasswordHash,
    },
    /// Grants a role to a user.
    UserGrantRole {
        /// The user name.
        name: Arc<str>,
        /// The role name.
        role: Arc<str>,
    },
    /// Revokes a role from a user.
    UserRevokeRole {
        /// The user name.
        name: Arc<str>,
        /// The role name.
        role: Arc<str>,
    },
    /// Adds a role without permissions.
    RoleAdd {
        /// The role name. Must not be empty.
        name: Arc<str>,
    },
    /// Deletes a role and revokes it from all users.
    RoleDelete {
        /// The role name.
        name: Arc<str>,
    },
    /// Grants a permission to a role. Replaces an existing permission on the same range.
    RoleGrant {
        /// The role name.
        name: Arc<str>,
        /// The permission to grant.
        grant: Grant,
    },
    /// Revokes a permission from a role.
    RoleRevoke {
        /// The role name.
        name: Arc<str>,
        /// The start key of the permission.
        key: Key,
        /// The range end of the permission.
        range_end: Key,
    },
}

/// Records a successful authentication and the token issued for it. The log holds only the token's
/// digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignIn {
    /// The user name.
    pub name: Arc<str>,
    /// The value of [`User::password_revision`] when the password was checked.
    pub since: u64,
    /// The hash that identifies the token.
    pub token_digest: [u8; 32],
    /// The issue time in Unix seconds, by the clock of the server that checked the password.
    pub issued_seconds: u64,
}

impl Keyspace {
    /// Returns the users, the roles, and whether authentication is enabled.
    pub fn auth(&self) -> &AuthState {
        &self.state.auth
    }

    pub(crate) fn change_auth(&mut self, change: AuthChange) -> Result<Reply, Rejection> {
        let mut buffer = Vec::new();
        encode_change(&change, &mut Writer(&mut buffer));
        let mut auth = AuthState::clone(&self.state.auth);
        if auth.change(change)? {
            auth.revision += 1;
            self.update_hash(|digest| digest.write_bytes(&buffer));
            self.state.auth = Arc::new(auth);
        }
        Ok(Reply::Auth { revision: self.revision() })
    }

    /// Accepts the sign-in only if the password has not changed since it was checked.
    pub(crate) fn sign_in(&self, sign_in: SignIn) -> Result<Reply, Rejection> {
        if !self.state.auth.is_enabled {
            return Err(Rejection::AuthNotEnabled);
        }
        match self.state.auth.user(&sign_in.name) {
            Some(user) if user.since == sign_in.since && user.password.is_some() => {
                Ok(Reply::SignIn { sign_in, revision: self.revision() })
            }
            _ => Err(Rejection::AuthFailed),
        }
    }
}

impl AuthState {
    /// Applies a change. Returns whether the state changed.
    fn change(&mut self, change: AuthChange) -> Result<bool, Rejection> {
        let is_changed = match change {
            AuthChange::Enable => self.enable()?,
            AuthChange::Disable => std::mem::replace(&mut self.is_enabled, false),
            AuthChange::UserAdd { name, password } => self.add_user(name, password)?,
            AuthChange::UserDelete { name } => {
                self.reject_root_removal(name.as_ref() == ROOT)?;
                self.remove_user(&name).ok_or(Rejection::UserNotFound)?;
                true
            }
            AuthChange::UserPassword { name, password } => {
                let since = self.revision + 1;
                self.update_user(&name, |user| {
                    (user.password, user.since) = (Some(password), since);
                    Ok(true)
                })?
            }
            AuthChange::UserGrantRole { name, role } => self.grant_role(&name, role)?,
            AuthChange::UserRevokeRole { name, role } => {
                self.reject_root_removal(name.as_ref() == ROOT && role.as_ref() == ROOT)?;
                self.update_user(&name, |user| match user.roles.remove(&role) {
                    true => Ok(true),
                    false => Err(Rejection::RoleNotGranted),
                })?
            }
            AuthChange::RoleAdd { name } => self.add_role(name)?,
            AuthChange::RoleDelete { name } => self.delete_role(&name)?,
            AuthChange::RoleGrant { name, grant } => {
                self.update_role(&name, |role| {
                    role.grant(grant);
                    Ok(())
                })?;
                true
            }
            AuthChange::RoleRevoke { name, key, range_end } => {
                self.update_role(&name, |role| match role.revoke(&key, &range_end) {
                    true => Ok(()),
                    false => Err(Rejection::PermissionNotGranted),
                })?;
                true
            }
        };
        if self.is_oversize() { Err(Rejection::NoSpace) } else { Ok(is_changed) }
    }

    fn enable(&mut self) -> Result<bool, Rejection> {
        if self.is_enabled {
            return Ok(false);
        }
        let root = self.user(ROOT).ok_or(Rejection::RootUserMissing)?;
        if !root.has_role(ROOT) {
            return Err(Rejection::RootRoleMissing);
        }
        self.is_enabled = true;
        Ok(true)
    }

    /// Rejects the removal of root while authentication is enabled, because only root can disable
    /// it.
    const fn reject_root_removal(&self, is_root: bool) -> Result<(), Rejection> {
        if self.is_enabled && is_root { Err(Rejection::InvalidAuthManagement) } else { Ok(()) }
    }

    fn add_user(
        &mut self,
        name: Arc<str>,
        password: Option<PasswordHash>,
    ) -> Result<bool, Rejection> {
        if name.is_empty() {
            return Err(Rejection::UserEmpty);
        }
        if self.user(&name).is_some() {
            return Err(Rejection::UserExists);
        }
        let user = User::from_parts(password, self.revision + 1, Default::default());
        Ok(self.set_user(name, user))
    }

    fn grant_role(&mut self, name: &str, role: Arc<str>) -> Result<bool, Rejection> {
        if self.user(name).is_none() {
            return Err(Rejection::UserNotFound);
        }
        // The role `root` is built in and can be granted without being added.
        if role.as_ref() != ROOT && self.role(&role).is_none() {
            return Err(Rejection::RoleNotFound);
        }
        self.update_user(name, |user| Ok(user.roles.insert(role)))
    }

    fn add_role(&mut self, name: Arc<str>) -> Result<bool, Rejection> {
        if name.is_empty() {
            return Err(Rejection::RoleEmpty);
        }
        if self.role(&name).is_some() {
            return Err(Rejection::RoleExists);
        }
        Ok(self.set_role(name, Role::default()))
    }

    fn delete_role(&mut self, name: &str) -> Result<bool, Rejection> {
        self.reject_root_removal(name == ROOT)?;
        self.remove_role(name).ok_or(Rejection::RoleNotFound)?;
        let holders = self.all_users().filter(|(_, user)| user.has_role(name));
        let holders: Vec<Arc<str>> = holders.map(|(name, _)| Arc::clone(name)).collect();
        for holder in holders {
            self.update_user(&holder, |user| Ok(user.roles.remove(name)))?;
        }
        Ok(true)
    }

    fn update_user(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut User) -> Result<bool, Rejection>,
    ) -> Result<bool, Rejection> {
        let (name, mut user) = self.remove_user(name).ok_or(Rejection::UserNotFound)?;
        let is_changed = change(&mut user)?;
        self.set_user(name, user);
        Ok(is_changed)
    }

    fn update_role(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Role) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let (name, mut role) = self.remove_role(name).ok_or(Rejection::RoleNotFound)?;
        change(&mut role)?;
        self.set_role(name, role);
        Ok(())
    }
}
