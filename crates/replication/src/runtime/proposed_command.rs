//! The encoding of a client command in a log entry.

use std::cell::RefCell;
use std::sync::Arc;

use althing_consensus::ProposalId;
use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Index, NodeId};
use althing_storage::TurnMessage;

/// The capacity that a thread keeps for encoding. It fits every request of the default limit.
const SCRATCH_BYTES_MAX: usize = 4 << 20;

/// The payload of a log entry: a command, and the node and proposal that wait for its result.
///
/// Layout: origin (8 bytes), proposal ID (8 bytes), both little-endian, then the encoded command.
#[derive(Debug)]
pub struct ProposedCommand<'a> {
    /// The node whose client proposed it.
    pub origin: Option<NodeId>,
    /// The ID of the proposal on the origin node.
    pub proposal: ProposalId,
    pub command: &'a [u8],
}

impl<'a> ProposedCommand<'a> {
    /// Returns an entry payload. `command` appends the command.
    pub fn encode(
        origin: NodeId,
        proposal: ProposalId,
        command: impl FnOnce(&mut Vec<u8>),
    ) -> Arc<[u8]> {
        thread_local! {
            /// An `Arc` cannot grow, so the payload is built here. It is the only allocation.
            static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
        }
        SCRATCH.with_borrow_mut(|bytes| {
            let mut writer = Writer(bytes);
            writer.u64(origin.number());
            writer.u64(proposal.0);
            command(bytes);
            let payload = bytes.as_slice().into();
            bytes.clear();
            bytes.shrink_to(SCRATCH_BYTES_MAX);
            payload
        })
    }

    /// Decodes the payload of the entry at `index`. Returns `None` for an entry that holds no
    /// command. All nodes skip such an entry, so their states stay equal.
    pub fn of_entry(index: Index, bytes: &'a [u8]) -> Option<Self> {
        let decoded = Self::decode(bytes);
        if let Err(error) = &decoded
            && TurnMessage::decode(bytes).is_none()
        {
            tracing::error!(
                "skipped log entry {index}, which this version cannot decode: {error}; check that \
                 all members run the same version"
            );
        }
        decoded.ok()
    }

    /// Decodes an entry payload.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let origin = NodeId::new(reader.u64()?);
        let proposal = ProposalId(reader.u64()?);
        let command = reader.take(reader.remaining())?;
        Ok(Self { origin, proposal, command })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::*;

    #[derive(Default)]
    struct EventCount(AtomicUsize);

    impl Subscriber for EventCount {
        fn event(&self, _: &Event<'_>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    #[test]
    fn only_a_snapshot_turn_is_skipped_without_a_log_line() {
        let turn = [1; 13];
        let unknown_kind = [9; 13];
        for (payload, lines) in [(&turn[..], 0), (&unknown_kind, 1), (&[], 1)] {
            let count = Arc::new(EventCount::default());
            tracing::subscriber::with_default(Arc::clone(&count), || {
                assert!(ProposedCommand::of_entry(Index(1), payload).is_none());
            });
            assert_eq!(count.0.load(Ordering::Relaxed), lines, "{payload:?}");
        }
    }
}
