//! The simulated operator, who changes the membership and transfers the leadership.

use std::sync::Arc;
use std::time::Duration;

use althing_core::{Change, Configuration, NodeId, Quorum};

use super::{Phase, World};
use crate::profile::{OperatorAction, pick_weighted};
use crate::shared::Event;
use crate::{Fault, Protocol};

/// A command that the operator sends to a node.
#[derive(Clone, Debug)]
pub(crate) enum AdminCommand {
    /// Changes the membership.
    Change(Vec<Change>),
    /// Transfers the leadership to this node.
    Transfer(NodeId),
}

/// The operator builds each command from the contacted node's possibly stale configuration, and
/// sends it at a random time.
impl<P: Protocol> World<P> {
    pub(super) fn run_operator_action(&mut self) {
        let Some(operator) = self.shared.profile.operator.clone() else { return };
        if self.phase != Phase::Injecting {
            return;
        }
        let pause = self.operator_random.duration(Duration::ZERO, operator.mean_interval * 2);
        self.shared.queue.push(self.shared.now + pause, Event::OperatorAction);
        let Some(action) = pick_weighted(&mut self.operator_random, &operator.weights) else {
            return;
        };
        let leader = self.leader();
        let node = match leader {
            Some(leader) if self.operator_random.chance(operator.at_leader) => leader,
            _ => self.operator_random.below(self.nodes.len() as u64) as usize,
        };
        let target = &self.nodes[node];
        let (Some(server), None) = (target.server(), &target.backlog) else { return };
        let configuration = server.configuration();
        let incarnation = target.incarnation;
        let me = self.shared.ids[node];
        let Some(command) = self.build_admin_command(action, &configuration, me) else { return };
        if self.shared.should_inject(Fault::Membership, || format!("{command:?} at {me}")) {
            self.shared.log_to_timeline(node, || format!("receives operator command {command:?}"));
            self.step_server(node, Some(incarnation), |server, shared| {
                server.on_admin_command(shared, command)
            });
        }
    }

    fn build_admin_command(
        &mut self,
        action: OperatorAction,
        configuration: &Configuration,
        me: NodeId,
    ) -> Option<AdminCommand> {
        let voters = configuration.voters().nodes();
        let learners: Vec<NodeId> = configuration.members().map(|(node, _)| node).collect();
        let learners: Vec<NodeId> =
            learners.into_iter().filter(|node| configuration.is_learner(*node)).collect();
        Some(match action {
            OperatorAction::AddVoter => {
                let node = self.pick_non_members(configuration, 1)?[0];
                AdminCommand::Change(vec![Change::AddVoter {
                    node,
                    metadata: self.draw_metadata(),
                }])
            }
            OperatorAction::AddLearner => {
                let node = self.pick_non_members(configuration, 1)?[0];
                let metadata = self.draw_metadata();
                let lacks_witness =
                    self.shared.profile.has_witness && configuration.witness().is_none();
                AdminCommand::Change(vec![match lacks_witness {
                    true => Change::AddWitness { node, metadata },
                    false => Change::AddLearner { node, metadata },
                }])
            }
            OperatorAction::Promote => {
                let node = self.one_of(&learners)?;
                AdminCommand::Change(vec![Change::Promote { node }])
            }
            OperatorAction::Remove => {
                let any: Vec<NodeId> = voters.iter().chain(&learners).copied().collect();
                let node = if self.operator_random.chance(0.3) { me } else { self.one_of(&any)? };
                AdminCommand::Change(vec![Change::Remove { node }])
            }
            OperatorAction::ReplaceOne => {
                self.build_voter_replacement(configuration, &voters, 1)?
            }
            OperatorAction::ReplaceTwo => {
                self.build_voter_replacement(configuration, &voters, 2)?
            }
            OperatorAction::SetMetadata => {
                let node = self.one_of(&voters)?;
                AdminCommand::Change(vec![Change::SetMetadata {
                    node,
                    metadata: self.draw_metadata(),
                }])
            }
            OperatorAction::Transfer => {
                let any: Vec<NodeId> = voters.iter().chain(&learners).copied().collect();
                AdminCommand::Transfer(self.one_of(&any)?)
            }
        })
    }

    /// Builds a change that replaces `count` voters.
    fn build_voter_replacement(
        &mut self,
        configuration: &Configuration,
        voters: &[NodeId],
        count: usize,
    ) -> Option<AdminCommand> {
        let non_members = self.pick_non_members(configuration, count)?;
        let from = self.operator_random.below(voters.len().max(1) as u64) as usize;
        let going = (0..count.min(voters.len())).map(|step| voters[(from + step) % voters.len()]);
        let mut changes: Vec<Change> = going.map(|node| Change::Remove { node }).collect();
        let metadata = self.draw_metadata();
        let coming = non_members.into_iter();
        changes
            .extend(coming.map(|node| Change::AddVoter { node, metadata: Arc::clone(&metadata) }));
        Some(AdminCommand::Change(changes))
    }

    /// Picks `count` nodes that are not members. Occasionally includes removed ones, which must be
    /// refused.
    fn pick_non_members(
        &mut self,
        configuration: &Configuration,
        count: usize,
    ) -> Option<Vec<NodeId>> {
        let includes_removed = self.operator_random.chance(0.1);
        let is_new = |node: &NodeId| {
            !configuration.contains(*node)
                && (includes_removed || !configuration.was_removed(*node))
        };
        let non_members: Vec<NodeId> = self.shared.ids.iter().copied().filter(is_new).collect();
        (non_members.len() >= count).then(|| non_members[..count].to_vec())
    }

    fn one_of(&mut self, nodes: &[NodeId]) -> Option<NodeId> {
        let count = nodes.len() as u64;
        (count > 0).then(|| nodes[self.operator_random.below(count) as usize])
    }

    fn draw_metadata(&mut self) -> Arc<[u8]> {
        let length = self.operator_random.below(20) as usize;
        vec![b'c'; length].into()
    }

    /// Returns `node` if it is a member, and usually a random member otherwise. Only runs without a
    /// steady load sometimes keep a non-member.
    pub(super) fn redirect_to_member(&mut self, node: usize) -> usize {
        let is_member = |node: &usize| {
            let members = self.shared.checker.committed_configuration();
            members.contains(self.shared.ids[*node])
        };
        if self.shared.profile.operator.is_none() || is_member(&node) {
            return node;
        }
        let members: Vec<usize> = (0..self.nodes.len()).filter(is_member).collect();
        let is_steady = self.shared.profile.load.period.is_some();
        let stays = (!is_steady && self.operator_random.chance(0.2)) || members.is_empty();
        if stays {
            node
        } else {
            members[self.operator_random.below(members.len() as u64) as usize]
        }
    }
}
