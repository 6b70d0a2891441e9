//! The messages that peers exchange after the handshake.

use althing_consensus::Message;
use althing_core::ClusterIdentity;
use althing_core::codec::{DecodeError, Reader, Writer};

use crate::runtime::corruption_check::StateHashMessage;
use crate::runtime::members::MemberChangeMessage;
use crate::runtime::probes::Probe;

/// The payload of a frame on an established peer connection.
///
/// Layout: a tag (1 byte), then the message.
#[derive(Debug)]
pub(crate) enum PeerMessage<M> {
    /// A Raft or Multi-Paxos message.
    Consensus(M),
    /// A message between the applications, outside the log.
    Application(Vec<u8>),
    /// A forwarded membership change or its response.
    Members(MemberChangeMessage),
    /// A round-trip time probe or its response.
    Probe(Probe),
    /// A state hash request or response of the corruption check.
    StateHash(StateHashMessage),
    /// The sender has stored this identity. Version 5 of the peer protocol lacks this message.
    IdentityStored(ClusterIdentity),
}

const CONSENSUS_TAG: u8 = 1;
const APPLICATION_TAG: u8 = 2;
const MEMBER_CHANGE_TAG: u8 = 3;
const PROBE_TAG: u8 = 4;
const STATE_HASH_TAG: u8 = 5;
const IDENTITY_TAG: u8 = 6;

impl<M: Message> PeerMessage<M> {
    pub(super) fn encode_consensus(message: &M, writer: &mut Writer<'_>) {
        writer.u8(CONSENSUS_TAG);
        message.encode(writer);
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let message = match reader.u8()? {
            CONSENSUS_TAG => Self::Consensus(M::decode(&mut reader)?),
            APPLICATION_TAG => Self::Application(reader.take(reader.remaining())?.to_vec()),
            MEMBER_CHANGE_TAG => Self::Members(MemberChangeMessage::decode(&mut reader)?),
            PROBE_TAG => Self::Probe(Probe::decode(&mut reader)?),
            STATE_HASH_TAG => Self::StateHash(StateHashMessage::decode(&mut reader)?),
            IDENTITY_TAG => Self::IdentityStored(ClusterIdentity::new(reader.u64()?)),
            tag => return Err(DecodeError::UnknownTag { what: "parcel", tag }),
        };
        reader.finish()?;
        Ok(message)
    }
}

pub(super) fn encode_application(encode: impl FnOnce(&mut Writer<'_>), writer: &mut Writer<'_>) {
    writer.u8(APPLICATION_TAG);
    encode(writer);
}

pub(super) fn encode_member_change(message: &MemberChangeMessage, writer: &mut Writer<'_>) {
    writer.u8(MEMBER_CHANGE_TAG);
    message.encode(writer);
}

pub(super) fn encode_probe(probe: Probe, writer: &mut Writer<'_>) {
    writer.u8(PROBE_TAG);
    probe.encode(writer);
}

pub(super) fn encode_hash_message(message: StateHashMessage, writer: &mut Writer<'_>) {
    writer.u8(STATE_HASH_TAG);
    message.encode(writer);
}

pub(super) fn encode_identity(identity: ClusterIdentity, writer: &mut Writer<'_>) {
    writer.u8(IDENTITY_TAG);
    writer.u64(identity.number());
}
