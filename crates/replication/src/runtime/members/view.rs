//! A node's local view of the cluster membership.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_core::{Configuration, Index, NodeId, Quorum as _};

use super::info::MemberInfo;

/// The active and the committed configuration, as known to this node.
#[derive(Clone, Debug, Default)]
pub struct MembershipView {
    /// The active configuration. It may be uncommitted, and can then be rolled back.
    pub current: Arc<Configuration>,
    /// The last configuration known to be committed.
    pub committed: Arc<Configuration>,
    /// The log index of the committed configuration, or zero for the initial one.
    pub committed_index: Index,
    /// The metadata of the initial members, from the settings.
    pub initial_members: Arc<BTreeMap<NodeId, MemberInfo>>,
}

impl MembershipView {
    /// Returns the metadata of every member of `configuration`.
    pub fn member_infos(&self, configuration: &Configuration) -> BTreeMap<NodeId, MemberInfo> {
        let info =
            |(node, bytes): (NodeId, &Arc<[u8]>)| (node, self.decode_info_or_initial(node, bytes));
        configuration.members().map(info).collect()
    }

    /// Returns the addresses to dial for each member: first those from the configuration, then
    /// those from the settings. The fallback lets members reconnect after all of them have moved.
    pub fn addresses(&self) -> BTreeMap<NodeId, Vec<String>> {
        let addresses = |(node, info): (NodeId, MemberInfo)| {
            let mut addresses = info.addresses();
            let initial_members =
                self.initial_members.get(&node).map(MemberInfo::addresses).unwrap_or_default();
            addresses.extend(
                initial_members.into_iter().filter(|address| !info.addresses().contains(address)),
            );
            (node, addresses)
        };
        self.member_infos(&self.current).into_iter().map(addresses).collect()
    }

    fn decode_info_or_initial(&self, node: NodeId, bytes: &[u8]) -> MemberInfo {
        match MemberInfo::decode(bytes) {
            Ok(Some(info)) => info,
            Ok(None) => self.initial_members.get(&node).cloned().unwrap_or_default(),
            Err(error) => {
                // A newer version wrote this entry. The member reports its address in the
                // handshake.
                tracing::warn!("cannot decode the addresses of member {node}: {error}");
                MemberInfo::default()
            }
        }
    }

    /// Whether `node` is a member of the active or the committed configuration.
    pub fn contains(&self, node: NodeId) -> bool {
        self.current.contains(node) || self.committed.contains(node)
    }

    /// Whether `node` is the only voter, so that no membership change can commit without it.
    pub fn is_only_voter(&self, node: NodeId) -> bool {
        !self.current.is_joint() && self.current.voters().nodes() == [node]
    }

    /// Whether `node` is the only voter and does not know `peer`, which thus cannot be a member.
    pub fn is_alone_without(&self, node: NodeId, peer: NodeId) -> bool {
        self.is_only_voter(node) && !self.contains(peer)
    }

    /// Whether `node` is a member but no initial one. Its ID is then in no other cluster.
    pub fn was_added(&self, node: NodeId) -> bool {
        let metadata = self.current.members().find(|(member, _)| *member == node);
        let info = metadata.and_then(|(_, bytes)| MemberInfo::decode(bytes).ok().flatten());
        info.is_some_and(|info| info.name.is_empty())
    }

    /// Whether the removal of `node` is committed.
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.committed.was_removed(node)
    }
}
