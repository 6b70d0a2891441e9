//! The simulated operator, who changes the membership and transfers the leadership.

use std::sync::Arc;
use std::time::Duration;

use althing_core::{Change, Configuration, NodeId, Quorum};

use super::{Stage, World};
use crate::profile::{Errand, pick_weighted};
use crate::shared::Event;
use crate::{Fault, Protocol};

/// A command that the operator sends to a node.
#[derive(Clone, Debug)]
pub(crate) enum Order {
    /// Changes the membership.
    Change(Vec<Change>),
    /// Transfers the leadership to this node.
    Transfer(NodeId),
}

/// The operator builds each command from the contacted node's possibly stale configuration, and
/// sends it at a random time.
impl<P: Protocol> World<P> {
    pub(super) fn operate(&mut self) {
        let Some(changes) = self.shared.profile.change.clone() else { return };
        if self.stage != Stage::Stormy {
            return;
        }
        let pause = self.operator.duration(Duration::ZERO, changes.pause_between * 2);
        self.shared.queue.push(self.shared.now + pause, Event::Operate);
        let Some(errand) = pick_weighted(&mut self.operator, &changes.weights) else { return };
        let leader = self.leader();
        let node = match leader {
            Some(leader) if self.operator.chance(changes.at_leader) => leader,
            _ => self.operator.below(self.nodes.len() as u64) as usize,
        };
        let place = &self.nodes[node];
        let (Some(server), None) = (place.server(), &place.backlog) else { return };
        let believed = server.configuration();
        let (life, me) = (place.life, self.shared.ids[node]);
        let Some(order) = self.order(errand, &believed, me) else { return };
        if self.shared.befalls(Fault::Membership, || format!("{order:?} at {me}")) {
            self.shared.note(node, || format!("receives operator command {order:?}"));
            self.with_server(node, Some(life), |server, shared| server.obey(shared, order));
        }
    }

    fn order(&mut self, errand: Errand, believed: &Configuration, me: NodeId) -> Option<Order> {
        let voters = believed.voters().nodes();
        let learners: Vec<NodeId> = believed.members().map(|(node, _)| node).collect();
        let learners: Vec<NodeId> =
            learners.into_iter().filter(|node| believed.is_learner(*node)).collect();
        Some(match errand {
            Errand::AddVoter => {
                let node = self.newcomers(believed, 1)?[0];
                Order::Change(vec![Change::AddVoter { node, metadata: self.card() }])
            }
            Errand::AddLearner => {
                let (node, card) = (self.newcomers(believed, 1)?[0], self.card());
                let lacks_witness = self.shared.profile.has_witness && believed.witness().is_none();
                Order::Change(vec![match lacks_witness {
                    true => Change::AddWitness { node, metadata: card },
                    false => Change::AddLearner { node, metadata: card },
                }])
            }
            Errand::Promote => {
                let node = self.one_of(&learners)?;
                Order::Change(vec![Change::Promote { node }])
            }
            Errand::Remove => {
                let any: Vec<NodeId> = voters.iter().chain(&learners).copied().collect();
                let node = if self.operator.chance(0.3) { me } else { self.one_of(&any)? };
                Order::Change(vec![Change::Remove { node }])
            }
            Errand::Replace => self.exchange(believed, &voters, 1)?,
            Errand::Exchange => self.exchange(believed, &voters, 2)?,
            Errand::SetCard => {
                let node = self.one_of(&voters)?;
                Order::Change(vec![Change::SetMetadata { node, metadata: self.card() }])
            }
            Errand::Transfer => {
                let any: Vec<NodeId> = voters.iter().chain(&learners).copied().collect();
                Order::Transfer(self.one_of(&any)?)
            }
        })
    }

    /// Builds a change that replaces `count` voters.
    fn exchange(
        &mut self,
        believed: &Configuration,
        voters: &[NodeId],
        count: usize,
    ) -> Option<Order> {
        let newcomers = self.newcomers(believed, count)?;
        let from = self.operator.below(voters.len().max(1) as u64) as usize;
        let going = (0..count.min(voters.len())).map(|step| voters[(from + step) % voters.len()]);
        let mut changes: Vec<Change> = going.map(|node| Change::Remove { node }).collect();
        let card = self.card();
        let coming = newcomers.into_iter();
        changes.extend(coming.map(|node| Change::AddVoter { node, metadata: Arc::clone(&card) }));
        Some(Order::Change(changes))
    }

    /// Picks `count` nodes that are not members. Occasionally includes removed ones, which must be
    /// refused.
    fn newcomers(&mut self, believed: &Configuration, count: usize) -> Option<Vec<NodeId>> {
        let forgets = self.operator.chance(0.1);
        let is_new =
            |node: &NodeId| !believed.contains(*node) && (forgets || !believed.was_removed(*node));
        let newcomers: Vec<NodeId> = self.shared.ids.iter().copied().filter(is_new).collect();
        (newcomers.len() >= count).then(|| newcomers[..count].to_vec())
    }

    fn one_of(&mut self, nodes: &[NodeId]) -> Option<NodeId> {
        let count = nodes.len() as u64;
        (count > 0).then(|| nodes[self.operator.below(count) as usize])
    }

    fn card(&mut self) -> Arc<[u8]> {
        let length = self.operator.below(20) as usize;
        vec![b'c'; length].into()
    }

    /// Returns `node` if it is a member, and usually a random member otherwise. Only runs without a
    /// steady load sometimes keep a non-member.
    pub(super) fn among_members(&mut self, node: usize) -> usize {
        let is_member = |node: &usize| {
            let members = self.shared.checker.members();
            members.contains(self.shared.ids[*node])
        };
        if self.shared.profile.change.is_none() || is_member(&node) {
            return node;
        }
        let members: Vec<usize> = (0..self.nodes.len()).filter(is_member).collect();
        let is_even = self.shared.profile.load.period.is_some();
        let stays = (!is_even && self.operator.chance(0.2)) || members.is_empty();
        if stays { node } else { members[self.operator.below(members.len() as u64) as usize] }
    }
}
