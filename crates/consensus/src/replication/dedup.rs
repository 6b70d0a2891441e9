//! Deduplicates forwarded proposals on the leader.

use std::collections::{BTreeSet, VecDeque};

use crate::ProposalId;

/// The ids of one follower's recently forwarded proposals. If the network duplicates a message, its
/// commands are appended only once, and rejected ones stay rejected.
///
/// The set keeps the last [`RecentProposals::KEPT_MAX`] ids in arrival order, because a restarted
/// follower may use lower ids. A duplicate that arrives later than that is appended again. Ordered
/// connections such as TCP produce no duplicates.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentProposals {
    seen: BTreeSet<ProposalId>,
    oldest_first: VecDeque<ProposalId>,
}

impl RecentProposals {
    const KEPT_MAX: usize = 1 << 14;

    /// Records `id`. Returns whether it is new.
    pub(super) fn insert(&mut self, id: ProposalId) -> bool {
        if !self.seen.insert(id) {
            return false;
        }
        self.oldest_first.push_back(id);
        if self.oldest_first.len() > Self::KEPT_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.seen.remove(&oldest);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_are_detected_in_any_order() {
        let mut recent_proposals = RecentProposals::default();
        assert!(recent_proposals.insert(ProposalId(8)));
        assert!(recent_proposals.insert(ProposalId(5)));
        assert!(!recent_proposals.insert(ProposalId(8)));
        assert!(!recent_proposals.insert(ProposalId(5)));
        assert!(recent_proposals.insert(ProposalId(0)));
    }

    #[test]
    fn lower_ids_after_a_follower_restart_are_accepted() {
        let mut recent_proposals = RecentProposals::default();
        let many = RecentProposals::KEPT_MAX as u64 + 10;
        assert!((many..2 * many).all(|id| recent_proposals.insert(ProposalId(id))));
        assert!((0..10).all(|id| recent_proposals.insert(ProposalId(id))));
        assert!(!recent_proposals.insert(ProposalId(2 * many - 1)), "the last ones are remembered");
        assert_eq!(recent_proposals.seen.len(), RecentProposals::KEPT_MAX);
    }
}
