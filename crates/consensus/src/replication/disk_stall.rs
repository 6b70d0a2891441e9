//! Moves leadership away from a node whose disk has stalled.

use althing_core::Time;

use super::{Machine, Protocol, Role};

impl<P: Protocol> Machine<P> {
    /// Returns whether a write has been in flight for an election timeout or longer.
    pub(super) fn is_disk_stalled(&self, now: Time) -> bool {
        let timeout = self.options.election_timeout;
        self.journal.oldest_write_issued_at().is_some_and(|since| now.since(since) >= timeout)
    }

    /// Transfers leadership if the leader's disk has stalled. Such a leader can still commit
    /// through its followers, but it tolerates one failure fewer and its pending writes pile up. It
    /// tries one transfer to a voter whose disk is ahead, and steps down if that fails. It stays
    /// the leader if no voter's disk is ahead, or if too few members are active to elect a
    /// successor.
    pub(super) fn abdicate_if_disk_stalled(&mut self, now: Time) {
        if self.is_transferring_leadership() {
            return;
        }
        if !self.is_disk_stalled(now) {
            // The next stall gets a new transfer attempt.
            if let Role::Leader(leader) = &mut self.role {
                leader.has_tried_transfer = false;
            }
            return;
        }
        if !self.has_active_election_quorum(now) {
            return;
        }
        let timeout = self.options.election_timeout;
        let durable = self.journal.durable_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let current = self.configurations.current();
        let can_lead = |node| current.voters().contains(node) && !current.is_witness(node);
        let further = leader.progress.iter().filter(|(node, progress)| {
            can_lead(**node) && progress.is_active(now, timeout) && progress.matched > durable
        });
        let Some((furthest, _)) = further.max_by_key(|(_, progress)| progress.matched) else {
            return;
        };
        let furthest = *furthest;
        if std::mem::replace(&mut leader.has_tried_transfer, true) {
            self.become_follower(now, self.epoch(), None);
        } else {
            // The checks above rule out every error.
            let _ = self.start_leadership_transfer(now, furthest);
        }
    }
}
