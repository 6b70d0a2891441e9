//! The binary encoding of a configuration, used in log entries and snapshot headers.

use alloc::collections::{BTreeMap, BTreeSet};
use core::num::NonZero;

use super::Configuration;
use crate::codec::{DecodeError, Reader, Writer};
use crate::{NodeId, Voters};

impl Configuration {
    /// Appends the configuration to `writer`. Bit 1 of the first byte announces an optional write
    /// quorum, and bit 2 of a member's flags marks the witness. Versions that do not know these
    /// bits reject the encoding instead of misreading it.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        let outgoing = |node: &NodeId| self.outgoing.as_ref().is_some_and(|o| o.contains(*node));
        let write_quorum = self.voters.requested_write_quorum();
        writer.u8(u8::from(self.is_joint()) | u8::from(write_quorum.is_some()) << 1);
        if let Some(count) = write_quorum {
            writer.u8(count.get());
        }
        writer.u32(u32::try_from(self.members.len()).expect("bounded"));
        for (node, metadata) in &self.members {
            writer.u64(node.number());
            let counts = u8::from(self.voters.contains(*node)) | u8::from(outgoing(node)) << 1;
            writer.u8(counts | u8::from(self.is_witness(*node)) << 2);
            writer.bytes(metadata);
        }
        writer.u32(u32::try_from(self.removed.len()).expect("bounded"));
        for node in &self.removed {
            writer.u64(node.number());
        }
    }

    /// Decodes a non-empty configuration.
    ///
    /// # Errors
    /// The input is too short, exceeds a limit, or is not a valid configuration.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const MALFORMED: DecodeError = DecodeError::Invalid { what: "malformed configuration" };
        let flags = reader.u8()?;
        if flags > 3 {
            return Err(MALFORMED);
        }
        let is_joint = flags & 1 != 0;
        let write_quorum = match flags & 2 != 0 {
            true => Some(NonZero::new(reader.u8()?).ok_or(MALFORMED)?),
            false => None,
        };
        let count = read_length(reader, Self::MEMBERS_MAX)?;
        let mut voters = BTreeSet::new();
        let mut outgoing = BTreeSet::new();
        let mut members = BTreeMap::new();
        let mut witness = None;
        for _ in 0..count {
            let node = read_ascending_node_id(reader, members.keys().next_back().copied())?;
            let flags = reader.u8()?;
            if flags > 7 || (flags & 2 != 0 && !is_joint) {
                return Err(MALFORMED);
            }
            if flags & 4 != 0 && witness.replace(node).is_some() {
                return Err(MALFORMED);
            }
            if flags & 1 != 0 {
                voters.insert(node);
            }
            if flags & 2 != 0 {
                outgoing.insert(node);
            }
            members.insert(node, reader.bytes(Self::METADATA_SIZE_MAX)?.into());
        }
        let count = read_length(reader, Self::REMOVED_MAX)?;
        let mut removed = BTreeSet::new();
        for _ in 0..count {
            let node = read_ascending_node_id(reader, removed.last().copied())?;
            if members.contains_key(&node) {
                return Err(MALFORMED);
            }
            removed.insert(node);
        }
        let is_empty = |voters: &BTreeSet<_>| voters.iter().all(|node| Some(*node) == witness);
        if is_empty(&voters) || (is_joint && is_empty(&outgoing)) {
            return Err(DecodeError::Invalid { what: "a configuration without voters" });
        }
        let outgoing = is_joint.then(|| Voters::new(outgoing, write_quorum));
        let voters = Voters::new(voters, write_quorum);
        Ok(Self { members, voters, outgoing, witness, removed })
    }
}

fn read_length(reader: &mut Reader<'_>, max: usize) -> Result<usize, DecodeError> {
    let length = reader.u32()? as usize;
    if length > max { Err(DecodeError::TooLong { length, max }) } else { Ok(length) }
}

/// Reads a node id, which must be greater than `last`.
fn read_ascending_node_id(
    reader: &mut Reader<'_>,
    last: Option<NodeId>,
) -> Result<NodeId, DecodeError> {
    match NodeId::new(reader.u64()?) {
        Some(node) if last.is_none_or(|last| last < node) => Ok(node),
        _ => Err(DecodeError::Invalid { what: "member ids are not in ascending order" }),
    }
}
