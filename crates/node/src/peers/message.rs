//! The messages that peers exchange after the handshake.

use althing_consensus::Message;
use althing_core::codec::{DecodeError, Reader, Writer};

use crate::corruption_check::HashMessage;
use crate::leases::LeaseMessage;
use crate::members::MemberMessage;
use crate::probes::Probe;

/// The payload of a frame on an established peer connection.
///
/// Layout: a tag (1 byte), then the message.
#[derive(Debug)]
pub(crate) enum PeerMessage<M> {
    /// A Raft or Multi-Paxos message.
    Consensus(M),
    /// A forwarded lease request or its response.
    Lease(LeaseMessage),
    /// A forwarded membership change or its response.
    Members(MemberMessage),
    /// A round-trip time probe or its response.
    Probe(Probe),
    /// A state hash request or response of the corruption check.
    StateHash(HashMessage),
}

const CONSENSUS: u8 = 1;
const LEASE: u8 = 2;
const MEMBERS: u8 = 3;
const PROBE: u8 = 4;
const STATE_HASH: u8 = 5;

impl<M: Message> PeerMessage<M> {
    pub(super) fn encode_consensus(message: &M, writer: &mut Writer<'_>) {
        writer.u8(CONSENSUS);
        message.encode(writer);
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let message = match reader.u8()? {
            CONSENSUS => Self::Consensus(M::decode(&mut reader)?),
            LEASE => Self::Lease(LeaseMessage::decode(&mut reader)?),
            MEMBERS => Self::Members(MemberMessage::decode(&mut reader)?),
            PROBE => Self::Probe(Probe::decode(&mut reader)?),
            STATE_HASH => Self::StateHash(HashMessage::decode(&mut reader)?),
            tag => return Err(DecodeError::UnknownTag { what: "parcel", tag }),
        };
        reader.finish()?;
        Ok(message)
    }
}

pub(super) fn encode_lease(message: &LeaseMessage, writer: &mut Writer<'_>) {
    writer.u8(LEASE);
    message.encode(writer);
}

pub(super) fn encode_members(message: &MemberMessage, writer: &mut Writer<'_>) {
    writer.u8(MEMBERS);
    message.encode(writer);
}

pub(super) fn encode_probe(probe: Probe, writer: &mut Writer<'_>) {
    writer.u8(PROBE);
    probe.encode(writer);
}

pub(super) fn encode_hash_message(message: HashMessage, writer: &mut Writer<'_>) {
    writer.u8(STATE_HASH);
    message.encode(writer);
}
