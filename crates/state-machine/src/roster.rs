//! What the log says about the members.

use std::collections::{BTreeMap, BTreeSet};

use althing_core::{Index, NodeId};
use serde::{Deserialize, Serialize};

/// The bit of a started version that says that the member knows [stamps](crate::Stamp). During a
/// rolling upgrade, a node of 0.3.0 looks for it.
const KNOWS_STAMPS: u32 = 1 << 31;

/// It keeps removed members too, whose number the configuration limits.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Roster {
    /// The name and the version at the last start.
    started: BTreeMap<u64, (String, u32)>,
    /// The index of the first comparison that has failed.
    diverged: BTreeMap<u64, u64>,
    /// Those that have received a snapshot since they last agreed in a comparison.
    #[serde(default)]
    copies: BTreeSet<u64>,
    /// The highest version that a stamp has needed. It is `None` before the first stamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_version: Option<u32>,
}

impl Roster {
    /// Returns what a member records at its start, or `None` if `version` is too high.
    pub const fn started_version(version: u32) -> Option<u32> {
        if version < KNOWS_STAMPS { Some(version | KNOWS_STAMPS) } else { None }
    }

    pub fn names(&self) -> BTreeMap<NodeId, String> {
        self.started.iter().filter_map(|(id, it)| Some((NodeId::new(*id)?, it.0.clone()))).collect()
    }

    pub fn version(&self, node: NodeId) -> Option<u32> {
        self.started.get(&node.number()).map(|it| it.1 & !KNOWS_STAMPS)
    }

    pub const fn cluster_version(&self) -> Option<u32> {
        self.cluster_version
    }

    /// Returns what a backup keeps.
    #[must_use]
    pub fn without_members(&self) -> Self {
        Self { cluster_version: self.cluster_version, ..Self::default() }
    }

    pub(crate) const fn set_cluster_version(&mut self, version: u32) {
        self.cluster_version = Some(version);
    }

    pub fn diverged_by(&self, node: NodeId) -> Option<u64> {
        self.diverged.get(&node.number()).copied()
    }

    pub fn is_copy(&self, node: NodeId) -> bool {
        self.copies.contains(&node.number())
    }

    pub(crate) fn mark_copy(&mut self, node: NodeId) {
        self.copies.insert(node.number());
    }

    pub(crate) fn start(&mut self, node: NodeId, name: String, version: u32) {
        self.started.insert(node.number(), (name, version));
    }

    pub(crate) fn judge(&mut self, node: NodeId, has_diverged: bool, index: Index) {
        if has_diverged {
            self.diverged.entry(node.number()).or_insert(index.0);
        } else {
            self.diverged.remove(&node.number());
            self.copies.remove(&node.number());
        }
    }
}
