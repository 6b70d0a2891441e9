use std::collections::BTreeMap;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Disk, DiskError, Index, NodeId};

use crate::{OpenError, Store, note};

const FILE: &str = "holdings";

/// How much of the log the other members have said that they hold for good.
///
/// What a member holds is committed and durable there, so its log never ends before that again,
/// whatever happens to the node. If it does, the member has forgotten: an old copy of its folder
/// was put back, or its disk lost what it called durable. Whoever is not sure what it has promised
/// must not take part any more, and nobody who remembers better may listen to it.
///
/// Who has not heard from a member since the copy was made cannot tell. So this catches mistakes;
/// it does not make it right to put an old copy back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerPositions(BTreeMap<NodeId, Index>);

impl PeerPositions {
    /// The most members that are remembered: far more than a cluster has.
    const MEMBERS_MAX: usize = 256;

    /// `member` says that it holds the log up to `held`. Returns whether that is news.
    pub fn record(&mut self, member: NodeId, held: Index) -> bool {
        let known = self.0.get(&member).copied();
        let has_room = known.is_some() || self.0.len() < Self::MEMBERS_MAX;
        let is_news = held > known.unwrap_or_default() && has_room;
        if is_news {
            self.0.insert(member, held);
        }
        is_news
    }

    /// Up to where `member` once held the log, if a log that ends at `last` is not all of it.
    pub fn rolled_back_from(&self, member: NodeId, last: Index) -> Option<Index> {
        self.0.get(&member).copied().filter(|held| *held > last)
    }

    /// Forgets who is no member any more: no other one will ever have its id.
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
    /// What [`Self::save_peer_positions`] was told last, or nothing.
    ///
    /// # Errors
    /// The file that says so is damaged, or the disk failed.
    pub fn peer_positions<D: Disk>(disk: &D) -> Result<PeerPositions, OpenError> {
        let size_max = size_of::<u32>() + 2 * size_of::<u64>() * PeerPositions::MEMBERS_MAX;
        let Some(bytes) = note::read(disk, FILE, size_max)? else {
            return Ok(PeerPositions::default());
        };
        let why = "malformed content";
        let damaged = |_| OpenError::Damaged { file: FILE.into(), offset: 0, why };
        PeerPositions::decode(&bytes).map_err(damaged)
    }

    /// Remembers, durably, what the other members have said.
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
        note::write(disk, FILE, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_ends_before_what_it_held_has_forgotten() {
        let [some, other] = [1, 2].map(|number| NodeId::new(number).expect("not zero"));
        let mut peer_positions = PeerPositions::default();
        assert!(!peer_positions.record(some, Index::ZERO), "that is nothing");
        assert!(peer_positions.record(some, Index(7)));
        assert!(!peer_positions.record(some, Index(5)), "a late word");
        assert_eq!(peer_positions.rolled_back_from(some, Index(6)), Some(Index(7)));
        assert_eq!(peer_positions.rolled_back_from(some, Index(7)), None);
        assert_eq!(
            peer_positions.rolled_back_from(other, Index::ZERO),
            None,
            "nothing is known of it"
        );
        peer_positions.retain(|member| member == other);
        assert_eq!(peer_positions, PeerPositions::default());
    }
}
