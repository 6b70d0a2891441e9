//! The leader and the members of a replicated machine.

use althing_core::NodeId;
use althing_state_machine::Record;
use tokio::sync::watch;

use crate::config::check_address;
use crate::runtime::members::{
    ChangeOrTransferError, MemberChangeRejection, MemberInfo, NewMember,
};
use crate::{Error, ErrorKind, Replicated, StateMachine};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// It is the address until an added member has started.
    pub name: String,
    /// Its `HOST:PORT`.
    pub address: String,
    /// An added member votes once it has caught up.
    pub is_voter: bool,
    /// Its [`StateMachine::VERSION`], once it has started.
    pub version: Option<u32>,
    /// The log entry after which its state was found to differ.
    pub diverged_by: Option<u64>,
    pub(crate) id: NodeId,
}

/// What one node knows, without asking another.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The term of Raft, or the round of Multi-Paxos. It grows with elections.
    pub term: u64,
    /// The last log entry that is known to be committed.
    pub committed: u64,
    /// The last log entry that this node has applied.
    pub applied: u64,
    /// The members, sorted by name.
    pub members: Vec<Member>,
    /// The names of those to which this node has no connection.
    pub unreachable: Vec<String>,
    /// Why the last snapshot was not saved. The log grows meanwhile.
    pub snapshot_error: Option<String>,
}

impl<M: StateMachine> Replicated<M> {
    /// Returns a channel with the name of the leader, which wakes at each change. A node learns
    /// late that it has lost the leadership, so two can believe that they lead.
    pub fn leader(&self) -> watch::Receiver<Option<String>> {
        self.node.host.leader.subscribe()
    }

    /// Returns the figures for monitoring.
    pub fn status(&self) -> Status {
        let handle = &self.node.handle;
        let members = self.known_members();
        Status {
            term: handle.term(),
            committed: handle.commit().0,
            applied: handle.applied().0,
            unreachable: members
                .iter()
                .filter(|member| self.node.is_unreachable(member.id))
                .map(|member| member.name.clone())
                .collect(),
            members,
            snapshot_error: self.node.host.snapshot_error.lock().clone(),
        }
    }

    /// Returns the current members, sorted by name.
    ///
    /// # Errors
    /// No majority responds.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        self.linearizable_barrier().await.map(|()| self.known_members())
    }

    /// Admits the node at `HOST:PORT`, which opens with [`Config::join`](crate::Config::join).
    ///
    /// # Errors
    /// A started member has that address, or no majority responds.
    pub async fn add_member(&self, address: &str) -> Result<(), Error> {
        check_address(address)?;
        if self
            .members()
            .await?
            .iter()
            .any(|member| member.address == address && !member.is_voter && member.version.is_none())
        {
            return Ok(());
        }

        let peer_urls = vec![self.node.settings.peer_url(address)];
        let member = NewMember { peer_urls, is_learner: false, is_witness: false };
        self.map_change_error(self.node.handle.add_member(member).await.map(drop)).await
    }

    /// Removes the member with this name or address for good. Its node stops.
    ///
    /// # Errors
    /// There is no such member, or no majority of the remaining ones responds.
    pub async fn remove_member(&self, member: &str) -> Result<(), Error> {
        let id = self.find_member_id(member).await?;
        self.map_change_error(self.node.handle.remove_member(id).await).await
    }

    /// Hands the leadership from this node to the member with this name or address.
    ///
    /// # Errors
    /// This node does not lead, or that member does not take over.
    pub async fn transfer_leadership(&self, member: &str) -> Result<(), Error> {
        let id = self.find_member_id(member).await?;
        self.map_change_error(self.node.handle.transfer_leadership(id).await).await
    }

    /// Declares that this node's state is right, although it counts as diverged. The other members
    /// count as diverged until a comparison shows that they agree with it.
    ///
    /// # Errors
    /// No majority responds.
    pub async fn trust_local_state(&self) -> Result<(), Error> {
        let members = self.members().await?;
        if self.check_not_diverged().is_ok() {
            return Ok(());
        }

        let members =
            members.iter().map(|member| (member.id, member.id != self.node.handle.node)).collect();
        let index = self.node.handle.applied();
        match self.node.propose(&Record::Verdict { index, members }).await {
            Ok(_) => self.linearizable_barrier().await,
            Err(error) => Err(self.explain_request_error(error).await),
        }
    }

    /// Fails if this node's state has diverged.
    pub(crate) fn check_not_diverged(&self) -> Result<(), Error> {
        let Some(index) = self.node.host.divergence_index(self.node.handle.node) else {
            return Ok(());
        };

        let names = self.member_names_where(|member| member.diverged_by.is_some());
        let message = format!(
            "the state of {names} has diverged by log entry {index}; make `apply` deterministic, \
             raise `VERSION` with each change of the state's fields, and replace the member, or \
             call `trust_local_state` on one whose state is right"
        );
        Err(Error::new(ErrorKind::Diverged, message))
    }

    pub(crate) fn member_names_where(&self, is_meant: impl Fn(&Member) -> bool) -> String {
        Vec::from_iter(self.known_members().into_iter().filter(is_meant).map(|member| member.name))
            .join(", ")
    }

    fn known_members(&self) -> Vec<Member> {
        let committed = self.node.handle.membership().committed;
        let member = |(id, info): (NodeId, MemberInfo)| Member {
            address: info.addresses().concat(),
            name: if info.name.is_empty() { info.addresses().concat() } else { info.name },
            is_voter: !committed.is_learner(id),
            version: self.node.host.version_of(id),
            diverged_by: self.node.host.divergence_index(id),
            id,
        };

        let mut members = Vec::from_iter(self.node.handle.members().into_iter().map(member));
        members.sort_by(|one, other| one.name.cmp(&other.name));
        members
    }

    async fn find_member_id(&self, member: &str) -> Result<NodeId, Error> {
        let mut found = self.members().await?;
        found.retain(|known| known.name == member || known.address == member);
        match &found[..] {
            [only] => Ok(only.id),
            [] => Err(Error::input(format!("no member has the name or address {member:?}"))),
            _ => Err(Error::input(format!("several members are named {member:?}; use an address"))),
        }
    }

    async fn map_change_error(
        &self,
        outcome: Result<(), ChangeOrTransferError>,
    ) -> Result<(), Error> {
        use ChangeOrTransferError::{Refused, Request, TransferTookTooLong};
        match outcome {
            Ok(()) => Ok(()),
            Err(Request(error)) => Err(self.explain_request_error(error).await),
            Err(error @ TransferTookTooLong) => Err(Error::new(ErrorKind::Unknown, error)),
            Err(Refused(why @ MemberChangeRejection::Unhealthy)) => {
                Err(Error::new(ErrorKind::Unavailable, why))
            }
            Err(error) => Err(Error::input(error)),
        }
    }
}
