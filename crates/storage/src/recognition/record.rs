//! Persists the cluster's identity, and which peers have it.

use std::collections::BTreeMap;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{ClusterIdentity, Configuration, Disk, DiskError, NodeId};

use super::{Claim, Demand, Introduction};
use crate::{OpenError, atomic_file};

pub(crate) const FILE: &str = "cluster";
/// Far above any cluster size. Further peers are not recorded.
const PEERS_MAX: usize = 256;
const SIZE_MAX: usize = 17 * (PEERS_MAX + 1);

/// What a node remembers in order to recognize the members of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityRecord {
    own: Claim,
    /// The members that have started, each with the identity that it has stored.
    peers: BTreeMap<NodeId, Option<ClusterIdentity>>,
}

impl IdentityRecord {
    /// Creates the record of a folder that has none. Save it before the first log entry.
    pub const fn new(has_log: bool) -> Self {
        let own = if has_log { Claim::OlderLog } else { Claim::Nothing };
        Self { own, peers: BTreeMap::new() }
    }

    /// Returns the committed identity.
    pub const fn identity(&self) -> Option<ClusterIdentity> {
        self.own.stored()
    }

    /// Sets the committed identity, unless there is one. Save the record before a peer learns of
    /// that, because the peer then rejects this node without the identity.
    pub const fn commit(&mut self, identity: ClusterIdentity) {
        if self.identity().is_none() {
            self.own = Claim::Stored(identity);
        }
    }

    /// Returns what to say to `peer`. `latest` is the last configuration in the log. `is_known`
    /// says that the peer may have a log of this cluster, even if this node has never met it.
    pub fn introduce(&self, peer: NodeId, latest: &Configuration, is_known: bool) -> Introduction {
        let logged = latest.identity().filter(|_| self.identity().is_none());
        let claim = logged.map_or(self.own, Claim::Logged);
        let demand = match self.peers.get(&peer) {
            Some(Some(theirs)) if claim.identity() == Some(*theirs) => Demand::SameIdentity,
            None if !is_known && self.identity().is_some() => Demand::NoOlderLog,
            _ => Demand::Nothing,
        };
        Introduction { claim, demand }
    }

    /// Whether a peer with this stored identity is a stranger. A connection that is older than
    /// either identity must end then.
    pub fn contradicts(&self, stored: Option<ClusterIdentity>) -> bool {
        self.identity().zip(stored).is_some_and(|(ours, theirs)| ours != theirs)
    }

    /// Records that `peer` has started, and the identity that it has stored.
    pub fn meet(&mut self, peer: NodeId, stored: Option<ClusterIdentity>) {
        let has_room = self.peers.len() < PEERS_MAX || self.peers.contains_key(&peer);
        if has_room && !self.contradicts(stored) {
            let known = self.peers.entry(peer).or_default();
            *known = stored.or(*known);
        }
    }

    /// Drops the peers that were removed. Their IDs are never reused.
    pub fn forget_removed(&mut self, committed: &Configuration) {
        self.peers.retain(|peer, _| !committed.was_removed(*peer));
    }

    /// Loads what [`Self::save`] has stored.
    ///
    /// # Errors
    /// The file is damaged, or the disk failed.
    pub fn load<D: Disk>(disk: &D) -> Result<Option<Self>, OpenError> {
        let Some(bytes) = atomic_file::read(disk, FILE, SIZE_MAX)? else { return Ok(None) };
        let why = "malformed content";
        let damaged = |_| OpenError::Damaged { file: FILE.into(), offset: 0, why };
        Self::decode(&bytes).map(Some).map_err(damaged)
    }

    /// Stores the record durably.
    ///
    /// # Errors
    /// No space is left, or the disk failed.
    pub fn save<D: Disk>(&self, disk: &D) -> Result<(), DiskError> {
        let mut bytes = Vec::new();
        let mut writer = Writer(&mut bytes);
        self.own.encode(&mut writer);
        for (peer, stored) in &self.peers {
            writer.u64(peer.number());
            stored.map_or(Claim::Nothing, Claim::Stored).encode(&mut writer);
        }
        atomic_file::write(disk, FILE, bytes)
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut record = Self { own: Claim::decode(&mut reader)?, peers: BTreeMap::new() };
        while reader.remaining() > 0 {
            let peer = NodeId::new(reader.u64()?);
            let peer = peer.ok_or(DecodeError::Invalid { what: "node id is zero" })?;
            record.meet(peer, Claim::decode(&mut reader)?.stored());
        }
        Ok(record)
    }
}
