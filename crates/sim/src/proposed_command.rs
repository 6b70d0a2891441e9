//! The log entry format that routes a reply back to the proposing node.

use std::sync::Arc;

use althing_consensus::ProposalId;
use althing_core::NodeId;
use althing_core::codec::{DecodeError, Reader, Writer};
use althing_keyspace::Command;

/// A command in the log, with the proposing node and its proposal ID, which route the reply. The
/// real server uses the same layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProposedCommand<'a> {
    pub(crate) origin: NodeId,
    pub(crate) id: ProposalId,
    /// The encoded keyspace command.
    pub(crate) command: &'a [u8],
}

impl<'a> ProposedCommand<'a> {
    pub(crate) fn encode(origin: NodeId, id: ProposalId, command: &Command) -> Arc<[u8]> {
        let mut bytes = Vec::with_capacity(64);
        let mut writer = Writer(&mut bytes);
        writer.u64(origin.number());
        writer.u64(id.0);
        command.encode(&mut bytes);
        bytes.into()
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let origin = NodeId::new(reader.u64()?)
            .ok_or(DecodeError::Invalid { what: "proposal from node ID zero" })?;
        let id = ProposalId(reader.u64()?);
        let command = reader.take(reader.remaining())?;
        Ok(Self { origin, id, command })
    }
}
