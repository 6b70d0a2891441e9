//! The in-process API of a running node.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use althing_consensus::ProposalId;
use althing_core::{Ballot, ClusterId, Configuration, Entry, Index, NodeId};
use althing_keyspace::{Authorized, Command, Keyspace, Principal, Rejection, Reply};
use tokio::sync::{mpsc, oneshot, watch};

use crate::Metrics;
use crate::consensus::Consensus;
use crate::envelope::Envelope;
use crate::leases::{LeaseRequest, LeaseResponse};
use crate::members::{ChangeError, MemberChange, MemberInfo, MemberResponse, MembershipView};
use crate::space_alarm::SpaceAlarm;
use crate::tokens::Tokens;
use crate::watches::Watches;

/// Submits requests to a running node and reads its state. It is cheap to clone and usable from any
/// thread.
#[derive(Clone, Debug)]
pub struct Handle {
    shared: Arc<Shared>,
    requests: mpsc::Sender<Request>,
}

/// A request from a [`Handle`](crate::Handle) to the driver.
#[derive(Debug)]
pub(crate) enum Request {
    /// Replicates a command and responds with its result.
    Propose {
        id: ProposalId,
        envelope: Arc<[u8]>,
        respond: oneshot::Sender<Result<Applied, RequestError>>,
    },
    /// Queries or renews a lease on the leader.
    Lease { request: LeaseRequest, respond: oneshot::Sender<Result<LeaseResponse, RequestError>> },
    /// Responds once the local keyspace contains every write acknowledged before this request.
    Read { respond: oneshot::Sender<Result<(), RequestError>> },
    /// Submits a membership change to the leader.
    Members { change: MemberChange, respond: oneshot::Sender<Result<MemberResponse, RequestError>> },
    /// Transfers the leadership to `to`, or to the most up-to-date voter if `to` is `None`.
    Transfer { to: Option<NodeId>, respond: oneshot::Sender<Result<(), ChangeError>> },
}

/// The result of a committed and applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The reply of the keyspace.
    pub reply: Reply,
    /// The term or round in which the command was proposed.
    pub term: u64,
    /// The log index of the command.
    pub index: Index,
}

/// The reason why a request to the node failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The keyspace rejected the command. Nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// There is no leader. Nothing changed.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The request timed out. A command may have been applied, or may be applied later.
    #[error("etcdserver: request timed out")]
    TimedOut,
    /// Too many requests are pending. Nothing changed.
    #[error("etcdserver: too many requests")]
    Overloaded,
    /// The write would exceed the quota. Nothing changed.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The node stopped. A command may have been applied.
    #[error("etcdserver: server stopped")]
    Stopped,
}

/// A point-in-time report of a node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The member ID of this node.
    pub node: NodeId,
    /// The member name of this node.
    pub name: String,
    /// The consensus protocol of the cluster.
    pub consensus: Consensus,
    /// The current leader, if this node knows one.
    pub leader: Option<NodeId>,
    /// The current term or round.
    pub term: u64,
    /// The index of the last entry in the local log.
    pub last_index: Index,
    /// The index of the last entry known to be committed.
    pub commit: Index,
    /// The index of the last applied entry.
    pub applied: Index,
    /// Approximate memory size of the keyspace, in bytes.
    pub database_bytes: u64,
    /// Maximum size of the keyspace, in bytes.
    pub quota_bytes: u64,
    /// The storage error that stopped the node, if any.
    pub storage_failed: Option<String>,
    /// The cluster's members, sorted by ID.
    pub members: Vec<MemberStatus>,
    /// Whether this node is a learner, which receives the log but does not vote.
    pub is_learner: bool,
    /// Whether this node is the witness, which stores no keys and serves no clients.
    pub is_witness: bool,
    /// Number of voters that must store a write before it commits.
    pub write_quorum: usize,
    /// Number of votes needed to elect a leader.
    pub election_quorum: usize,
}

/// A cluster member as known to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member ID.
    pub id: NodeId,
    /// The member name. It is empty until an added member has started.
    pub name: String,
    /// The URLs at which peers reach the member.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach the member. They are empty until its first start.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which receives the log but does not vote.
    pub is_learner: bool,
    /// Whether the member is the witness, which receives entry IDs without commands and stores no
    /// keys.
    pub is_witness: bool,
}

/// Node state that the driver shares with all handles.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) consensus: Consensus,
    pub(crate) quota_bytes: u64,
    pub(crate) space_alarm: SpaceAlarm,
    pub(crate) metrics: Metrics,
    pub(crate) storage_failed: OnceLock<String>,
    pub(crate) published: PublishedStatus,
    pub(crate) watches: Arc<Watches>,
    /// The authentication tokens that this node accepts.
    pub(crate) tokens: Tokens,
    /// Caches whether authentication is enabled in the keyspace.
    is_auth_enabled: AtomicBool,
    /// Whether the keyspace contains every write acknowledged before this node started.
    has_caught_up: AtomicBool,
    pub(crate) limits: RequestLimits,
    /// Becomes `true` when the node starts to shut down.
    pub(crate) stopping: watch::Receiver<bool>,
    /// The next proposal ID. It starts at a random value, so that entries of an earlier run are not
    /// mistaken for proposals of this run.
    next_proposal: AtomicU64,
    hasher: RandomState,
    keyspace: RwLock<Keyspace>,
    membership: watch::Sender<MembershipView>,
}

/// The consensus status that the driver last published for other threads.
#[derive(Debug, Default)]
pub(crate) struct PublishedStatus {
    leader: AtomicU64,
    term: AtomicU64,
    last_index: AtomicU64,
    commit: AtomicU64,
    applied: AtomicU64,
    applied_ballot: Mutex<Ballot>,
}

/// The identity and limits of a node, derived from its settings.
#[derive(Clone, Debug)]
pub(crate) struct NodeInfo {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) consensus: Consensus,
    /// The initial members, as listed in the settings.
    pub(crate) initial_members: BTreeMap<NodeId, MemberInfo>,
    pub(crate) quota_bytes: u64,
    pub(crate) limits: RequestLimits,
}

/// Time limits for requests, leases and tokens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestLimits {
    /// Maximum time that a request waits for its result.
    pub(crate) timeout: Duration,
    /// Minimum lease TTL in seconds. A lease must outlast an election.
    pub(crate) lease_seconds_min: i64,
    /// Idle time after which a simple token expires.
    pub(crate) token_ttl: Duration,
}

impl PublishedStatus {
    pub(crate) fn publish(&self, status: &althing_consensus::Status, applied: Index) {
        // Relaxed ordering is enough, because readers use each value independently.
        self.leader.store(status.leader.map_or(0, NodeId::number), Ordering::Relaxed);
        self.term.store(status.promise.round, Ordering::Relaxed);
        self.last_index.store(status.last.index.0, Ordering::Relaxed);
        self.commit.store(status.commit.0, Ordering::Relaxed);
        self.applied.store(applied.0, Ordering::Relaxed);
    }

    /// Whether this node knows a leader.
    pub(crate) fn has_leader(&self) -> bool {
        self.leader.load(Ordering::Relaxed) != 0
    }

    /// Publishes the ballot of the last applied entry. This must happen before reads that wait for
    /// the entry are released.
    pub(crate) fn publish_applied_ballot(&self, ballot: Ballot) {
        *self.applied_ballot.lock().unwrap_or_else(PoisonError::into_inner) = ballot;
    }
}

impl Shared {
    /// Whether a linearizable read has succeeded since this node started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    pub(crate) fn new(
        info: NodeInfo,
        first_proposal: u64,
        stopping: watch::Receiver<bool>,
        keyspace: Keyspace,
    ) -> Self {
        let NodeInfo { cluster, node, name, consensus, initial_members, quota_bytes, limits } =
            info;
        let watches = Arc::new(Watches::default());
        // No watches exist yet. This only records the current revision as the starting point.
        watches.notify(&keyspace);
        let is_auth_enabled = AtomicBool::new(keyspace.auth().is_enabled());
        Self {
            cluster,
            node,
            name,
            consensus,
            quota_bytes,
            space_alarm: SpaceAlarm::new(),
            metrics: Metrics::default(),
            storage_failed: OnceLock::new(),
            published: PublishedStatus::default(),
            watches,
            tokens: Tokens::new(limits.token_ttl),
            is_auth_enabled,
            has_caught_up: AtomicBool::new(false),
            limits,
            stopping,
            next_proposal: AtomicU64::new(first_proposal),
            hasher: RandomState::new(),
            keyspace: RwLock::new(keyspace),
            membership: watch::Sender::new(MembershipView {
                initial_members: initial_members.into(),
                ..MembershipView::default()
            }),
        }
    }

    /// Allocates a proposal ID.
    pub(crate) fn next_proposal(&self) -> ProposalId {
        ProposalId(self.next_proposal.fetch_add(1, Ordering::Relaxed))
    }

    /// Caches whether authentication is enabled, and drops all tokens if it is disabled.
    pub(crate) fn publish_auth_enabled(&self, keyspace: &Keyspace) {
        let is_enabled = keyspace.auth().is_enabled();
        self.is_auth_enabled.store(is_enabled, Ordering::Release);
        if !is_enabled {
            self.tokens.clear();
        }
    }

    /// Locks the keyspace for reading. Commands wait meanwhile, so hold the guard briefly.
    ///
    /// Lock poisoning is ignored: a panic during a write stops the driver, and with it every
    /// response that could depend on the partial write.
    pub(crate) fn keyspace(&self) -> RwLockReadGuard<'_, Keyspace> {
        self.keyspace.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn keyspace_mut(&self) -> RwLockWriteGuard<'_, Keyspace> {
        self.keyspace.write().expect("only the driver writes, and a panic ends it")
    }

    /// Returns a copy of the current membership view.
    pub(crate) fn membership(&self) -> MembershipView {
        self.membership.borrow().clone()
    }

    /// Subscribes to changes of the membership view.
    pub(crate) fn subscribe_membership(&self) -> watch::Receiver<MembershipView> {
        self.membership.subscribe()
    }

    /// Publishes a new active configuration, which may be uncommitted.
    pub(crate) fn publish_configuration(&self, configuration: Arc<Configuration>) {
        self.membership.send_modify(|membership| membership.current = configuration);
    }

    /// Publishes the configuration that was committed at `index`.
    pub(crate) fn publish_committed_configuration(
        &self,
        index: Index,
        configuration: Arc<Configuration>,
    ) {
        self.membership.send_modify(|membership| {
            membership.committed = configuration;
            membership.committed_index = index;
        });
    }

    /// Lists the members. IDs and peer URLs come from the committed configuration, and names and
    /// client URLs from the keyspace.
    fn members(&self) -> Vec<MemberStatus> {
        let membership = self.membership();
        let keyspace = self.keyspace();
        let known = keyspace.members();
        let status = |(id, info): (NodeId, MemberInfo)| {
            let (name, client_urls) = match known.get(&id) {
                Some(published) => (published.name.clone(), published.client_urls.clone()),
                None => (info.name, Vec::new()),
            };
            let is_learner = membership.committed.is_learner(id);
            let is_witness = membership.committed.is_witness(id);
            let peer_urls = info.peer_urls;
            MemberStatus { id, name, peer_urls, client_urls, is_learner, is_witness }
        };
        membership.member_infos(&membership.committed).into_iter().map(status).collect()
    }

    /// Returns the name of a member for log lines, or its ID if the name is not known yet.
    pub(crate) fn member_name(&self, id: NodeId) -> String {
        let named = |member: &MemberStatus| member.id == id && !member.name.is_empty();
        self.members().into_iter().find(named).map_or_else(|| id.to_string(), |member| member.name)
    }
}

impl Handle {
    pub(crate) const fn new(shared: Arc<Shared>, requests: mpsc::Sender<Request>) -> Self {
        Self { shared, requests }
    }

    /// Replicates a command on behalf of `principal`, and returns its result once it is applied
    /// locally. Waits for a leader if there is none.
    ///
    /// # Errors
    /// See [`RequestError`]. Only `TimedOut` and `Stopped` leave the outcome unknown.
    pub async fn propose(
        &self,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, RequestError> {
        let authorized = match self.authorize(principal, &command) {
            Err(RequestError::Rejected(_)) => {
                // The permission may have just been granted through another node.
                self.linearizable().await?;
                self.authorize(principal, &command)?
            }
            authorized => authorized?,
        };
        let id = self.shared.next_proposal();
        let envelope = Envelope::encode(self.shared.node, id, authorized);
        // Free the command before waiting, because the envelope contains a copy.
        drop(command);
        if envelope.len() > Entry::PAYLOAD_SIZE_MAX {
            return Err(RequestError::Rejected(Rejection::RequestTooLarge));
        }
        let (respond, outcome) = oneshot::channel();
        self.send(Request::Propose { id, envelope, respond })?;
        outcome.await.unwrap_or(Err(RequestError::Stopped))
    }

    fn authorize<'a>(
        &self,
        principal: &'a Principal,
        command: &'a Command,
    ) -> Result<Authorized<'a>, RequestError> {
        let keyspace = self.keyspace();
        // Permissions come first, so that an unauthorized request cannot raise the alarm.
        let authorized = keyspace.authorize(principal, command)?;
        let quota = self.shared.quota_bytes;
        if keyspace.would_exceed(command, quota) {
            self.shared.space_alarm.raise(command.quota_cost(), keyspace.size_bytes(), quota);
            return Err(RequestError::NoSpace);
        }
        Ok(authorized)
    }

    /// Whether this node rejected a write that still does not fit.
    pub(crate) fn has_space_alarm(&self) -> bool {
        self.shared.space_alarm.is_raised()
    }

    /// Waits until the local keyspace contains every write that any node acknowledged before this
    /// call.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn linearizable(&self) -> Result<(), RequestError> {
        let (respond, outcome) = oneshot::channel();
        self.send(Request::Read { respond })?;
        outcome.await.unwrap_or(Err(RequestError::Stopped))?;
        // Store only once, because client threads read this flag on every request.
        if !self.shared.has_caught_up.load(Ordering::Relaxed) {
            self.shared.has_caught_up.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Waits until the local keyspace contains every write acknowledged before this node started.
    /// After a restart, the log is replayed only once the commit index is known. Until then the
    /// keyspace can be old or empty, which is too stale even for serializable reads.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub(crate) async fn wait_until_caught_up(&self) -> Result<(), RequestError> {
        if self.shared.has_caught_up() {
            return Ok(());
        }
        self.linearizable().await
    }

    /// Returns the maximum time that a request waits for its result.
    pub fn request_timeout(&self) -> Duration {
        self.shared.limits.timeout
    }

    /// Returns the minimum lease TTL in seconds.
    pub fn lease_seconds_min(&self) -> i64 {
        self.shared.limits.lease_seconds_min
    }

    /// Returns a random number that is very likely unique in the cluster.
    pub(crate) fn random_id(&self) -> u64 {
        let number = self.shared.next_proposal.fetch_add(1, Ordering::Relaxed);
        self.shared.hasher.hash_one(number)
    }

    /// Resolves when the node starts to shut down.
    pub(crate) async fn stopping(&self) {
        // A dropped sender also means that the node has stopped.
        let _ = self.shared.stopping.clone().wait_for(|stopping| *stopping).await;
    }

    pub(crate) fn membership(&self) -> MembershipView {
        self.shared.membership()
    }

    pub(crate) fn subscribe_membership(&self) -> watch::Receiver<MembershipView> {
        self.shared.subscribe_membership()
    }

    pub(crate) fn watches(&self) -> &Arc<Watches> {
        &self.shared.watches
    }

    /// Returns the ballot under which the last applied entry was first proposed.
    pub(crate) fn applied_ballot(&self) -> Ballot {
        *self.shared.published.applied_ballot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn send(&self, request: Request) -> Result<(), RequestError> {
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RequestError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => RequestError::Stopped,
        })
    }

    pub(crate) fn keyspace(&self) -> RwLockReadGuard<'_, Keyspace> {
        self.shared.keyspace()
    }

    /// Whether authentication is enabled in the local state.
    pub(crate) fn is_auth_enabled(&self) -> bool {
        self.shared.is_auth_enabled.load(Ordering::Acquire)
    }

    pub(crate) fn tokens(&self) -> &Tokens {
        &self.shared.tokens
    }

    /// Whether this node has term zero and an empty log.
    pub(crate) fn has_empty_log(&self) -> bool {
        let published = &self.shared.published;
        let is_zero = |number: &AtomicU64| number.load(Ordering::Relaxed) == 0;
        is_zero(&published.term) && is_zero(&published.last_index)
    }

    /// Returns the index of the last entry in the local log.
    pub(crate) fn last_index(&self) -> Index {
        Index(self.shared.published.last_index.load(Ordering::Relaxed))
    }

    /// Returns the current status of the node.
    pub fn status(&self) -> Status {
        // Release each guard before taking the next. A nested read lock deadlocks if the driver
        // requests the write lock in between.
        let database_bytes = self.shared.keyspace().size_bytes();
        let members = self.shared.members();
        let configuration = self.shared.membership().current;
        let published = &self.shared.published;
        Status {
            cluster: self.shared.cluster,
            node: self.shared.node,
            name: self.shared.name.clone(),
            consensus: self.shared.consensus,
            leader: NodeId::new(published.leader.load(Ordering::Relaxed)),
            term: published.term.load(Ordering::Relaxed),
            last_index: Index(published.last_index.load(Ordering::Relaxed)),
            commit: Index(published.commit.load(Ordering::Relaxed)),
            applied: Index(published.applied.load(Ordering::Relaxed)),
            database_bytes,
            quota_bytes: self.shared.quota_bytes,
            storage_failed: self.shared.storage_failed.get().cloned(),
            is_learner: !members.iter().any(|member| {
                // A node that has not received a configuration yet does not vote either.
                member.id == self.shared.node && !member.is_learner
            }),
            members,
            is_witness: configuration.is_witness(self.shared.node),
            write_quorum: configuration.voters().write_quorum(),
            election_quorum: configuration.voters().election_quorum(),
        }
    }

    /// Whether this node is the witness in the active configuration.
    pub fn is_witness(&self) -> bool {
        self.membership().current.is_witness(self.shared.node)
    }

    /// Whether this node knows a leader.
    pub(crate) fn has_leader(&self) -> bool {
        self.shared.published.has_leader()
    }

    /// Returns the current term or round. This is cheaper than [`Self::status`].
    pub fn term(&self) -> u64 {
        self.shared.published.term.load(Ordering::Relaxed)
    }

    /// Returns the cluster ID.
    pub fn cluster(&self) -> ClusterId {
        self.shared.cluster
    }

    /// Returns the member ID of this node.
    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// Returns the node's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}
