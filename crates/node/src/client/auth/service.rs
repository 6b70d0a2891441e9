//! Handlers of the Auth service.

use std::sync::Arc;

use althing_etcd_api::authpb::{self, permission::Type};
use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{
    Access, AccessRequest, AuthChange, Command, Grant, PasswordHash, Principal, Rejection, Reply,
    SignIn,
};
use althing_replication::runtime::tls::unix_seconds;
use pb::auth_server::Auth;
use tonic::Status;
use zeroize::Zeroizing;

use super::super::credentials::Credentials;
use super::super::{Api, convert, status};
use crate::client::grpc::service;
use crate::metrics::Method;
use crate::tokens::new_token;

impl Api {
    /// Verifies a password and issues a token. An unknown user or a user without a password gets
    /// the same error as a wrong password, after the same time.
    pub(crate) async fn authenticate(
        &self,
        credentials: Credentials,
        mut message: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, Status> {
        let user = message.name.clone();
        let response = self
            .run_with_metrics(Method::Authenticate, async {
                let password = Zeroizing::new(std::mem::take(&mut message.password));
                self.handle.linearizable_barrier().await?;
                if !self.handle.is_auth_enabled() {
                    return Err(status::from_rejection(Rejection::AuthNotEnabled));
                }
                let known = self.handle.password_hash(&message.name);
                let hash = known.as_ref().map(|(hash, _)| hash.clone());
                let is_valid = self
                    .authenticator
                    .passwords
                    .verify(password, hash, credentials.address)
                    .await?;
                let (true, Some((_, since))) = (is_valid, known) else {
                    return Err(status::from_rejection(Rejection::AuthFailed));
                };
                let name: Arc<str> = message.name.into();
                let token = match self.authenticator.jwt() {
                    Some(jwt) => jwt.issue(&name, since, unix_seconds()).ok_or_else(|| {
                        Status::unknown("auth: token signing attempted with verify-only key")
                    })?,
                    None => self.issue_simple_token(name, since).await?,
                };
                Ok(pb::AuthenticateResponse { header: self.current_header(), token })
            })
            .await;
        self.audit.record(Method::Authenticate, Some(&user), response.as_ref().err());
        response
    }

    async fn issue_simple_token(&self, name: Arc<str>, since: u64) -> Result<String, Status> {
        let (token, token_digest) = new_token();
        let issued_seconds = unix_seconds();
        self.handle.replicate_token(SignIn { name, since, token_digest, issued_seconds }).await?;
        Ok(token)
    }

    /// Proposes a change to users or roles on behalf of the caller.
    async fn propose_auth_change(
        &self,
        caller: &Principal,
        change: AuthChange,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let applied = self.handle.propose(caller, Command::Auth(change)).await?;
        let Reply::Auth { revision } = applied.reply else {
            unreachable!("an auth command returns an auth reply");
        };
        Ok(Some(self.header(revision, applied.term)))
    }

    /// Hashes a new password. Checks the caller's permission first, because hashing is expensive.
    async fn hash_new_password(
        &self,
        caller: &Principal,
        password: String,
    ) -> Result<PasswordHash, Status> {
        let password = Zeroizing::new(password);
        self.handle.require_permission(caller, AccessRequest::Administer).await?;
        self.authenticator.passwords.hash(password).await
    }

    fn current_header(&self) -> Option<pb::ResponseHeader> {
        Some(self.header(self.handle.revision(), self.handle.replica.term()))
    }

    pub(crate) async fn auth_enable(
        &self,
        credentials: Credentials,
        _: pb::AuthEnableRequest,
    ) -> Result<pb::AuthEnableResponse, Status> {
        self.run_authenticated(Method::AuthEnable, &credentials, |caller| async move {
            let header = self.propose_auth_change(&caller, AuthChange::Enable).await?;
            Ok(pb::AuthEnableResponse { header })
        })
        .await
    }

    pub(crate) async fn auth_disable(
        &self,
        credentials: Credentials,
        _: pb::AuthDisableRequest,
    ) -> Result<pb::AuthDisableResponse, Status> {
        self.run_authenticated(Method::AuthDisable, &credentials, |caller| async move {
            let header = self.propose_auth_change(&caller, AuthChange::Disable).await?;
            Ok(pb::AuthDisableResponse { header })
        })
        .await
    }

    pub(crate) async fn auth_status(
        &self,
        credentials: Credentials,
        _: pb::AuthStatusRequest,
    ) -> Result<pb::AuthStatusResponse, Status> {
        // As in etcd 3.7, a client may ask whether it has to log in.
        self.run_authenticated(Method::AuthStatus, &credentials, |_| async move {
            self.handle.linearizable_barrier().await?;
            let (enabled, auth_revision) = self.handle.auth_status();
            Ok(pb::AuthStatusResponse { header: self.current_header(), enabled, auth_revision })
        })
        .await
    }

    pub(crate) async fn user_add(
        &self,
        credentials: Credentials,
        mut message: pb::AuthUserAddRequest,
    ) -> Result<pb::AuthUserAddResponse, Status> {
        self.run_authenticated(Method::UserAdd, &credentials, |caller| async move {
            let password = std::mem::take(&mut message.password);
            let has_none = message.options.as_ref().is_some_and(|options| options.no_password);
            let password = match has_none {
                true => None,
                false => Some(self.hash_new_password(&caller, password).await?),
            };
            let change = AuthChange::UserAdd { name: message.name.as_str().into(), password };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthUserAddResponse { header })
        })
        .await
    }

    pub(crate) async fn user_get(
        &self,
        credentials: Credentials,
        message: pb::AuthUserGetRequest,
    ) -> Result<pb::AuthUserGetResponse, Status> {
        self.run_authenticated(Method::UserGet, &credentials, |caller| async move {
            self.handle.linearizable_barrier().await?;
            let roles = self.handle.with_view(&caller, |view| {
                Ok(view.user(&message.name)?.roles().map(str::to_owned).collect())
            })?;
            Ok(pb::AuthUserGetResponse { header: self.current_header(), roles })
        })
        .await
    }

    pub(crate) async fn user_list(
        &self,
        credentials: Credentials,
        _: pb::AuthUserListRequest,
    ) -> Result<pb::AuthUserListResponse, Status> {
        self.run_authenticated(Method::UserList, &credentials, |caller| async move {
            self.handle.linearizable_barrier().await?;
            let users =
                |auth: &althing_keyspace::AuthState| auth.user_names().map(str::to_owned).collect();
            let users = self.handle.with_auth_state(&caller, users)?;
            Ok(pb::AuthUserListResponse { header: self.current_header(), users })
        })
        .await
    }

    pub(crate) async fn user_delete(
        &self,
        credentials: Credentials,
        message: pb::AuthUserDeleteRequest,
    ) -> Result<pb::AuthUserDeleteResponse, Status> {
        self.run_authenticated(Method::UserDelete, &credentials, |caller| async move {
            let change = AuthChange::UserDelete { name: message.name.as_str().into() };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthUserDeleteResponse { header })
        })
        .await
    }

    pub(crate) async fn user_change_password(
        &self,
        credentials: Credentials,
        mut message: pb::AuthUserChangePasswordRequest,
    ) -> Result<pb::AuthUserChangePasswordResponse, Status> {
        self.run_authenticated(Method::UserChangePassword, &credentials, |caller| async move {
            let password =
                self.hash_new_password(&caller, std::mem::take(&mut message.password)).await?;
            let change = AuthChange::UserPassword { name: message.name.as_str().into(), password };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthUserChangePasswordResponse { header })
        })
        .await
    }

    pub(crate) async fn user_grant_role(
        &self,
        credentials: Credentials,
        message: pb::AuthUserGrantRoleRequest,
    ) -> Result<pb::AuthUserGrantRoleResponse, Status> {
        self.run_authenticated(Method::UserGrantRole, &credentials, |caller| async move {
            let pb::AuthUserGrantRoleRequest { user, role } = message;
            let change = AuthChange::UserGrantRole { name: user.into(), role: role.into() };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthUserGrantRoleResponse { header })
        })
        .await
    }

    pub(crate) async fn user_revoke_role(
        &self,
        credentials: Credentials,
        message: pb::AuthUserRevokeRoleRequest,
    ) -> Result<pb::AuthUserRevokeRoleResponse, Status> {
        self.run_authenticated(Method::UserRevokeRole, &credentials, |caller| async move {
            let pb::AuthUserRevokeRoleRequest { name, role } = message;
            let change = AuthChange::UserRevokeRole { name: name.into(), role: role.into() };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthUserRevokeRoleResponse { header })
        })
        .await
    }

    pub(crate) async fn role_add(
        &self,
        credentials: Credentials,
        message: pb::AuthRoleAddRequest,
    ) -> Result<pb::AuthRoleAddResponse, Status> {
        self.run_authenticated(Method::RoleAdd, &credentials, |caller| async move {
            let change = AuthChange::RoleAdd { name: message.name.into() };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthRoleAddResponse { header })
        })
        .await
    }

    pub(crate) async fn role_get(
        &self,
        credentials: Credentials,
        message: pb::AuthRoleGetRequest,
    ) -> Result<pb::AuthRoleGetResponse, Status> {
        self.run_authenticated(Method::RoleGet, &credentials, |caller| async move {
            self.handle.linearizable_barrier().await?;
            let perm = self.handle.with_view(&caller, |view| {
                Ok(view.role(&message.role)?.grants().map(permission_to_proto).collect())
            })?;
            Ok(pb::AuthRoleGetResponse { header: self.current_header(), perm })
        })
        .await
    }

    pub(crate) async fn role_list(
        &self,
        credentials: Credentials,
        _: pb::AuthRoleListRequest,
    ) -> Result<pb::AuthRoleListResponse, Status> {
        self.run_authenticated(Method::RoleList, &credentials, |caller| async move {
            self.handle.linearizable_barrier().await?;
            let roles =
                |auth: &althing_keyspace::AuthState| auth.role_names().map(str::to_owned).collect();
            let roles = self.handle.with_auth_state(&caller, roles)?;
            Ok(pb::AuthRoleListResponse { header: self.current_header(), roles })
        })
        .await
    }

    pub(crate) async fn role_delete(
        &self,
        credentials: Credentials,
        message: pb::AuthRoleDeleteRequest,
    ) -> Result<pb::AuthRoleDeleteResponse, Status> {
        self.run_authenticated(Method::RoleDelete, &credentials, |caller| async move {
            let change = AuthChange::RoleDelete { name: message.role.into() };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthRoleDeleteResponse { header })
        })
        .await
    }

    pub(crate) async fn role_grant_permission(
        &self,
        credentials: Credentials,
        message: pb::AuthRoleGrantPermissionRequest,
    ) -> Result<pb::AuthRoleGrantPermissionResponse, Status> {
        self.run_authenticated(Method::RoleGrantPermission, &credentials, |caller| async move {
            let grant =
                message.perm.ok_or(Rejection::PermissionNotGiven).and_then(grant_from_proto);
            let grant = grant.map_err(status::from_rejection)?;
            let change = AuthChange::RoleGrant { name: message.name.into(), grant };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthRoleGrantPermissionResponse { header })
        })
        .await
    }

    pub(crate) async fn role_revoke_permission(
        &self,
        credentials: Credentials,
        message: pb::AuthRoleRevokePermissionRequest,
    ) -> Result<pb::AuthRoleRevokePermissionResponse, Status> {
        self.run_authenticated(Method::RoleRevokePermission, &credentials, |caller| async move {
            let change = AuthChange::RoleRevoke {
                name: message.role.into(),
                key: message.key.as_ref().into(),
                range_end: message.range_end.as_ref().into(),
            };
            let header = self.propose_auth_change(&caller, change).await?;
            Ok(pb::AuthRoleRevokePermissionResponse { header })
        })
        .await
    }
}

fn permission_to_proto(grant: Grant) -> authpb::Permission {
    let kind = match grant.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    authpb::Permission {
        perm_type: kind.into(),
        key: convert::key_to_bytes(&grant.key),
        range_end: convert::key_to_bytes(&grant.range_end),
    }
}

fn grant_from_proto(permission: authpb::Permission) -> Result<Grant, Rejection> {
    let access = match Type::try_from(permission.perm_type) {
        Ok(Type::Read) => Access::Read,
        Ok(Type::Write) => Access::Write,
        Ok(Type::Readwrite) => Access::ReadWrite,
        Err(_) => return Err(Rejection::PermissionNotGiven),
    };
    let key = permission.key.as_ref().into();
    let range_end = permission.range_end.as_ref().into();
    Ok(Grant { key, range_end, access })
}

service! {
    Auth =>
    auth_enable(AuthEnableRequest) -> AuthEnableResponse,
    auth_disable(AuthDisableRequest) -> AuthDisableResponse,
    auth_status(AuthStatusRequest) -> AuthStatusResponse,
    authenticate(AuthenticateRequest) -> AuthenticateResponse,
    user_add(AuthUserAddRequest) -> AuthUserAddResponse,
    user_get(AuthUserGetRequest) -> AuthUserGetResponse,
    user_list(AuthUserListRequest) -> AuthUserListResponse,
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse,
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse,
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse,
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse,
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse,
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse,
    role_list(AuthRoleListRequest) -> AuthRoleListResponse,
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse,
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse,
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}
