//! The state that the driver shares with other threads.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use althing_consensus::ProposalId;
use althing_core::{Ballot, ClusterId, Configuration, Index, NodeId};
use tokio::sync::{SetOnce, watch};

use super::status::PublishedStatus;
use crate::runtime::members::{MemberInfo, MembershipView};
use crate::runtime::metrics::Instruments;
use crate::runtime::peers::NodeIdentity;
use crate::runtime::random;

/// The part of an application that all threads of the runtime can ask.
pub trait Host: fmt::Debug + Send + Sync + 'static {
    fn replica(&self) -> &ReplicaState;

    fn metrics(&self) -> Instruments<'_>;

    /// Returns the names of the members that have recorded a start in the replicated state. Such
    /// a member must never start again without its data.
    fn started_members(&self) -> BTreeMap<NodeId, String>;
}

pub(crate) type Shared = dyn Host;

impl Deref for Shared {
    type Target = ReplicaState;

    fn deref(&self) -> &ReplicaState {
        self.replica()
    }
}

impl Shared {
    /// Lists the committed members. An added member has no name until it has started.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, MemberInfo> {
        let membership = self.membership();
        let mut members = membership.member_infos(&membership.committed);
        for (id, name) in self.started_members() {
            members.entry(id).and_modify(|info| info.name = name);
        }
        members
    }

    /// Returns the name of a member for log lines, or its ID if the name is not known yet.
    pub(crate) fn member_name(&self, id: NodeId) -> String {
        let named = self.members().remove(&id).filter(|info| !info.name.is_empty());
        named.map_or_else(|| id.to_string(), |info| info.name)
    }
}

/// The identity, the consensus status and the membership of a node.
#[derive(Debug)]
pub struct ReplicaState {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) request_timeout: Duration,
    /// Set when a peer reports that this node's removal is committed.
    pub(crate) removed: SetOnce<()>,
    /// The name of the peer that has reported a rollback of this node.
    pub member_with_longer_log: OnceLock<String>,
    pub published: PublishedStatus,
    /// The next proposal ID. It starts at a random value, so that entries of an earlier run are not
    /// mistaken for proposals of this run.
    next_proposal_id: AtomicU64,
    membership: watch::Sender<MembershipView>,
}

impl ReplicaState {
    pub fn new(
        NodeIdentity { cluster, node }: NodeIdentity,
        initial_members: BTreeMap<NodeId, MemberInfo>,
        request_timeout: Duration,
    ) -> Self {
        Self {
            cluster,
            node,
            request_timeout,
            removed: SetOnce::new(),
            member_with_longer_log: OnceLock::new(),
            published: PublishedStatus::default(),
            next_proposal_id: AtomicU64::new(random()),
            membership: watch::Sender::new(MembershipView {
                initial_members: initial_members.into(),
                ..MembershipView::default()
            }),
        }
    }

    pub fn leader(&self) -> Option<NodeId> {
        NodeId::new(self.published.leader.load(Ordering::Relaxed))
    }

    pub fn commit(&self) -> Index {
        Index(self.published.commit.load(Ordering::Relaxed))
    }

    pub fn applied(&self) -> Index {
        Index(self.published.applied.load(Ordering::Relaxed))
    }

    /// Waits until a starting node has applied what it had committed before.
    pub async fn replayed(&self, committed: Index) {
        while self.applied() < committed {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Allocates a proposal ID.
    pub fn next_proposal_id(&self) -> ProposalId {
        ProposalId(self.next_proposal_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Publishes a new active configuration, which may be uncommitted.
    pub fn publish_configuration(&self, configuration: Arc<Configuration>) {
        self.membership.send_modify(|membership| membership.current = configuration);
    }

    /// Publishes the configuration that was committed at `index`.
    pub fn publish_committed_configuration(&self, index: Index, configuration: Arc<Configuration>) {
        self.membership.send_modify(|membership| {
            membership.committed = configuration;
            membership.committed_index = index;
        });
    }

    /// Returns the current term or round.
    pub fn term(&self) -> u64 {
        self.published.term.load(Ordering::Relaxed)
    }

    /// Whether this node knows a leader.
    pub fn has_leader(&self) -> bool {
        self.published.leader.load(Ordering::Relaxed) != 0
    }

    /// Returns the index of the last entry in the local log.
    pub fn last_index(&self) -> Index {
        Index(self.published.last_index.load(Ordering::Relaxed))
    }

    /// Whether this node has term zero and an empty log.
    pub fn has_empty_log(&self) -> bool {
        let published = &self.published;
        let is_zero = |number: &AtomicU64| number.load(Ordering::Relaxed) == 0;
        is_zero(&published.term) && is_zero(&published.last_index)
    }

    /// Returns the ballot under which the last applied entry was first proposed.
    pub fn applied_ballot(&self) -> Ballot {
        *self.published.applied_ballot.lock()
    }

    /// Returns a copy of the current membership view.
    pub fn membership(&self) -> MembershipView {
        self.membership.borrow().clone()
    }

    /// Subscribes to changes of the membership view.
    pub fn subscribe_membership(&self) -> watch::Receiver<MembershipView> {
        self.membership.subscribe()
    }

    /// Whether this node is the witness in the active configuration.
    pub fn is_witness(&self) -> bool {
        self.membership.borrow().current.is_witness(self.node)
    }
}
