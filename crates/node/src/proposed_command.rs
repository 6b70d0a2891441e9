//! The encoding of a client command in a log entry.

use std::cell::RefCell;
use std::sync::Arc;

use althing_consensus::ProposalId;
use althing_core::NodeId;
use althing_core::codec::{DecodeError, Reader, Writer};
use althing_keyspace::AuthorizedCommand;

/// The capacity that a thread keeps for encoding. It fits every client request.
const SCRATCH_BYTES_MAX: usize = 4 << 20;

/// The payload of a log entry: a command, and the node and proposal that wait for its result.
///
/// Layout: origin (8 bytes), proposal ID (8 bytes), both little-endian, then the encoded command.
#[derive(Debug)]
pub(crate) struct ProposedCommand<'a> {
    /// The node whose client proposed it.
    pub(crate) origin: Option<NodeId>,
    /// The ID of the proposal on the origin node.
    pub(crate) proposal: ProposalId,
    pub(crate) command: &'a [u8],
}

impl<'a> ProposedCommand<'a> {
    /// Encodes an authorized command as an entry payload.
    pub(crate) fn encode(
        origin: NodeId,
        proposal: ProposalId,
        command: AuthorizedCommand<'_>,
    ) -> Arc<[u8]> {
        thread_local! {
            /// An `Arc` cannot grow, so the payload is built here. It is the only allocation.
            static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
        }
        SCRATCH.with_borrow_mut(|bytes| {
            let mut writer = Writer(bytes);
            writer.u64(origin.number());
            writer.u64(proposal.0);
            command.encode(bytes);
            let payload = bytes.as_slice().into();
            bytes.clear();
            bytes.shrink_to(SCRATCH_BYTES_MAX);
            payload
        })
    }

    /// Decodes an entry payload.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let origin = NodeId::new(reader.u64()?);
        let proposal = ProposalId(reader.u64()?);
        let command = reader.take(reader.remaining())?;
        Ok(Self { origin, proposal, command })
    }
}
