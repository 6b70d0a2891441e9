//! The termination protocols of three-phase commit.

use std::collections::BTreeMap;

use althing_core::{Majority, NodeId, Quorum as _};

use super::{SiteRecord, State};
use crate::Decision;
use crate::planted::{Bug, planted};

/// The termination protocol: how a coordinator decides after a takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Termination {
    /// Uses the sites that respond, and presumes that the others have crashed.
    Reachable,
    /// Requires a majority of all sites.
    Quorum,
}

/// A new coordinator's next action, derived from the sites' states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextAction {
    /// The decision is final.
    Decided(Decision),
    /// No site can have decided otherwise. Run a pre-commit or pre-abort round for this decision.
    Attempt(Decision),
    /// Too few sites responded.
    Blocked,
}

impl Termination {
    /// Returns whether the sites in `holds` are enough to proceed without waiting for a timeout.
    pub(super) fn has_enough_sites(self, sites: &Majority, holds: &dyn Fn(NodeId) -> bool) -> bool {
        if planted(Bug::NeedsNoQuorum) && self == Self::Quorum {
            return true;
        }
        match self {
            Self::Reachable => sites.nodes().into_iter().all(holds),
            Self::Quorum => sites.is_phase_two_quorum(holds),
        }
    }

    /// Applies the rules T1 to T4, or those of E3PC.
    pub(super) fn next_action(
        self,
        sites: &Majority,
        reports: &BTreeMap<NodeId, SiteRecord>,
    ) -> NextAction {
        let states = || reports.values().map(|durable| durable.state);
        for decision in [Decision::Abort, Decision::Commit] {
            if states().any(|state| state == State::Decided(decision)) {
                return NextAction::Decided(decision);
            }
        }
        match self {
            // T3: if no site is pre-committed, none has committed and none will.
            Self::Reachable if states().all(|state| state != State::PreCommitted) => {
                NextAction::Decided(Decision::Abort)
            }
            // T4: a site is pre-committed, so commit after another pre-commit round.
            Self::Reachable => NextAction::Attempt(Decision::Commit),
            Self::Quorum if !self.has_enough_sites(sites, &|node| reports.contains_key(&node)) => {
                NextAction::Blocked
            }
            Self::Quorum => NextAction::Attempt(last_attempt_decision(reports)),
        }
    }
}

/// Returns the decision of the latest attempt, which is the only one that may have become final.
/// All sites that saw one attempt agree on its decision.
fn last_attempt_decision(reports: &BTreeMap<NodeId, SiteRecord>) -> Decision {
    let last = reports.values().map(|durable| durable.last_attempt).max().unwrap_or_default();
    let is_last = |it: &&SiteRecord| it.last_attempt == last;
    let is_last = |it: &&SiteRecord| is_last(it) || planted(Bug::IgnoresAttempts);
    let is_commit = reports.values().filter(is_last).any(|it| it.state == State::PreCommitted);
    if is_commit { Decision::Commit } else { Decision::Abort }
}
