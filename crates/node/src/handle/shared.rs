//! The state that the driver shares with other threads.
//!
//! It has two layers. [`NodeState`] exposes no keys, users or tokens, so client services read it
//! freely. [`Shared`] adds unchecked access to those, and client services never receive it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use althing_consensus::ProposalId;
use althing_core::{Ballot, ClusterId, Configuration, Index, NodeId};
use althing_keyspace::{Alarm, AlarmKind, Keyspace};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::{SetOnce, watch};

use super::status::{MemberStatus, PublishedStatus, Status};
use crate::compacted_hash::CompactedHash;
use crate::consensus::Consensus;
use crate::members::{MemberInfo, MembershipView};
use crate::metrics::Metrics;
use crate::options::Options;
use crate::space_alarm::SpaceAlarm;
use crate::tokens::Tokens;
use crate::watches::Watches;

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
    pub(crate) limits: TimeLimits,
    pub(crate) options: Options,
}

/// Time limits for requests, leases and tokens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimits {
    /// Maximum time that a request waits for its result.
    pub(crate) timeout: Duration,
    /// Minimum lease TTL in seconds. A lease must outlast an election.
    pub(crate) lease_seconds_min: i64,
    /// Idle time after which a simple token expires.
    pub(crate) token_ttl: Duration,
}

/// The part of a node's state that can be read without a permission check.
#[derive(Debug)]
pub struct NodeState {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    name: String,
    consensus: Consensus,
    pub(crate) quota_bytes: u64,
    pub(crate) space_alarm: SpaceAlarm,
    pub(crate) compacted_hash: CompactedHash,
    /// The counters, gauges and histograms of this node.
    pub metrics: Metrics,
    /// Set when a peer reports that this node's removal is committed.
    pub(crate) removed: SetOnce<()>,
    pub(crate) storage_failed: OnceLock<String>,
    pub(crate) published: PublishedStatus,
    pub(crate) watches: Arc<Watches>,
    /// Caches whether authentication is enabled in the keyspace.
    is_auth_enabled: AtomicBool,
    /// Whether the keyspace contains every write acknowledged before this node started.
    has_caught_up: AtomicBool,
    /// Whether an entry beyond the commit mark enables authentication.
    pub(crate) may_lack_auth: bool,
    pub(crate) limits: TimeLimits,
    pub(crate) options: Options,
    /// Becomes `true` when the node starts to shut down.
    stopping: watch::Receiver<bool>,
    /// The next proposal ID. It starts at a random value, so that entries of an earlier run are not
    /// mistaken for proposals of this run.
    next_proposal_id: AtomicU64,
    hasher: RandomState,
    keyspace: RwLock<Keyspace>,
    membership: watch::Sender<MembershipView>,
}

/// The whole shared state of a node, including unchecked access to its keyspace and tokens.
#[derive(Debug)]
pub(crate) struct Shared {
    state: NodeState,
    /// The authentication tokens that this node accepts.
    pub(crate) tokens: Tokens,
}

impl Deref for Shared {
    type Target = NodeState;

    fn deref(&self) -> &NodeState {
        &self.state
    }
}

impl Shared {
    pub(crate) fn new(
        info: NodeInfo,
        first_proposal: u64,
        stopping: watch::Receiver<bool>,
        keyspace: Keyspace,
    ) -> Self {
        let NodeInfo {
            cluster,
            node,
            name,
            consensus,
            initial_members,
            quota_bytes,
            limits,
            options,
        } = info;
        let watches = Arc::new(Watches::default());
        // No watches exist yet. This only records the current revision as the starting point.
        watches.notify(&keyspace);
        let is_auth_enabled = AtomicBool::new(keyspace.auth().is_enabled());
        let state = NodeState {
            cluster,
            node,
            name,
            consensus,
            quota_bytes,
            space_alarm: SpaceAlarm::new(),
            compacted_hash: CompactedHash::default(),
            metrics: Metrics::default(),
            removed: SetOnce::new(),
            storage_failed: OnceLock::new(),
            published: PublishedStatus::default(),
            watches,
            is_auth_enabled,
            has_caught_up: AtomicBool::new(false),
            limits,
            options,
            may_lack_auth: false,
            stopping,
            next_proposal_id: AtomicU64::new(first_proposal),
            hasher: RandomState::new(),
            keyspace: RwLock::new(keyspace),
            membership: watch::Sender::new(MembershipView {
                initial_members: initial_members.into(),
                ..MembershipView::default()
            }),
        };
        Self { state, tokens: Tokens::new(limits.token_ttl) }
    }

    pub(crate) const fn lacking_auth_if(mut self, may_lack_auth: bool) -> Self {
        self.state.may_lack_auth = may_lack_auth;
        self
    }

    /// Locks the keyspace for reading. Commands wait meanwhile, so hold the guard briefly.
    pub(crate) fn keyspace(&self) -> RwLockReadGuard<'_, Keyspace> {
        self.state.read_keyspace()
    }

    pub(crate) fn keyspace_mut(&self) -> RwLockWriteGuard<'_, Keyspace> {
        self.keyspace.write()
    }

    pub(crate) fn record_apply(&self, took: Duration) {
        self.metrics.apply.observe(took);
        let slow = &self.metrics.slow_applies;
        slow.observe("apply request took too long", "entries", took, self.options.slow_apply);
    }

    /// Allocates a proposal ID.
    pub(crate) fn next_proposal_id(&self) -> ProposalId {
        ProposalId(self.next_proposal_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Caches whether authentication is enabled, and drops all tokens if it is disabled.
    pub(crate) fn sync_auth_flag_and_tokens(&self, keyspace: &Keyspace) {
        let is_enabled = keyspace.auth().is_enabled();
        self.is_auth_enabled.store(is_enabled, Ordering::Release);
        if !is_enabled {
            self.tokens.clear();
        }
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

    /// Records that a linearizable read has succeeded.
    pub(super) fn mark_caught_up(&self) {
        // Store only once, because client threads read this flag on every request.
        if !self.has_caught_up.load(Ordering::Relaxed) {
            self.has_caught_up.store(true, Ordering::Release);
        }
    }
}

/// Identity and consensus status.
impl NodeState {
    /// Returns the member ID of this node.
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the current status of the node.
    pub fn status(&self) -> Status {
        // Release each guard before taking the next. A nested read lock deadlocks if the driver
        // requests the write lock in between.
        let database_bytes = self.read_keyspace().size_bytes();
        let members = self.members();
        let configuration = self.membership().current;
        let published = &self.published;
        Status {
            cluster: self.cluster,
            node: self.node,
            name: self.name.clone(),
            consensus: self.consensus,
            leader: NodeId::new(published.leader.load(Ordering::Relaxed)),
            term: published.term.load(Ordering::Relaxed),
            last_index: Index(published.last_index.load(Ordering::Relaxed)),
            commit: Index(published.commit.load(Ordering::Relaxed)),
            applied: Index(published.applied.load(Ordering::Relaxed)),
            database_bytes,
            quota_bytes: self.quota_bytes,
            storage_failed: self.storage_failed.get().cloned(),
            is_learner: !members.iter().any(|member| {
                // A node that has not received a configuration yet does not vote either.
                member.id == self.node && !member.is_learner
            }),
            members,
            is_witness: configuration.is_witness(self.node),
            write_quorum: configuration.voters().write_quorum(),
            election_quorum: configuration.voters().election_quorum(),
        }
    }

    /// Returns the current term or round. This is cheaper than [`Self::status`].
    pub(crate) fn term(&self) -> u64 {
        self.published.term.load(Ordering::Relaxed)
    }

    /// Whether this node knows a leader.
    pub(crate) fn has_leader(&self) -> bool {
        self.published.leader.load(Ordering::Relaxed) != 0
    }

    /// Returns the index of the last entry in the local log.
    pub(crate) fn last_index(&self) -> Index {
        Index(self.published.last_index.load(Ordering::Relaxed))
    }

    /// Whether this node has term zero and an empty log.
    pub(crate) fn has_empty_log(&self) -> bool {
        let published = &self.published;
        let is_zero = |number: &AtomicU64| number.load(Ordering::Relaxed) == 0;
        is_zero(&published.term) && is_zero(&published.last_index)
    }

    /// Returns the ballot under which the last applied entry was first proposed.
    pub(crate) fn applied_ballot(&self) -> Ballot {
        *self.published.applied_ballot.lock()
    }

    /// Whether a linearizable read has succeeded since this node started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    /// Returns a random number that is very likely unique in the cluster.
    pub(crate) fn random_id(&self) -> u64 {
        let number = self.next_proposal_id.fetch_add(1, Ordering::Relaxed);
        self.hasher.hash_one(number)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Resolves when the node starts to shut down.
    pub(crate) async fn stopping(&self) {
        // A dropped sender also means that the node has stopped.
        let _ = self.stopping.clone().wait_for(|stopping| *stopping).await;
    }
}

/// Membership.
impl NodeState {
    /// Returns a copy of the current membership view.
    pub(crate) fn membership(&self) -> MembershipView {
        self.membership.borrow().clone()
    }

    /// Subscribes to changes of the membership view.
    pub(crate) fn subscribe_membership(&self) -> watch::Receiver<MembershipView> {
        self.membership.subscribe()
    }

    /// Whether this node is the witness in the active configuration.
    pub(crate) fn is_witness(&self) -> bool {
        self.membership.borrow().current.is_witness(self.node)
    }

    /// Lists the members. IDs and peer URLs come from the committed configuration, and names and
    /// client URLs from the keyspace.
    fn members(&self) -> Vec<MemberStatus> {
        let membership = self.membership();
        let keyspace = self.read_keyspace();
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

/// Keyspace metadata.
impl NodeState {
    /// Lock poisoning is ignored: a panic during a write stops the driver, and with it every
    /// response that could depend on the partial write.
    fn read_keyspace(&self) -> RwLockReadGuard<'_, Keyspace> {
        self.keyspace.read()
    }

    /// Whether authentication is enabled in the local state.
    pub(crate) fn is_auth_enabled(&self) -> bool {
        self.is_auth_enabled.load(Ordering::Acquire)
    }

    pub(crate) fn revision(&self) -> i64 {
        self.read_keyspace().revision()
    }

    pub(crate) fn compacted_revision(&self) -> i64 {
        self.read_keyspace().compacted_revision()
    }

    /// Returns the replicated alarms. They do not include the local `space_alarm`.
    pub(crate) fn alarms(&self) -> BTreeSet<Alarm> {
        self.read_keyspace().alarms().clone()
    }

    /// Whether a replicated alarm of this kind is active.
    pub(crate) fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.read_keyspace().has_alarm(kind)
    }

    /// Returns the number of leases and the number of keys attached to them.
    pub(crate) fn lease_and_attached_key_counts(&self) -> (usize, usize) {
        let keyspace = self.read_keyspace();
        let attached = keyspace.leases().map(|(_, lease)| lease.keys().len()).sum();
        (keyspace.leases().len(), attached)
    }

    /// Returns the number of keys, and the revision of the last compaction or zero.
    pub(crate) fn key_count_and_compacted_revision(&self) -> (usize, i64) {
        let keyspace = self.read_keyspace();
        (keyspace.key_count(), keyspace.compacted_revision().max(0))
    }
}
