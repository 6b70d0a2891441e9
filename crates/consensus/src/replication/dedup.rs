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
pub(super) struct Taken {
    seen: BTreeSet<ProposalId>,
    oldest_first: VecDeque<ProposalId>,
}

impl Taken {
    const KEPT_MAX: usize = 1 << 14;

    /// Records `id`. Returns whether it is new.
    pub(super) fn take(&mut self, id: ProposalId) -> bool {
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
    fn a_proposal_is_taken_once_in_whatever_order_it_comes() {
        let mut taken = Taken::default();
        assert!(taken.take(ProposalId(8)));
        assert!(taken.take(ProposalId(5)));
        assert!(!taken.take(ProposalId(8)));
        assert!(!taken.take(ProposalId(5)));
        assert!(taken.take(ProposalId(0)));
    }

    #[test]
    fn a_follower_that_starts_again_with_smaller_names_is_heard() {
        let mut taken = Taken::default();
        let many = Taken::KEPT_MAX as u64 + 10;
        assert!((many..2 * many).all(|id| taken.take(ProposalId(id))));
        assert!((0..10).all(|id| taken.take(ProposalId(id))));
        assert!(!taken.take(ProposalId(2 * many - 1)), "the last ones are remembered");
        assert_eq!(taken.seen.len(), Taken::KEPT_MAX);
    }
}
