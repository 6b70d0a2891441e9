//! Persists the peers' durable log positions, to detect a peer whose data was rolled back.

use std::collections::BTreeMap;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Disk, DiskError, Index, NodeId};

use crate::{OpenError, Store, atomic_file};

pub(crate) const FILE: &str = "holdings";

/// The highest committed index that each peer has reported as durable.
///
/// A peer's log never ends before that index again. If it does, the peer has lost data: an old copy
/// of its data folder was restored, or its disk lost synced writes. Such a peer may have forgotten
/// its votes, so it must not take part, and nodes that detect this must reject it.
///
/// A node that has had no contact with the peer since the copy was made cannot detect the rollback.
/// So this catches mistakes, but does not make restoring an old copy safe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerPositions(BTreeMap<NodeId, Index>);

impl PeerPositions {
    /// Maximum number of peers tracked. It is far above any cluster size.
    const MEMBERS_MAX: usize = 256;

    /// Records that `member` has the log up to `held`. Returns whether its position advanced.
    pub fn record(&mut self, member: NodeId, held: Index) -> bool {
        let known = self.0.get(&member).copied();
        let has_room = known.is_some() || self.0.len() < Self::MEMBERS_MAX;
        let has_advanced = held > known.unwrap_or_default() && has_room;
        if has_advanced {
            self.0.insert(member, held);
        }
        has_advanced
    }

    /// Returns the recorded position of `member` if it is beyond `last`, the end of its current
    /// log.
    pub fn position_beyond(&self, member: NodeId, last: Index) -> Option<Index> {
        self.0.get(&member).copied().filter(|held| *held > last)
    }

    /// Drops the nodes that are no longer members. Their ids are never reused.
    pub fn retain(&mut self, mut is_member: impl FnMut(NodeId) -> bool) {
        self.0.retain(|member, _| is_member(*member));
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut peer_positions = Self::default();
        for _ in 0..reader.u32()? {
            let member = NodeId::new(reader.u64()?);
            let member = member.ok_or(DecodeError::Invalid { what: "node id is zero" })?;
            peer_positions.0.insert(member, reader.index()?);
        }
        reader.finish()?;
        Ok(peer_positions)
    }
}

impl Store {
    /// Loads the positions that [`Self::save_peer_positions`] stored. Empty if there are none.
    ///
    /// # Errors
    /// The file is damaged, or the disk failed.
    pub fn peer_positions<D: Disk>(disk: &D) -> Result<PeerPositions, OpenError> {
        let size_max = size_of::<u32>() + 2 * size_of::<u64>() * PeerPositions::MEMBERS_MAX;
        let Some(bytes) = atomic_file::read(disk, FILE, size_max)? else {
            return Ok(PeerPositions::default());
        };
        let why = "malformed content";
        let damaged = |_| OpenError::Damaged { file: FILE.into(), offset: 0, why };
        PeerPositions::decode(&bytes).map_err(damaged)
    }

    /// Stores the peer positions durably.
    ///
    /// # Errors
    /// No space is left, or the disk failed.
    pub fn save_peer_positions<D: Disk>(
        disk: &D,
        peer_positions: &PeerPositions,
    ) -> Result<(), DiskError> {
        let mut bytes = Vec::new();
        let mut writer = Writer(&mut bytes);
        writer.u32(u32::try_from(peer_positions.0.len()).expect("bounded"));
        for (member, held) in &peer_positions.0 {
            writer.u64(member.number());
            writer.index(*held);
        }
        atomic_file::write(disk, FILE, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_log_is_detected_as_a_rollback() {
        let [some, other] = [1, 2].map(|number| NodeId::new(number).expect("not zero"));
        let mut peer_positions = PeerPositions::default();
        assert!(!peer_positions.record(some, Index::ZERO), "index zero is not recorded");
        assert!(peer_positions.record(some, Index(7)));
        assert!(!peer_positions.record(some, Index(5)), "a stale report");
        assert_eq!(peer_positions.position_beyond(some, Index(6)), Some(Index(7)));
        assert_eq!(peer_positions.position_beyond(some, Index(7)), None);
        assert_eq!(peer_positions.position_beyond(other, Index::ZERO), None, "an unknown peer");
        peer_positions.retain(|member| member == other);
        assert_eq!(peer_positions, PeerPositions::default());
    }
}
