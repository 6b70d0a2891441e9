//! A node's local view of the cluster membership.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_core::{Configuration, Index, NodeId, Quorum as _};

use super::card::Card;

/// The active and the committed configuration, as known to this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    /// The active configuration. It may be uncommitted, and can then be rolled back.
    pub(crate) current: Arc<Configuration>,
    /// The last configuration known to be committed.
    pub(crate) settled: Arc<Configuration>,
    /// The log index of the committed configuration, or zero for the initial one.
    pub(crate) settled_at: Index,
    /// The metadata of the initial members, from the settings.
    pub(crate) founding: Arc<BTreeMap<NodeId, Card>>,
}

impl Roster {
    /// Returns the metadata of every member of `configuration`.
    pub(crate) fn cards(&self, configuration: &Configuration) -> BTreeMap<NodeId, Card> {
        let card = |(node, bytes): (NodeId, &Arc<[u8]>)| (node, self.card(node, bytes));
        configuration.members().map(card).collect()
    }

    /// Returns the addresses to dial for each member: first those from the configuration, then
    /// those from the settings. The fallback lets members reconnect after all of them have moved.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, Vec<String>> {
        let addresses = |(node, card): (NodeId, Card)| {
            let mut addresses = card.addresses();
            let founding = self.founding.get(&node).map(Card::addresses).unwrap_or_default();
            addresses.extend(founding.into_iter().filter(|it| !card.addresses().contains(it)));
            (node, addresses)
        };
        self.cards(&self.current).into_iter().map(addresses).collect()
    }

    fn card(&self, node: NodeId, bytes: &[u8]) -> Card {
        match Card::decode(bytes) {
            Ok(Some(card)) => card,
            Ok(None) => self.founding.get(&node).cloned().unwrap_or_default(),
            Err(error) => {
                // A newer version wrote this entry. The member reports its address in the
                // handshake.
                tracing::warn!("cannot decode the addresses of member {node}: {error}");
                Card::default()
            }
        }
    }

    /// Whether `node` is a member of the active or the committed configuration.
    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.current.contains(node) || self.settled.contains(node)
    }

    /// Whether `node` is the only voter, so that no membership change can commit without it.
    pub(crate) fn votes_alone(&self, node: NodeId) -> bool {
        !self.current.is_joint() && self.current.voters().nodes() == [node]
    }

    /// Whether the removal of `node` is committed.
    pub(crate) fn has_removed(&self, node: NodeId) -> bool {
        self.settled.was_removed(node)
    }
}
