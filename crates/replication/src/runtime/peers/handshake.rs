//! The handshake messages of peer connections, and their wire encoding.

use std::fmt;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{ClusterId, Index, NodeId};
use althing_storage::recognition::Introduction;

use crate::runtime::Names;
use crate::runtime::members::{MemberInfo, decode_strings, encode_strings};

/// The first bytes of every connection between peers.
const MAGIC: &[u8; 8] = b"althing\n";
/// The version of the handshake, the framing and all non-consensus messages.
const VERSION: u32 = 6;
/// The version of the requests to join and to bootstrap. Nodes reject all other versions.
const REQUEST_VERSION: u32 = 5;
/// The tag of the introduction that precedes the response to a hello with an introduction.
const INTRODUCTION_TAG: u8 = 7;
/// The tag of a protocol mismatch response. It is the same in every version and response type.
const PROTOCOL_MISMATCH_TAG: u8 = 4;
/// Maximum size of a protocol name in bytes, with the [`Names`] after it.
const PROTOCOL_NAME_SIZE_MAX: usize = 64 + 2 * Names::BYTES_MAX;

/// The first message on a peer connection, sent by the dialing node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Handshake {
    /// A member opens a connection for its messages.
    Hello(Hello),
    /// A joining node requests its member ID.
    Join(JoinRequest),
    /// An initial member with an empty data folder checks whether it may bootstrap the cluster.
    Bootstrap(BootstrapRequest),
    /// A member opens a connection for the messages of the other side, which responds with its
    /// hello.
    Offer { cluster: ClusterId, from: NodeId },
    /// The sender uses a different version, so the rest of the message cannot be decoded.
    OtherVersion,
}

/// The handshake request of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) cluster: ClusterId,
    pub(super) from: NodeId,
    /// The member that the sender intends to reach.
    pub(super) to: NodeId,
    /// The consensus protocol, with the version of its messages.
    pub(super) protocol: String,
    /// The log index of the sender's last committed configuration.
    pub(super) committed_index: Index,
    /// The last index of the sender's log.
    pub(super) last: Index,
    /// The sender's peer addresses, as `host:port`.
    pub(super) addresses: Vec<String>,
    pub(super) introduction: Introduction,
}

/// The request of a joining node for its cluster and member ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinRequest {
    /// The consensus protocol, with the version of its messages.
    pub(crate) protocol: String,
    /// The joining node's peer address, as `host:port`.
    pub(crate) address: String,
}

/// The request of an initial member with an empty data folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootstrapRequest {
    pub(crate) cluster: ClusterId,
    /// The caller's member ID, or its
    /// [bootstrap ID](crate::runtime::settings::bootstrap_id_of_name).
    pub(crate) node: NodeId,
    /// The consensus protocol, with the version of its messages.
    pub(crate) protocol: String,
}

/// The response to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HelloResponse {
    /// The connection is accepted.
    Accepted,
    /// The responder belongs to this other cluster.
    OtherCluster(ClusterId),
    /// The responder is this member, not the one that the caller intended to reach.
    OtherNode(NodeId),
    /// The caller is not a member.
    NotAMember,
    /// The responder uses this other consensus protocol or protocol version.
    OtherProtocol(String),
    /// The caller was removed from the cluster.
    Removed,
    /// The caller once held the log up to `held`, but now has a shorter log.
    RolledBack { held: Index },
}

/// The response to an [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JoinResponse {
    /// The cluster and member ID of the caller.
    Member { cluster: ClusterId, node: NodeId },
    /// No member has the caller's address.
    NotAMember,
    /// The member with that address has started before, with a different data folder.
    StartedBefore(NodeId),
    /// The responder cannot reach a quorum now.
    Unknown,
    /// The responder uses this other consensus protocol or protocol version.
    OtherProtocol(String),
}

/// The response to a [`BootstrapRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BootstrapResponse {
    /// The responder has no cluster data either.
    Empty,
    /// The cluster is running, and a linearizable read confirms that the caller has never started.
    NeverStarted,
    /// The caller has started before, or the cluster was restored from a backup that the caller
    /// lacks.
    StartedBefore,
    /// The caller was removed from the cluster.
    Removed,
    /// The responder has cluster data, but cannot confirm the caller's history now.
    Unknown,
    /// The responder belongs to this other cluster.
    OtherCluster(ClusterId),
    /// The responder uses this other consensus protocol or protocol version.
    OtherProtocol(String),
}

/// The error for two nodes with different consensus protocols or protocol versions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct OtherProtocol {
    /// The protocol of this node, with the version of its messages.
    pub ours: String,
    /// The protocol of the peer, with the version of its messages.
    pub theirs: String,
}

impl fmt::Display for OtherProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [(ours, own_names), (theirs, their_names)] =
            [&self.ours, &self.theirs].map(|text| Names::split(text));
        if own_names != their_names {
            return write!(
                f,
                "this node runs {own_names}, and the peer {their_names}; check the addresses of \
                 the members, and give a new name to all running ones before another joins"
            );
        }
        write!(
            f,
            "consensus protocol mismatch: this node uses {ours} and the peer uses {theirs}; start \
             all members of a cluster with the same consensus protocol and the same version"
        )
    }
}

impl HelloResponse {
    /// Builds the response to a handshake of a different version. It decodes as any of the response
    /// types.
    pub(super) fn version_mismatch(protocol: &str) -> Self {
        Self::OtherProtocol(format!("{protocol} in version {VERSION} of what members say"))
    }
}

impl fmt::Display for HelloResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accepted => f.write_str("the peer accepted the connection"),
            Self::OtherCluster(cluster) => write!(
                f,
                "cluster ID mismatch: the peer belongs to cluster {cluster}; check the initial \
                 cluster, the cluster token and the write quorum on both nodes, and that both \
                 or neither were restored from the same backup"
            ),
            Self::OtherNode(node) => {
                write!(
                    f,
                    "member ID mismatch: the peer is member {node}; check the members' peer \
                     addresses"
                )
            }
            Self::NotAMember => f.write_str("the peer does not know this node as a member"),
            Self::OtherProtocol(theirs) => write!(f, "the peer uses protocol {theirs}"),
            Self::Removed => {
                f.write_str("the peer reports that this node was removed from the cluster")
            }
            Self::RolledBack { held } => {
                write!(f, "the peer reports that this node once held the log up to index {held}")
            }
        }
    }
}

impl Handshake {
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(MAGIC);
        let mut writer = Writer(buffer);
        let is_request = matches!(self, Self::Join(_) | Self::Bootstrap(_));
        writer.u32(if is_request { REQUEST_VERSION } else { VERSION });

        match self {
            Self::Hello(hello) => {
                writer.u8(1);
                writer.u64(hello.cluster.0);
                writer.u64(hello.from.number());
                writer.u64(hello.to.number());
                writer.bytes(hello.protocol.as_bytes());
                writer.index(hello.committed_index);
                writer.index(hello.last);
                encode_strings(&hello.addresses, &mut writer);
                hello.introduction.encode(&mut writer);
            }
            Self::Bootstrap(BootstrapRequest { cluster, node, protocol }) => {
                writer.u8(3);
                writer.u64(cluster.0);
                writer.u64(node.number());
                writer.bytes(protocol.as_bytes());
            }
            Self::Join(JoinRequest { protocol, address }) => {
                writer.u8(2);
                writer.bytes(protocol.as_bytes());
                writer.bytes(address.as_bytes());
            }
            Self::Offer { cluster, from } => {
                writer.u8(4);
                writer.u64(cluster.0);
                writer.u64(from.number());
            }
            Self::OtherVersion => unreachable!("a node only sends handshakes of its own version"),
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        if reader.take(MAGIC.len())? != MAGIC {
            return Err(DecodeError::Invalid { what: "not a peer handshake" });
        }

        let version = reader.u32()?;
        if ![REQUEST_VERSION, VERSION].contains(&version) {
            return Ok(Self::OtherVersion);
        }

        let handshake = match reader.u8()? {
            1 if version != VERSION => return Ok(Self::OtherVersion),
            1 => Self::Hello(Hello {
                cluster: ClusterId(reader.u64()?),
                from: decode_node_id(&mut reader)?,
                to: decode_node_id(&mut reader)?,
                protocol: reader.string(PROTOCOL_NAME_SIZE_MAX)?,
                committed_index: reader.index()?,
                last: reader.index()?,
                addresses: decode_strings(&mut reader)?,
                introduction: Introduction::decode(&mut reader)?,
            }),
            2 => Self::Join(JoinRequest {
                protocol: reader.string(PROTOCOL_NAME_SIZE_MAX)?,
                address: reader.string(MemberInfo::STRING_SIZE_MAX)?,
            }),
            3 => Self::Bootstrap(BootstrapRequest {
                cluster: ClusterId(reader.u64()?),
                node: decode_node_id(&mut reader)?,
                protocol: reader.string(PROTOCOL_NAME_SIZE_MAX)?,
            }),
            4 => Self::Offer {
                cluster: ClusterId(reader.u64()?),
                from: decode_node_id(&mut reader)?,
            },
            tag => return Err(DecodeError::UnknownTag { what: "greeting", tag }),
        };
        reader.finish()?;
        Ok(handshake)
    }
}

impl HelloResponse {
    /// Encodes the response behind the responder's introduction.
    pub(super) fn encode_with_introduction(
        &self,
        introduction: Introduction,
        buffer: &mut Vec<u8>,
    ) {
        buffer.push(INTRODUCTION_TAG);
        introduction.encode(&mut Writer(buffer));
        self.encode(buffer);
    }

    /// A refusal of the version has no introduction.
    pub(super) fn decode_with_introduction(
        payload: &[u8],
    ) -> Result<(Option<Introduction>, Self), DecodeError> {
        let [INTRODUCTION_TAG, rest @ ..] = payload else {
            return Ok((None, Self::decode(payload)?));
        };
        let mut reader = Reader::new(rest);
        let introduction = Introduction::decode(&mut reader)?;
        Ok((Some(introduction), Self::decode(reader.take(reader.remaining())?)?))
    }

    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        let mut writer = Writer(buffer);
        match self {
            Self::Accepted => writer.u8(0),
            Self::OtherCluster(cluster) => {
                writer.u8(1);
                writer.u64(cluster.0);
            }
            Self::OtherNode(node) => {
                writer.u8(2);
                writer.u64(node.number());
            }
            Self::NotAMember => writer.u8(3),
            Self::OtherProtocol(protocol) => {
                writer.u8(PROTOCOL_MISMATCH_TAG);
                writer.bytes(protocol.as_bytes());
            }
            Self::Removed => writer.u8(5),
            Self::RolledBack { held } => {
                writer.u8(6);
                writer.index(*held);
            }
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let response = match reader.u8()? {
            0 => Self::Accepted,
            1 => Self::OtherCluster(ClusterId(reader.u64()?)),
            2 => Self::OtherNode(decode_node_id(&mut reader)?),
            3 => Self::NotAMember,
            PROTOCOL_MISMATCH_TAG => Self::OtherProtocol(reader.string(PROTOCOL_NAME_SIZE_MAX)?),
            5 => Self::Removed,
            6 => Self::RolledBack { held: reader.index()? },
            tag => return Err(DecodeError::UnknownTag { what: "answer", tag }),
        };
        reader.finish()?;
        Ok(response)
    }
}

impl JoinResponse {
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        let mut writer = Writer(buffer);
        match self {
            Self::Member { cluster, node } => {
                writer.u8(0);
                writer.u64(cluster.0);
                writer.u64(node.number());
            }
            Self::NotAMember => writer.u8(1),
            Self::StartedBefore(node) => {
                writer.u8(2);
                writer.u64(node.number());
            }
            Self::Unknown => writer.u8(3),
            Self::OtherProtocol(protocol) => {
                writer.u8(PROTOCOL_MISMATCH_TAG);
                writer.bytes(protocol.as_bytes());
            }
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let response = match reader.u8()? {
            0 => Self::Member {
                cluster: ClusterId(reader.u64()?),
                node: decode_node_id(&mut reader)?,
            },
            1 => Self::NotAMember,
            2 => Self::StartedBefore(decode_node_id(&mut reader)?),
            3 => Self::Unknown,
            PROTOCOL_MISMATCH_TAG => Self::OtherProtocol(reader.string(PROTOCOL_NAME_SIZE_MAX)?),
            tag => return Err(DecodeError::UnknownTag { what: "admission", tag }),
        };
        reader.finish()?;
        Ok(response)
    }
}

impl BootstrapResponse {
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        let mut writer = Writer(buffer);
        match self {
            Self::Empty => writer.u8(0),
            Self::NeverStarted => writer.u8(1),
            Self::StartedBefore => writer.u8(2),
            Self::Removed => writer.u8(3),
            Self::Unknown => writer.u8(6),
            Self::OtherCluster(cluster) => {
                writer.u8(5);
                writer.u64(cluster.0);
            }
            Self::OtherProtocol(protocol) => {
                writer.u8(PROTOCOL_MISMATCH_TAG);
                writer.bytes(protocol.as_bytes());
            }
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let response = match reader.u8()? {
            0 => Self::Empty,
            1 => Self::NeverStarted,
            2 => Self::StartedBefore,
            3 => Self::Removed,
            PROTOCOL_MISMATCH_TAG => Self::OtherProtocol(reader.string(PROTOCOL_NAME_SIZE_MAX)?),
            5 => Self::OtherCluster(ClusterId(reader.u64()?)),
            6 => Self::Unknown,
            tag => return Err(DecodeError::UnknownTag { what: "opinion", tag }),
        };
        reader.finish()?;
        Ok(response)
    }
}

fn decode_node_id(reader: &mut Reader<'_>) -> Result<NodeId, DecodeError> {
    NodeId::new(reader.u64()?).ok_or(DecodeError::Invalid { what: "node zero" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::tests::node;

    #[test]
    fn handshakes_round_trip() {
        let hello = Hello {
            cluster: ClusterId(7),
            from: node(1),
            to: node(2),
            protocol: "raft/1".to_owned(),
            committed_index: Index(9),
            last: Index(12),
            addresses: vec!["a:1".to_owned()],
            introduction: Introduction::NEW,
        };
        let request = JoinRequest { protocol: "raft/1".to_owned(), address: "a:1".to_owned() };
        let cluster = ClusterId(7);
        let protocol = "raft/1".to_owned();
        let bootstrap = BootstrapRequest { cluster, node: node(1), protocol };
        for handshake in
            [Handshake::Hello(hello), Handshake::Join(request), Handshake::Bootstrap(bootstrap)]
        {
            let mut bytes = Vec::new();
            handshake.encode(&mut bytes);
            for cut in 0..bytes.len() {
                assert!(Handshake::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
            assert_eq!(Handshake::decode(&bytes), Ok(handshake));
        }
    }

    #[test]
    fn a_version_mismatch_decodes_as_every_response_type() {
        let mut handshake = Vec::new();
        let request = JoinRequest { protocol: "raft/1".to_owned(), address: "a:1".to_owned() };
        Handshake::Join(request).encode(&mut handshake);
        handshake[MAGIC.len()] += 2;
        assert_eq!(Handshake::decode(&handshake), Ok(Handshake::OtherVersion));
        handshake.truncate(MAGIC.len() + 4);
        assert_eq!(Handshake::decode(&handshake), Ok(Handshake::OtherVersion), "whatever follows");

        let refusal = HelloResponse::version_mismatch("paxos/1");
        let mut bytes = Vec::new();
        refusal.encode(&mut bytes);
        assert_eq!(HelloResponse::decode(&bytes).as_ref(), Ok(&refusal));
        let HelloResponse::OtherProtocol(theirs) = refusal else { panic!("{refusal:?}") };
        assert_eq!(JoinResponse::decode(&bytes), Ok(JoinResponse::OtherProtocol(theirs.clone())));
        assert_eq!(BootstrapResponse::decode(&bytes), Ok(BootstrapResponse::OtherProtocol(theirs)));
    }

    #[test]
    fn responses_round_trip() {
        for response in [
            HelloResponse::Accepted,
            HelloResponse::OtherCluster(ClusterId(3)),
            HelloResponse::OtherNode(node(3)),
            HelloResponse::NotAMember,
            HelloResponse::OtherProtocol("paxos/1".to_owned()),
            HelloResponse::Removed,
            HelloResponse::RolledBack { held: Index(7) },
        ] {
            let introduction = Introduction::NEW;
            let mut bytes = Vec::new();
            response.encode_with_introduction(introduction, &mut bytes);
            assert_eq!(
                HelloResponse::decode_with_introduction(&bytes),
                Ok((Some(introduction), response))
            );
        }
        for response in [
            JoinResponse::Member { cluster: ClusterId(3), node: node(4) },
            JoinResponse::NotAMember,
            JoinResponse::StartedBefore(node(5)),
            JoinResponse::Unknown,
            JoinResponse::OtherProtocol("paxos/1".to_owned()),
        ] {
            let mut bytes = Vec::new();
            response.encode(&mut bytes);
            assert_eq!(JoinResponse::decode(&bytes), Ok(response));
        }
        for response in [
            BootstrapResponse::Empty,
            BootstrapResponse::NeverStarted,
            BootstrapResponse::StartedBefore,
            BootstrapResponse::Removed,
            BootstrapResponse::Unknown,
            BootstrapResponse::OtherCluster(ClusterId(3)),
            BootstrapResponse::OtherProtocol("paxos/1".to_owned()),
        ] {
            let mut bytes = Vec::new();
            response.encode(&mut bytes);
            assert_eq!(BootstrapResponse::decode(&bytes), Ok(response));
        }
    }
}
