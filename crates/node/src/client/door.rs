//! Authenticated and authorized access to the node for client services.
//!
//! The API handlers cannot reach the underlying [`Handle`]. Every method that reads or writes keys
//! takes a [`Principal`], so a handler that skips authentication does not compile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use althing_core::{ClusterId, NodeId};
use althing_keyspace::{
    AccessRequest, Alarm, AlarmKind, AuthState, Command, EventRef, Key, KeyRange, LeaseTtl,
    Operation, PasswordHash, Principal, Range, RangeReply, Rejection, SignIn, Snapshot, Txn,
    TxnReply, View, validate, validate_range, validate_txn,
};
use tonic::Status;

use super::auth::Jwt;
use super::beside::beside;
use super::credentials::{CertificateName, Credentials};
use super::status;
use super::traces::in_span;
use crate::handle::{Applied, Handle, RequestError};
use crate::metrics::Metrics;
use crate::tokens::{recognise, wall_clock_seconds};
use crate::watches::Watches;

/// A read of at least this many keys runs on a blocking thread. A smaller read takes less time than
/// the thread switch.
const KEYS_READ_IN_PLACE: usize = 1000;

/// A node handle that checks the caller's permissions. Clones refer to the same node.
#[derive(Clone)]
pub(super) struct Door {
    handle: Handle,
    jwt: Option<Arc<Jwt>>,
}

/// Authentication and permission checks.
impl Door {
    pub(super) fn new(handle: Handle, jwt: Option<Arc<Jwt>>) -> Self {
        Self { handle, jwt }
    }

    /// Resolves credentials to a principal. Invalid tokens are ignored while authentication is
    /// disabled.
    ///
    /// # Errors
    /// Fails if the token is invalid or expired, or if this node is the witness.
    pub(super) async fn identify(&self, credentials: &Credentials) -> Result<Principal, Status> {
        self.keeps_keys()?;
        if let Some(token) = &credentials.token {
            if let Some(principal) = self.known_by(token) {
                return Ok(principal);
            }
            // The token may be newer than the local state, so catch up and look again.
            self.linearizable().await?;
            return match self.known_by(token) {
                Some(principal) => Ok(principal),
                None if !self.handle.has_users() => Ok(Principal::Anonymous),
                None => Err(status::rejected(Rejection::InvalidAuthToken)),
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
    pub(super) fn keeps_keys(&self) -> Result<(), Status> {
        if self.handle.is_witness() { Err(status::witness(&self.handle.status())) } else { Ok(()) }
    }

    fn known_by(&self, token: &str) -> Option<Principal> {
        let digest = recognise(token);
        let known = self.handle.tokens().find(&digest);
        let (None, Some(jwt)) = (&known, &self.jwt) else { return known };
        let claim = jwt.check(token, wall_clock_seconds())?;
        // Cache the result, because verifying a signature is slower than a lookup.
        let name = Arc::from(claim.username);
        let end = Instant::now() + claim.left;
        self.handle.tokens().checked(digest, Arc::clone(&name), claim.revision, end);
        Some(Principal::User { name, since: claim.revision })
    }

    /// Checks a permission. Before denying it, catches up with the cluster and checks again.
    ///
    /// # Errors
    /// Fails if the permission is denied or the node cannot catch up.
    pub(super) async fn may(
        &self,
        principal: &Principal,
        ask: AccessRequest<'_>,
    ) -> Result<(), Status> {
        if self.handle.keyspace().view(principal).may(ask).is_ok() {
            return Ok(());
        }
        // The permission may have just been granted through another node.
        self.linearizable().await?;
        self.handle.keyspace().view(principal).may(ask).map_err(status::rejected)
    }

    /// Returns a user's password hash and the auth revision at which it was set. The hash must
    /// never reach a client.
    pub(super) fn password_of(&self, name: &str) -> Option<(PasswordHash, u64)> {
        let keyspace = self.handle.keyspace();
        let user = keyspace.auth().user(name)?;
        Some((user.password()?.clone(), user.since()))
    }

    /// Replicates a new simple token to all nodes.
    ///
    /// # Errors
    /// Fails if the password has changed in the meantime, or if the proposal fails.
    pub(super) async fn sign_in(&self, sign_in: SignIn) -> Result<Applied, Status> {
        let signed_in = self.handle.propose(&Principal::Server, Command::SignIn(sign_in)).await;
        signed_in.map_err(status::failed)
    }

    /// Whether authentication is enabled in the local state.
    pub(super) fn users_now(&self) -> (bool, u64) {
        let keyspace = self.handle.keyspace();
        (keyspace.auth().is_enabled(), keyspace.auth().revision())
    }

    /// Gives an administrator read access to all users and roles.
    ///
    /// # Errors
    /// Fails if the principal is not an administrator.
    pub(super) fn users<T>(
        &self,
        principal: &Principal,
        look: impl FnOnce(&AuthState) -> T,
    ) -> Result<T, Status> {
        let keyspace = self.handle.keyspace();
        keyspace.view(principal).may(AccessRequest::Administer).map_err(status::rejected)?;
        Ok(look(keyspace.auth()))
    }
}

/// Reads and writes.
impl Door {
    pub(super) async fn propose(
        &self,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, Status> {
        self.try_propose(principal, command).await.map_err(status::failed)
    }

    /// Works like [`Self::propose`], but returns a typed error.
    pub(super) async fn try_propose(
        &self,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, RequestError> {
        validate(&command)?;
        in_span("commit and apply", self.handle.propose(principal, command)).await
    }

    /// Reads a range and passes the reply to `answer`. Large ranges are read on a blocking thread.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        principal: &Principal,
        range: Range,
        answer: impl FnOnce(RangeReply) -> T + Send + 'static,
    ) -> Result<T, Status> {
        validate_range(&range).map_err(status::rejected)?;
        self.caught_up().await?;
        if range.range_end.is_empty() || self.is_short([(&range.key, &range.range_end)]) {
            return self.look(principal, |view| view.range(&range)).map(answer);
        }
        self.beside(principal, move |view| view.range(&range).map(answer)).await
    }

    pub(super) async fn read_txn(
        &self,
        principal: &Principal,
        txn: Txn,
    ) -> Result<TxnReply, Status> {
        validate_txn(&txn).map_err(status::rejected)?;
        // A transaction without operations has no `serializable` flag, so its comparisons must be
        // linearizable.
        let reads_nothing = txn.success.is_empty() && txn.failure.is_empty();
        match reads_nothing || !txn.is_serializable() {
            true => self.linearizable().await?,
            false => self.caught_up().await?,
        }
        let compares = txn.compare.iter().map(|compare| (&compare.key, &compare.range_end));
        let reads =
            txn.success.iter().chain(&txn.failure).filter_map(|operation| match operation {
                Operation::Range(range) => Some((&range.key, &range.range_end)),
                Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) => None,
            });
        if self.is_short(compares.chain(reads)) {
            return self.look(principal, |view| view.read_txn(&txn));
        }
        self.beside(principal, move |view| view.read_txn(&txn)).await
    }

    /// Runs `look` on the principal's view of the local keyspace.
    pub(super) fn look<T>(
        &self,
        principal: &Principal,
        look: impl FnOnce(View<'_>) -> Result<T, Rejection>,
    ) -> Result<T, Status> {
        look(self.handle.keyspace().view(principal)).map_err(status::rejected)
    }

    /// Runs `look` on the principal's view of a snapshot, on a blocking thread. Writes continue
    /// meanwhile.
    async fn beside<T: Send + 'static>(
        &self,
        principal: &Principal,
        look: impl FnOnce(View<'_>) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, Status> {
        let principal = principal.clone();
        self.digest(move |snapshot| look(snapshot.view(&principal))).await
    }

    /// Computes a hash of a keyspace snapshot on a blocking thread.
    ///
    /// # Errors
    /// Fails if the principal is not an administrator.
    pub(super) async fn hash<T: Send + 'static>(
        &self,
        principal: &Principal,
        hash: impl FnOnce(&Snapshot) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, Status> {
        let principal = principal.clone();
        self.digest(move |snapshot| {
            snapshot.view(&principal).may(AccessRequest::Administer)?;
            hash(snapshot)
        })
        .await
    }

    /// Returns a snapshot of the whole keyspace for a backup.
    ///
    /// # Errors
    /// Fails if the principal is not an administrator.
    pub(super) async fn whole(&self, principal: &Principal) -> Result<Snapshot, Status> {
        self.may(principal, AccessRequest::Administer).await?;
        Ok(self.handle.keyspace().snapshot())
    }

    async fn digest<T: Send + 'static>(
        &self,
        make: impl FnOnce(&Snapshot) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, Status> {
        let made = beside(|| {
            let snapshot = self.handle.keyspace().snapshot();
            move || make(&snapshot)
        });
        made.await?.map_err(status::rejected)
    }

    /// Whether the ranges contain few enough keys to be read inline, without queueing behind large
    /// reads.
    fn is_short<'a>(&self, ranges: impl IntoIterator<Item = (&'a Key, &'a Key)>) -> bool {
        let (keyspace, mut left) = (self.handle.keyspace(), KEYS_READ_IN_PLACE);
        ranges.into_iter().all(|(key, range_end)| {
            left = left.saturating_sub(keyspace.count_keys(key, range_end, left));
            left > 0
        })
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
        let keyspace = self.handle.keyspace();
        let mut happened = keyspace.watch_events_since(principal, range, revision)?;
        Ok(read(keyspace.revision(), &mut happened))
    }

    /// Works like [`Self::read_history`], on another thread and without blocking writes.
    ///
    /// # Errors
    /// The outer error means that the server is shutting down.
    pub(super) async fn read_long_history<T: Send + 'static>(
        &self,
        principal: &Principal,
        range: &KeyRange,
        revision: i64,
        read: impl FnOnce(i64, &mut dyn Iterator<Item = EventRef<'_>>) -> T + Send + 'static,
    ) -> Result<Result<T, Rejection>, Status> {
        let (principal, range) = (principal.clone(), range.clone());
        beside(|| {
            let keyspace = self.handle.keyspace().clone();
            move || {
                let mut happened = keyspace.watch_events_since(&principal, &range, revision)?;
                Ok(read(keyspace.revision(), &mut happened))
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
        self.caught_up().await?;
        self.may(principal, AccessRequest::LeaseRenew { id: lease }).await?;
        self.handle.keep_alive(lease).await.map_err(status::failed)
    }

    /// Returns the remaining time of a lease, or `None` if the lease does not exist.
    pub(super) async fn lease_time(
        &self,
        principal: &Principal,
        lease: i64,
    ) -> Result<Option<LeaseTtl>, Status> {
        self.caught_up().await?;
        self.may(principal, AccessRequest::LeaseTime { id: lease, keys: false }).await?;
        self.handle.lease_time(lease).await.map_err(status::failed)
    }
}

/// Membership changes and leadership transfer.
impl Door {
    /// Requires an administrator, checked against up-to-date state. These operations are not
    /// authorized again when applied, and a node that has just started may not know any users yet.
    async fn may_administer(&self, principal: &Principal) -> Result<(), Status> {
        self.linearizable().await?;
        self.may(principal, AccessRequest::Administer).await
    }

    pub(super) async fn add_member(
        &self,
        principal: &Principal,
        peer_urls: Vec<String>,
        (is_learner, is_witness): (bool, bool),
    ) -> Result<NodeId, Status> {
        self.may_administer(principal).await?;
        let added = self.handle.add_member(peer_urls, is_learner, is_witness).await;
        added.map_err(status::not_changed)
    }

    pub(super) async fn remove_member(
        &self,
        principal: &Principal,
        node: NodeId,
    ) -> Result<(), Status> {
        self.may_administer(principal).await?;
        self.handle.remove_member(node).await.map_err(status::not_changed)
    }

    pub(super) async fn promote_member(
        &self,
        principal: &Principal,
        node: NodeId,
    ) -> Result<(), Status> {
        self.may_administer(principal).await?;
        self.handle.promote_member(node).await.map_err(status::not_changed)
    }

    pub(super) async fn move_member(
        &self,
        principal: &Principal,
        node: NodeId,
        peer_urls: Vec<String>,
    ) -> Result<(), Status> {
        self.may_administer(principal).await?;
        self.handle.move_member(node, peer_urls).await.map_err(status::not_changed)
    }

    pub(super) async fn transfer_leadership(
        &self,
        principal: &Principal,
        to: NodeId,
    ) -> Result<(), Status> {
        self.may_administer(principal).await?;
        self.handle.transfer_leadership(to).await.map_err(status::not_changed)
    }
}

/// Node state that needs no permission, because it contains no keys or user names.
impl Door {
    pub(super) async fn linearizable(&self) -> Result<(), Status> {
        in_span("confirm the read", self.handle.linearizable()).await.map_err(status::failed)?;
        // A joining node may only now have learned that it is the witness.
        self.keeps_keys()
    }

    /// Waits until the local keyspace contains every write acknowledged before this node started.
    pub(super) async fn caught_up(&self) -> Result<(), Status> {
        self.handle.caught_up().await.map_err(status::failed)
    }

    pub(super) fn revision(&self) -> i64 {
        self.handle.keyspace().revision()
    }

    pub(super) fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.handle.keyspace().has_alarm(kind)
    }

    pub(super) fn has_space_alarm(&self) -> bool {
        self.handle.has_space_alarm()
    }

    pub(super) fn alarms(&self) -> BTreeSet<Alarm> {
        self.handle.keyspace().alarms().clone()
    }

    pub(super) fn compacted_revision(&self) -> i64 {
        self.handle.keyspace().compacted_revision()
    }

    pub(super) fn has_leader(&self) -> bool {
        self.handle.has_leader()
    }

    pub(super) fn term(&self) -> u64 {
        self.handle.term()
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.handle.cluster()
    }

    pub(super) fn node(&self) -> NodeId {
        self.handle.node()
    }

    pub(super) fn status(&self) -> crate::handle::Status {
        self.handle.status()
    }

    pub(super) fn metrics(&self) -> &Metrics {
        self.handle.metrics()
    }

    pub(super) fn watches(&self) -> &Arc<Watches> {
        self.handle.watches()
    }

    pub(super) fn lease_seconds_min(&self) -> i64 {
        self.handle.lease_seconds_min()
    }

    pub(super) fn fresh_number(&self) -> u64 {
        self.handle.fresh_number()
    }

    pub(super) async fn stopping(&self) {
        self.handle.stopping().await;
    }
}
