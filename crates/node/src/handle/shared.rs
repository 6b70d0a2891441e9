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

use althing_core::{ClusterId, NodeId};
use althing_keyspace::{Alarm, AlarmKind, Keyspace};
use althing_replication::runtime::members::MemberInfo;
use althing_replication::runtime::metrics::Instruments;
use althing_replication::runtime::{Consensus, Host, NodeIdentity, ReplicaState};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;

use super::status::{MemberStatus, Status};
use crate::compacted_hash::CompactedHash;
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
    pub(crate) quota_bytes: AtomicU64,
    pub(crate) space_alarm: SpaceAlarm,
    pub(crate) compacted_hash: CompactedHash,
    /// The counters, gauges and histograms of this node.
    pub metrics: Metrics,
    pub(crate) storage_failed: OnceLock<String>,
    pub(crate) replica: ReplicaState,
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
    hasher: RandomState,
    keyspace: RwLock<Keyspace>,
}

/// The whole shared state of a node, including unchecked access to its keyspace and tokens.
#[derive(Debug)]
pub(crate) struct Shared {
    state: NodeState,
    /// The authentication tokens that this node accepts.
    pub(crate) tokens: Tokens,
}

impl NodeState {
    /// Returns the name of the member that has found this node's log to be rolled back.
    pub fn member_with_longer_log(&self) -> Option<&str> {
        self.replica.member_with_longer_log.get().map(String::as_str)
    }
}

impl Deref for Shared {
    type Target = NodeState;

    fn deref(&self) -> &NodeState {
        &self.state
    }
}

impl Shared {
    pub(crate) fn new(info: NodeInfo, stopping: watch::Receiver<bool>, keyspace: Keyspace) -> Self {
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
            quota_bytes: quota_bytes.into(),
            space_alarm: SpaceAlarm::new(),
            compacted_hash: CompactedHash::default(),
            metrics: Metrics::default(),
            storage_failed: OnceLock::new(),
            watches,
            is_auth_enabled,
            has_caught_up: AtomicBool::new(false),
            limits,
            options,
            may_lack_auth: false,
            stopping,
            hasher: RandomState::new(),
            keyspace: RwLock::new(keyspace),
            replica: ReplicaState::new(
                NodeIdentity { cluster, node },
                initial_members,
                limits.timeout,
            ),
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

    /// Caches whether authentication is enabled, and drops all tokens if it is disabled.
    pub(crate) fn sync_auth_flag_and_tokens(&self, keyspace: &Keyspace) {
        let is_enabled = keyspace.auth().is_enabled();
        self.is_auth_enabled.store(is_enabled, Ordering::Release);
        if !is_enabled {
            self.tokens.clear();
        }
    }

    /// Records that a linearizable read has succeeded.
    pub(super) fn mark_caught_up(&self) {
        // Store only once, because client threads read this flag on every request.
        if !self.has_caught_up.load(Ordering::Relaxed) {
            self.has_caught_up.store(true, Ordering::Release);
        }
    }
}

impl Host for Shared {
    fn replica(&self) -> &ReplicaState {
        &self.replica
    }

    fn metrics(&self) -> Instruments<'_> {
        Instruments {
            leader_changes_seen: &self.metrics.leader_changes_seen,
            proposals_pending: &self.metrics.proposals_pending,
            proposals_failed: &self.metrics.proposals_failed,
            wal_fsync: &self.metrics.wal_fsync,
            slow_syncs: &self.metrics.slow_syncs,
            round_trips: &self.metrics.round_trips,
            peers: &self.metrics.peers,
        }
    }

    fn started_members(&self) -> BTreeMap<NodeId, String> {
        self.keyspace().members().iter().map(|(id, it)| (*id, it.name.clone())).collect()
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
        let configuration = self.replica.membership().current;
        Status {
            cluster: self.cluster,
            node: self.node,
            name: self.name.clone(),
            consensus: self.consensus,
            leader: self.replica.leader(),
            term: self.replica.term(),
            last_index: self.replica.last_index(),
            commit: self.replica.commit(),
            applied: self.replica.applied(),
            database_bytes,
            quota_bytes: self.quota_bytes.load(Ordering::Relaxed),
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

    /// Whether a linearizable read has succeeded since this node started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    /// Returns a random number that is very likely unique in the cluster.
    pub(crate) fn random_id(&self) -> u64 {
        let number = self.replica.next_proposal_id().0;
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
    /// Lists the members. IDs and peer URLs come from the committed configuration, and names and
    /// client URLs from the keyspace.
    fn members(&self) -> Vec<MemberStatus> {
        let membership = self.replica.membership();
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
