//! The door between whatever serves clients and the node: nothing behind it can be read, written or
//! learned of but on behalf of somebody who may.
//!
//! The handle is in here and nowhere else in this half of the server, so that a call which forgot
//! to ask would not compile.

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

/// Reads that go through so many keys leave the runtime's thread: fewer are read in less time than
/// it takes to move the work.
const KEYS_READ_IN_PLACE: usize = 1000;

/// The way to the node. A clone is the same way.
#[derive(Clone)]
pub(super) struct Door {
    handle: Handle,
    jwt: Option<Arc<Jwt>>,
}

/// On whose behalf something is asked.
impl Door {
    pub(super) fn new(handle: Handle, jwt: Option<Arc<Jwt>>) -> Self {
        Self { handle, jwt }
    }

    /// Who brought these credentials along. While users don't count, they need not be good.
    ///
    /// # Errors
    /// They are no good, or no good any more; or this server is the witness, and serves nobody.
    pub(super) async fn identify(&self, credentials: &Credentials) -> Result<Principal, Status> {
        self.keeps_keys()?;
        if let Some(token) = &credentials.token {
            if let Some(principal) = self.known_by(token) {
                return Ok(principal);
            }
            // It may have been given out elsewhere a moment ago, or before this node stopped.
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

    /// Whether there is anything to serve clients with.
    ///
    /// # Errors
    /// This server is the witness: it names those who can be asked.
    pub(super) fn keeps_keys(&self) -> Result<(), Status> {
        if self.handle.is_witness() { Err(status::witness(&self.handle.status())) } else { Ok(()) }
    }

    fn known_by(&self, token: &str) -> Option<Principal> {
        let digest = recognise(token);
        let known = self.handle.tokens().find(&digest);
        let (None, Some(jwt)) = (&known, &self.jwt) else { return known };
        let claim = jwt.check(token, wall_clock_seconds())?;
        // A signature costs more to check than a token to remember.
        let name = Arc::from(claim.username);
        let end = Instant::now() + claim.left;
        self.handle.tokens().checked(digest, Arc::clone(&name), claim.revision, end);
        Some(Principal::User { name, since: claim.revision })
    }

    /// Whether the principal may do it, as the cluster has it by now.
    ///
    /// # Errors
    /// It may not, or that could not be found out.
    pub(super) async fn may(
        &self,
        principal: &Principal,
        ask: AccessRequest<'_>,
    ) -> Result<(), Status> {
        if self.handle.keyspace().view(principal).may(ask).is_ok() {
            return Ok(());
        }
        // It may have become allowed elsewhere a moment ago.
        self.linearizable().await?;
        self.handle.keyspace().view(principal).may(ask).map_err(status::rejected)
    }

    /// What the password of the user of this name is checked against, and since when it is. For the
    /// server's own use: it is not to be told.
    pub(super) fn password_of(&self, name: &str) -> Option<(PasswordHash, u64)> {
        let keyspace = self.handle.keyspace();
        let user = keyspace.auth().user(name)?;
        Some((user.password()?.clone(), user.since()))
    }

    /// Tells every node that somebody has proved to be a user.
    ///
    /// # Errors
    /// The password was changed meanwhile; or as any command.
    pub(super) async fn sign_in(&self, sign_in: SignIn) -> Result<Applied, Status> {
        let signed_in = self.handle.propose(&Principal::Server, Command::SignIn(sign_in)).await;
        signed_in.map_err(status::failed)
    }

    /// Whether users count, and how often they and roles were changed.
    pub(super) fn users_now(&self) -> (bool, u64) {
        let keyspace = self.handle.keyspace();
        (keyspace.auth().is_enabled(), keyspace.auth().revision())
    }

    /// What is known of users and roles, for who looks after them.
    ///
    /// # Errors
    /// The principal does not.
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

/// Writing and reading.
impl Door {
    pub(super) async fn propose(
        &self,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, Status> {
        self.try_propose(principal, command).await.map_err(status::failed)
    }

    /// As [`Self::propose`], for who wants to know what went wrong.
    pub(super) async fn try_propose(
        &self,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, RequestError> {
        validate(&command)?;
        in_span("commit and apply", self.handle.propose(principal, command)).await
    }

    /// What `answer` makes of what is found.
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
        // One that reads nothing still compares, and nobody said that it may compare with the past.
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

    /// Looks at the keyspace as it is here and now.
    pub(super) fn look<T>(
        &self,
        principal: &Principal,
        look: impl FnOnce(View<'_>) -> Result<T, Rejection>,
    ) -> Result<T, Status> {
        look(self.handle.keyspace().view(principal)).map_err(status::rejected)
    }

    /// Looks at the keyspace as it is now, on a thread where that may take its time; writes go on.
    async fn beside<T: Send + 'static>(
        &self,
        principal: &Principal,
        look: impl FnOnce(View<'_>) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, Status> {
        let principal = principal.clone();
        self.digest(move |snapshot| look(snapshot.view(&principal))).await
    }

    /// Makes something of the whole state that tells nothing of what is in it.
    ///
    /// # Errors
    /// The principal does not look after servers.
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

    /// The whole state, for a backup.
    ///
    /// # Errors
    /// The principal does not look after servers.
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

    /// Whether a read of these ranges is over in no time. It need not wait behind long ones then.
    fn is_short<'a>(&self, ranges: impl IntoIterator<Item = (&'a Key, &'a Key)>) -> bool {
        let (keyspace, mut left) = (self.handle.keyspace(), KEYS_READ_IN_PLACE);
        ranges.into_iter().all(|(key, range_end)| {
            left = left.saturating_sub(keyspace.count_keys(key, range_end, left));
            left > 0
        })
    }

    /// Reads the history from `revision` on, for a watch of `range`; with it comes the revision
    /// that the keyspace is at.
    ///
    /// # Errors
    /// The principal may not read the range, or the history is not known any more.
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
    /// The outer error means that the server stops.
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

    /// Gives a lease all of its time again; `None` if there is no such lease.
    pub(super) async fn keep_alive(
        &self,
        principal: &Principal,
        lease: i64,
    ) -> Result<Option<i64>, Status> {
        self.caught_up().await?;
        self.may(principal, AccessRequest::LeaseRenew { id: lease }).await?;
        self.handle.keep_alive(lease).await.map_err(status::failed)
    }

    /// How much time a lease has, or `None` if there is no such lease.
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

/// Who belongs to the cluster, and who leads it.
impl Door {
    /// Only who looks after servers changes them. Nobody looks at that again, so it has to be known
    /// as the cluster has it now: a node that starts knows of no users yet.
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

/// What anybody may know: nothing of it is a key or a name.
impl Door {
    pub(super) async fn linearizable(&self) -> Result<(), Status> {
        in_span("confirm the read", self.handle.linearizable()).await.map_err(status::failed)?;
        // One that joins may have learned only now that it is the witness.
        self.keeps_keys()
    }

    /// Waits until what is read here is no older than this server's start.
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

    /// The node at this moment, for its own pages, and for who may know.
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
