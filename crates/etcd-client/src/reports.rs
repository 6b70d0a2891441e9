//! Combines what the members of a cluster report, which can differ.

use std::collections::BTreeMap;

use althing_etcd_api::etcdserverpb::{MemberListResponse, StatusResponse};

/// Returns the ID of the leader that most nodes in the highest term report, if any.
pub fn reported_leader<'a>(
    statuses: impl Iterator<Item = &'a StatusResponse> + Clone,
) -> Option<u64> {
    let term = statuses.clone().map(|status| status.raft_term).max()?;
    let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
    for status in statuses.filter(|status| status.raft_term == term && status.leader != 0) {
        *votes.entry(status.leader).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(_, count)| *count).map(|(leader, _)| leader)
}

/// Ranks a member list by its number of client addresses, then by its term. A node that has just
/// started and reaches no peer does not know the other members' addresses.
pub fn member_list_rank(list: &MemberListResponse) -> (usize, u64) {
    let addressed = list.members.iter().filter(|member| !member.api_urls().is_empty());
    (addressed.count(), list.header.map_or(0, |header| header.raft_term))
}

/// Returns the member's ID and the kind of alarm, if an error of a status is an alarm.
pub fn parse_alarm(error: &str) -> Option<(u64, &str)> {
    let (member, kind) = error.trim().strip_prefix("memberID:")?.split_once(" alarm:")?;
    Some((member.trim().parse().ok()?, kind.trim()))
}
