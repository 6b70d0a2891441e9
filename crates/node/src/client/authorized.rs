//! Authenticated and authorized access to the node for client services.
//!
//! The API handlers cannot reach the underlying [`Handle`]. Every method that reads or writes keys
//! takes a [`Principal`], so a handler that skips authentication does not compile.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use althing_core::NodeId;
use althing_keyspace::{
    AccessRequest, AuthState, Command, Compare, EventRef, KeyRange, LeaseTtl, Operation,
    PasswordHash, Principal, Range, RangeReply, Rejection, SignIn, Snapshot, Txn, TxnReply, View,
    validate, validate_range,
};
use althing_replication::runtime::members::NewMember;
use althing_replication::runtime::tls::unix_seconds;
use tonic::Status;

use super::auth::Jwt;
use super::blocking::run_blocking;
use super::credentials::{CertificateName, Credentials};
use super::status;
use super::traces::in_span;
use crate::handle::{Applied, Handle, NodeState, RequestError};
use crate::tokens::token_digest_of;

/// A read of at least this many keys runs on a blocking thread. A smaller read takes less time than
/// the thread switch.
const INLINE_KEYS_MAX: usize = 1000;

/// A node handle that checks the caller's permissions. It dereferences to the [`NodeState`],
/// which needs none.
#[derive(Clone)]
pub(super) struct AuthorizedHandle {
    inner: Handle,
    jwt: Option<Arc<Jwt>>,
}

impl Deref for AuthorizedHandle {
    type Target = NodeState;

    fn deref(&self) -> &NodeState {
        &self.inner
    }
}

/// Authentication and permission checks.
impl AuthorizedHandle {
    pub(super) fn new(inner: Handle, jwt: Option<Arc<Jwt>>) -> Self {
        Self { inner, jwt }
    }

    /// Resolves credentials to a principal. Invalid tokens are ignored while authentication is
    /// disabled.
    ///
    /// # Errors
    /// Fails if the token is invalid or expired, or if this node is the witness.
    pub(super) async fn authenticate_caller(
        &self,
        credentials: &Credentials,
    ) -> Result<Principal, Status> {
        self.reject_if_witness()?;
        if let Some(token) = &credentials.token {
            if let Some(principal) = self.principal_of_token(token) {
                return Ok(principal);
            }
            // The token may be newer than the local state, so catch up and look again.
            self.linearizable_barrier().await?;
            return match self.principal_of_token(token) {
                Some(principal) => Ok(principal),
                None if !self.inner.is_auth_enabled() => Ok(Principal::Anonymous),
                None => Err(status::from_rejection(Rejection::InvalidAuthToken)),
            };
        }
        let certificate = credentials.certificate.as_ref();
        Ok(certificate.map_or(Principal::Anonymous, |CertificateName(name)| {
            Principal::from_certificate(Arc::clone(name))
        }))
    }

    /// Checks that this node can serve clients.
    ///
    /// # Errors
    /// Fails on the witness. The error lists the members that store keys.
    pub(super) fn reject_if_witness(&self) -> Result<(), Status> {
        if self.inner.replica.is_witness() {
            Err(status::witness_error(&self.inner.status()))
        } else {
            Ok(())
        }
    }

    fn principal_of_token(&self, token: &str) -> Option<Principal> {
        let digest = token_digest_of(token);
        let known = self.inner.shared.tokens.find_and_extend(&digest);
        let (None, Some(jwt)) = (&known, &self.jwt) else { return known };
        let claim = jwt.verify(token, unix_seconds())?;
        let since = self.password_revision_at(&claim.username, claim.revision)?;
        // Cache the result, because verifying a signature is slower than a lookup.
        let name = Arc::from(claim.username);
        let end = Instant::now() + claim.remaining;
        self.inner.shared.tokens.cache_jwt(digest, Arc::clone(&name), since, end);
        Some(Principal::User { name, since })
    }

    /// Another issuer signs the current auth revision, and not that of the password. Returns `None`
    /// if this node has not reached it. If the password is newer, the result does not match it.
    fn password_revision_at(&self, name: &str, revision: u64) -> Option<u64> {
        let keyspace = self.inner.shared.keyspace();
        let auth = keyspace.auth();
        let current = auth.user(name).map_or(revision, |it| it.password_revision());
        (revision <= auth.revision()).then_some(current.min(revision))
    }

    /// Checks a permission. Before denying it, catches up with the cluster and checks again.
    ///
    /// # Errors
    /// Fails if the permission is denied or the node cannot catch up.
    pub(super) async fn require_permission(
        &self,
        principal: &Principal,
        access: AccessRequest<'_>,
    ) -> Result<(), Status> {
        if self.may_lack_auth {
            self.wait_until_caught_up().await?;
        }
        let local = self.inner.shared.keyspace().view(principal).authorize(access);
        if local.is_ok() || matches!(principal, Principal::Anonymous) && !self.replica.has_leader()
        {
            return local.map_err(status::from_rejection);
        }
        // The permission may have just been granted through another node.
        self.linearizable_barrier().await?;
        self.inner
            .shared
            .keyspace()
            .view(principal)
            .authorize(access)
            .map_err(status::from_rejection)
    }

    /// Returns whether authentication is enabled, and its revision. Anyone may know them.
    pub(super) fn auth_status(&self) -> (bool, u64) {
        let keyspace = self.inner.shared.keyspace();
        (keyspace.auth().is_enabled(), keyspace.auth().revision())
    }

    /// Returns a user's password hash and the auth revision at which it was set. The hash must
    /// never reach a client.
    pub(super) fn password_hash(&self, name: &str) -> Option<(PasswordHash, u64)> {
        let keyspace = self.inner.shared.keyspace();
        let user = keyspace.auth().user(name)?;
        Some((user.password()?.clone(), user.password_revision()))
    }

    /// Replicates a new simple token to all nodes.
    ///
    /// # Errors
    /// Fails if the password has changed in the meantime, or if the proposal fails.
    pub(super) async fn replicate_token(&self, sign_in: SignIn) -> Result<Applied, Status> {
        let signed_in = self.inner.propose(&Principal::Server, Command::SignIn(sign_in)).await;
        signed_in.map_err(status::from_request_error)
    }

    /// Gives an administrator read access to all users and roles.
    ///
    /// # Errors
    /// Fails if the principal is not an administrator.
    pub(super) fn with_auth_state<T>(
        &self,
        principal: &Principal,
        read: impl FnOnce(&AuthState) -> T,
    ) -> Result<T, Status> {
        let keyspace = self.inner.shared.keyspace();
        keyspace
            .view(principal)
            .authorize(AccessRequest::Administer)
            .map_err(status::from_rejection)?;
        Ok(read(keyspace.auth()))
    }
}

/// Reads and writes.
impl AuthorizedHandle {
    pub(super) async fn propose(
        &self,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, Status> {
        self.try_propose(principal, command).await.map_err(status::from_request_error)
    }

    /// Works like [`Self::propose`], but returns a typed error.
    pub(super) async fn try_propose(
        &self,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, RequestError> {
        validate(&command)?;
        in_span("commit and apply", self.inner.propose(principal, command)).await
    }

    /// Reads a range and passes the reply to `convert`. Large ranges are read on a blocking thread.
    pub(super) async fn read_range<T: Send + 'static>(
        &self,
        principal: &Principal,
        range: Range,
        convert: impl FnOnce(RangeReply) -> T + Send + 'static,
    ) -> Result<T, Status> {
        validate_range(&range).map_err(status::from_rejection)?;
        self.wait_until_caught_up().await?;
        if range.range_end.is_empty() || self.is_small_read(&[], [&range]) {
            return self.with_view(principal, |view| view.range(&range)).map(convert);
        }
        // The box keeps the future of a small read small.
        Box::pin(self.with_view_blocking(principal, move |view| view.range(&range).map(convert)))
            .await
    }

    pub(super) async fn read_txn(
        &self,
        principal: &Principal,
        txn: Txn,
    ) -> Result<TxnReply, Status> {
        // A transaction without operations has no `serializable` flag, so its comparisons must be
        // linearizable.
        let reads_nothing = txn.success.is_empty() && txn.failure.is_empty();
        match reads_nothing || !txn.is_serializable() {
            true => self.linearizable_barrier().await?,
            false => self.wait_until_caught_up().await?,
        }
        let reads =
            txn.success.iter().chain(&txn.failure).filter_map(|operation| match operation {
                Operation::Range(range) => Some(range),
                Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) => None,
            });
        if self.is_small_read(&txn.compare, reads) {
            return self.with_view(principal, |view| view.read_txn(&txn));
        }
        self.with_view_blocking(principal, move |view| view.read_txn(&txn)).await
    }

    /// Runs `read` on the principal's view of the local keyspace.
    pub(super) fn with_view<T>(
        &self,
        principal: &Principal,
        read: impl FnOnce(View<'_>) -> Result<T, Rejection>,
    ) -> Result<T, Status> {
        read(self.inner.shared.keyspace().view(principal)).map_err(status::from_rejection)
    }

    /// Runs `read` on the principal's view of a snapshot, on a blocking thread. Writes continue
    /// meanwhile.
    async fn with_view_blocking<T: Send + 'static>(
        &self,
        principal: &Principal,
        read: impl FnOnce(View<'_>) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, Status> {
        let principal = principal.clone();
        self.with_snapshot_blocking(move |snapshot| read(snapshot.view(&principal))).await
    }

    /// Computes a hash of a keyspace snapshot on a blocking thread.
    ///
    /// # Errors
    /// Fails if the principal is not an administrator.
    pub(super) async fn hash_snapshot<T: Send + 'static>(
        &self,
        principal: &Principal,
        hash: impl FnOnce(&Snapshot) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, Status> {
        let principal = principal.clone();
        self.with_snapshot_blocking(move |snapshot| {
            snapshot.view(&principal).authorize(AccessRequest::Administer)?;
            hash(snapshot)
        })
        .await
    }

    /// Returns a snapshot of the whole keyspace for a backup.
    ///
    /// # Errors
    /// Fails if the principal is not an administrator.
    pub(super) async fn snapshot_for_backup(
        &self,
        principal: &Principal,
    ) -> Result<Snapshot, Status> {
        self.require_permission(principal, AccessRequest::Administer).await?;
        Ok(self.inner.shared.keyspace().snapshot())
    }

    async fn with_snapshot_blocking<T: Send + 'static>(
        &self,
        make: impl FnOnce(&Snapshot) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, Status> {
        let made = run_blocking(|| {
            let snapshot = self.inner.shared.keyspace().snapshot();
            move || make(&snapshot)
        });
        made.await?.map_err(status::from_rejection)
    }

    /// Whether a request visits few enough keys to be read inline, without queueing behind large
    /// reads.
    fn is_small_read<'a>(
        &self,
        compares: &[Compare],
        reads: impl IntoIterator<Item = &'a Range>,
    ) -> bool {
        let keyspace = self.inner.shared.keyspace();
        let max = INLINE_KEYS_MAX;
        let compared = compares.iter().map(|it| keyspace.count_keys(&it.key, &it.range_end, max));
        let read = reads.into_iter().map(|range| keyspace.read_cost(range, max));
        compared.chain(read).sum::<usize>() < max
    }

    /// Passes the current revision and the history from `revision` onward to `read`, for a watch on
    /// `range`.
    ///
    /// # Errors
    /// Fails if the principal may not read the range, or if the revision was compacted.
    pub(super) fn read_history<T>(
        &self,
        principal: &Principal,
        range: &KeyRange,
        revision: i64,
        read: impl FnOnce(i64, &mut dyn Iterator<Item = EventRef<'_>>) -> T,
    ) -> Result<T, Rejection> {
        let keyspace = self.inner.shared.keyspace();
        let mut events = keyspace.watch_events_since(principal, range, revision)?;
        Ok(read(keyspace.revision(), &mut events))
    }

    /// Works like [`Self::read_history`], on another thread and without blocking writes.
    ///
    /// # Errors
    /// The outer error means that the server is shutting down.
    pub(super) async fn read_history_blocking<T: Send + 'static>(
        &self,
        principal: &Principal,
        range: &KeyRange,
        revision: i64,
        read: impl FnOnce(i64, &mut dyn Iterator<Item = EventRef<'_>>) -> T + Send + 'static,
    ) -> Result<Result<T, Rejection>, Status> {
        let principal = principal.clone();
        let range = range.clone();
        run_blocking(|| {
            let keyspace = self.inner.shared.keyspace().clone();
            move || {
                let mut events = keyspace.watch_events_since(&principal, &range, revision)?;
                Ok(read(keyspace.revision(), &mut events))
            }
        })
        .await
    }

    /// Renews a lease and returns its TTL in seconds, or `None` if the lease does not exist.
    pub(super) async fn keep_alive(
        &self,
        principal: &Principal,
        lease: i64,
    ) -> Result<Option<i64>, Status> {
        self.wait_until_caught_up().await?;
        self.require_permission(principal, AccessRequest::LeaseRenew { id: lease }).await?;
        self.inner.keep_alive(lease).await.map_err(status::from_request_error)
    }

    /// Returns the remaining time of a lease, or `None` if the lease does not exist.
    pub(super) async fn lease_ttl(
        &self,
        principal: &Principal,
        lease: i64,
    ) -> Result<Option<LeaseTtl>, Status> {
        self.wait_until_caught_up().await?;
        self.require_permission(principal, AccessRequest::LeaseTime { id: lease, keys: false })
            .await?;
        self.inner.lease_ttl(lease).await.map_err(status::from_request_error)
    }
}

/// Membership changes and leadership transfer.
impl AuthorizedHandle {
    /// Requires an administrator, checked against up-to-date state. These operations are not
    /// authorized again when applied, and a node that has just started may not know any users yet.
    async fn require_admin(&self, principal: &Principal) -> Result<(), Status> {
        self.linearizable_barrier().await?;
        self.require_permission(principal, AccessRequest::Administer).await
    }

    pub(super) async fn add_member(
        &self,
        principal: &Principal,
        member: NewMember,
    ) -> Result<NodeId, Status> {
        self.require_admin(principal).await?;
        self.inner.add_member(member).await.map_err(status::from_change_error)
    }

    pub(super) async fn remove_member(
        &self,
        principal: &Principal,
        node: NodeId,
    ) -> Result<(), Status> {
        self.require_admin(principal).await?;
        self.inner.remove_member(node).await.map_err(status::from_change_error)
    }

    pub(super) async fn promote_member(
        &self,
        principal: &Principal,
        node: NodeId,
    ) -> Result<(), Status> {
        self.require_admin(principal).await?;
        self.inner.promote_member(node).await.map_err(status::from_change_error)
    }

    pub(super) async fn update_member(
        &self,
        principal: &Principal,
        node: NodeId,
        peer_urls: Vec<String>,
    ) -> Result<(), Status> {
        self.require_admin(principal).await?;
        self.inner.update_member(node, peer_urls).await.map_err(status::from_change_error)
    }

    pub(super) async fn transfer_leadership(
        &self,
        principal: &Principal,
        to: NodeId,
    ) -> Result<(), Status> {
        self.require_admin(principal).await?;
        self.inner.transfer_leadership(to).await.map_err(status::from_change_error)
    }
}

/// Read barriers, which need no permission.
impl AuthorizedHandle {
    /// Waits until the local keyspace contains every write acknowledged before this call.
    pub(super) async fn linearizable_barrier(&self) -> Result<(), Status> {
        in_span("confirm the read", self.inner.linearizable_barrier())
            .await
            .map_err(status::from_request_error)?;
        // A joining node may only now have learned that it is the witness.
        self.reject_if_witness()
    }

    /// Waits until the local keyspace contains every write acknowledged before this node started.
    pub(super) async fn wait_until_caught_up(&self) -> Result<(), Status> {
        self.inner.wait_until_caught_up().await.map_err(status::from_request_error)
    }
}
