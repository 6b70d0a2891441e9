use std::fmt;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{ClusterId, Index, NodeId};

use crate::members::{Card, decode_texts, encode_texts};

/// The first bytes of every connection between peers.
const MAGIC: &[u8; 8] = b"althing\n";
/// The version of the handshake, of the frames and of what is in them beside consensus. Members of
/// two versions do not speak with each other, and need not understand more than that.
const VERSION: u32 = 5;
/// What every answer to a greeting that was not understood begins with, in every version.
const OTHER_PROTOCOL: u8 = 4;
/// The longest name of a protocol, in bytes.
const PROTOCOL_SIZE_MAX: usize = 64;

/// What the side that dialled says first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Greeting {
    /// It wants to speak as a member.
    Hello(Hello),
    /// It wants to know which member it is.
    Inquiry(Inquiry),
    /// It is a founding member that holds nothing, and wants to know whether it is to found the
    /// cluster.
    Founder(Founder),
    /// It is of another version, and nothing more of it is understood.
    Foreign,
}

/// The greeting of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) cluster: ClusterId,
    pub(super) from: NodeId,
    /// Whom it believes to have reached.
    pub(super) to: NodeId,
    /// The consensus protocol, with the version of its messages.
    pub(super) protocol: String,
    /// Up to where it knows who the members are.
    pub(super) settled_at: Index,
    /// Where its log ends.
    pub(super) last: Index,
    /// Where it is found, as `host:port`.
    pub(super) addresses: Vec<String>,
}

/// The question of a node that was added to the cluster and knows nothing yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Inquiry {
    /// The consensus protocol, with the version of its messages.
    pub(crate) protocol: String,
    /// Where the member is to be found, as `host:port`.
    pub(crate) address: String,
}

/// The question of a founding member that holds nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Founder {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    /// The consensus protocol, with the version of its messages.
    pub(crate) protocol: String,
}

/// What the other side answers to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Speak.
    Welcome,
    /// The caller is of another cluster.
    OtherCluster(ClusterId),
    /// The caller wanted somebody else.
    OtherNode(NodeId),
    /// The caller is not a member.
    NotAMember,
    /// The caller speaks another consensus protocol, or another version of it, than this one.
    OtherProtocol(String),
    /// The caller was a member and never will be again.
    Removed,
    /// The caller once held the log up to here, and has less of it now.
    Forgot { held: Index },
}

/// What the other side answers to an [`Inquiry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// This is who the caller is.
    Member { cluster: ClusterId, node: NodeId },
    /// No member is to be found there.
    NotAMember,
    /// That member has been there before, with data of its own.
    StartedBefore(NodeId),
    /// It cannot be told now.
    Unknown,
    /// The caller speaks another consensus protocol, or another version of it, than this one.
    OtherProtocol(String),
}

/// What the other side answers to a [`Founder`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Opinion {
    /// Nothing of the cluster is here either.
    Nothing,
    /// The cluster lives, and has just confirmed that the caller was never part of it.
    NeverStarted,
    /// The caller was part of the cluster, with data of its own.
    StartedBefore,
    /// The caller was a member and never will be again.
    Removed,
    /// Something of the cluster is here, and more cannot be told now.
    Unknown,
    /// The caller is of another cluster.
    OtherCluster(ClusterId),
    /// The caller speaks another consensus protocol, or another version of it, than this one.
    OtherProtocol(String),
}

/// Two nodes cannot agree on anything, for they do not agree on how to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "consensus protocol mismatch: this node uses {ours} and the peer uses {theirs}; start all \
     members of a cluster with the same consensus protocol and the same version"
)]
pub struct OtherProtocol {
    /// The protocol of this node, with the version of its messages.
    pub ours: String,
    /// That of the other.
    pub theirs: String,
}

impl Answer {
    /// The answer to a greeting of another version. It reads the same whatever was asked.
    pub(super) fn to_foreigner(protocol: &str) -> Self {
        Self::OtherProtocol(format!("{protocol} in version {VERSION} of what members say"))
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Welcome => f.write_str("the peer accepted the connection"),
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
            Self::Forgot { held } => {
                write!(f, "the peer reports that this node once held the log up to index {held}")
            }
        }
    }
}

impl Greeting {
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(MAGIC);
        let mut writer = Writer(buffer);
        writer.u32(VERSION);
        match self {
            Self::Hello(hello) => {
                writer.u8(1);
                writer.u64(hello.cluster.0);
                writer.u64(hello.from.number());
                writer.u64(hello.to.number());
                writer.bytes(hello.protocol.as_bytes());
                writer.index(hello.settled_at);
                writer.index(hello.last);
                encode_texts(&hello.addresses, &mut writer);
            }
            Self::Founder(Founder { cluster, node, protocol }) => {
                writer.u8(3);
                writer.u64(cluster.0);
                writer.u64(node.number());
                writer.bytes(protocol.as_bytes());
            }
            Self::Inquiry(Inquiry { protocol, address }) => {
                writer.u8(2);
                writer.bytes(protocol.as_bytes());
                writer.bytes(address.as_bytes());
            }
            Self::Foreign => unreachable!("a node only sends handshakes of its own version"),
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        if reader.take(MAGIC.len())? != MAGIC {
            return Err(DecodeError::Invalid { what: "not a peer handshake" });
        }
        if reader.u32()? != VERSION {
            return Ok(Self::Foreign);
        }
        let greeting = match reader.u8()? {
            1 => Self::Hello(Hello {
                cluster: ClusterId(reader.u64()?),
                from: node(&mut reader)?,
                to: node(&mut reader)?,
                protocol: reader.string(PROTOCOL_SIZE_MAX)?,
                settled_at: reader.index()?,
                last: reader.index()?,
                addresses: decode_texts(&mut reader)?,
            }),
            2 => Self::Inquiry(Inquiry {
                protocol: reader.string(PROTOCOL_SIZE_MAX)?,
                address: reader.string(Card::TEXT_SIZE_MAX)?,
            }),
            3 => Self::Founder(Founder {
                cluster: ClusterId(reader.u64()?),
                node: node(&mut reader)?,
                protocol: reader.string(PROTOCOL_SIZE_MAX)?,
            }),
            tag => return Err(DecodeError::UnknownTag { what: "greeting", tag }),
        };
        reader.finish()?;
        Ok(greeting)
    }
}

impl Answer {
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        let mut writer = Writer(buffer);
        match self {
            Self::Welcome => writer.u8(0),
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
                writer.u8(OTHER_PROTOCOL);
                writer.bytes(protocol.as_bytes());
            }
            Self::Removed => writer.u8(5),
            Self::Forgot { held } => {
                writer.u8(6);
                writer.index(*held);
            }
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let answer = match reader.u8()? {
            0 => Self::Welcome,
            1 => Self::OtherCluster(ClusterId(reader.u64()?)),
            2 => Self::OtherNode(node(&mut reader)?),
            3 => Self::NotAMember,
            OTHER_PROTOCOL => Self::OtherProtocol(reader.string(PROTOCOL_SIZE_MAX)?),
            5 => Self::Removed,
            6 => Self::Forgot { held: reader.index()? },
            tag => return Err(DecodeError::UnknownTag { what: "answer", tag }),
        };
        reader.finish()?;
        Ok(answer)
    }
}

impl Admission {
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
                writer.u8(OTHER_PROTOCOL);
                writer.bytes(protocol.as_bytes());
            }
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let admission = match reader.u8()? {
            0 => Self::Member { cluster: ClusterId(reader.u64()?), node: node(&mut reader)? },
            1 => Self::NotAMember,
            2 => Self::StartedBefore(node(&mut reader)?),
            3 => Self::Unknown,
            OTHER_PROTOCOL => Self::OtherProtocol(reader.string(PROTOCOL_SIZE_MAX)?),
            tag => return Err(DecodeError::UnknownTag { what: "admission", tag }),
        };
        reader.finish()?;
        Ok(admission)
    }
}

impl Opinion {
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        let mut writer = Writer(buffer);
        match self {
            Self::Nothing => writer.u8(0),
            Self::NeverStarted => writer.u8(1),
            Self::StartedBefore => writer.u8(2),
            Self::Removed => writer.u8(3),
            Self::Unknown => writer.u8(6),
            Self::OtherCluster(cluster) => {
                writer.u8(5);
                writer.u64(cluster.0);
            }
            Self::OtherProtocol(protocol) => {
                writer.u8(OTHER_PROTOCOL);
                writer.bytes(protocol.as_bytes());
            }
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let opinion = match reader.u8()? {
            0 => Self::Nothing,
            1 => Self::NeverStarted,
            2 => Self::StartedBefore,
            3 => Self::Removed,
            OTHER_PROTOCOL => Self::OtherProtocol(reader.string(PROTOCOL_SIZE_MAX)?),
            5 => Self::OtherCluster(ClusterId(reader.u64()?)),
            6 => Self::Unknown,
            tag => return Err(DecodeError::UnknownTag { what: "opinion", tag }),
        };
        reader.finish()?;
        Ok(opinion)
    }
}

fn node(reader: &mut Reader<'_>) -> Result<NodeId, DecodeError> {
    NodeId::new(reader.u64()?).ok_or(DecodeError::Invalid { what: "node zero" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).expect("not zero")
    }

    #[test]
    fn greetings_come_back_as_they_went() {
        let hello = Hello {
            cluster: ClusterId(7),
            from: node(1),
            to: node(2),
            protocol: "raft/1".to_owned(),
            settled_at: Index(9),
            last: Index(12),
            addresses: vec!["a:1".to_owned()],
        };
        let inquiry = Inquiry { protocol: "raft/1".to_owned(), address: "a:1".to_owned() };
        let (cluster, protocol) = (ClusterId(7), "raft/1".to_owned());
        let founder = Founder { cluster, node: node(1), protocol };
        for greeting in
            [Greeting::Hello(hello), Greeting::Inquiry(inquiry), Greeting::Founder(founder)]
        {
            let mut bytes = Vec::new();
            greeting.encode(&mut bytes);
            for cut in 0..bytes.len() {
                assert!(Greeting::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
            assert_eq!(Greeting::decode(&bytes), Ok(greeting));
        }
    }

    #[test]
    fn who_is_of_another_version_is_told_so_whatever_it_asked() {
        let mut greeting = Vec::new();
        let inquiry = Inquiry { protocol: "raft/1".to_owned(), address: "a:1".to_owned() };
        Greeting::Inquiry(inquiry).encode(&mut greeting);
        greeting[MAGIC.len()] += 1;
        assert_eq!(Greeting::decode(&greeting), Ok(Greeting::Foreign));
        greeting.truncate(MAGIC.len() + 4);
        assert_eq!(Greeting::decode(&greeting), Ok(Greeting::Foreign), "whatever follows");

        let refusal = Answer::to_foreigner("paxos/1");
        let mut bytes = Vec::new();
        refusal.encode(&mut bytes);
        assert_eq!(Answer::decode(&bytes).as_ref(), Ok(&refusal));
        let Answer::OtherProtocol(theirs) = refusal else { panic!("{refusal:?}") };
        assert_eq!(Admission::decode(&bytes), Ok(Admission::OtherProtocol(theirs.clone())));
        assert_eq!(Opinion::decode(&bytes), Ok(Opinion::OtherProtocol(theirs)));
    }

    #[test]
    fn answers_come_back_as_they_went() {
        for answer in [
            Answer::Welcome,
            Answer::OtherCluster(ClusterId(3)),
            Answer::OtherNode(node(3)),
            Answer::NotAMember,
            Answer::OtherProtocol("paxos/1".to_owned()),
            Answer::Removed,
            Answer::Forgot { held: Index(7) },
        ] {
            let mut bytes = Vec::new();
            answer.encode(&mut bytes);
            assert_eq!(Answer::decode(&bytes), Ok(answer));
        }
        for admission in [
            Admission::Member { cluster: ClusterId(3), node: node(4) },
            Admission::NotAMember,
            Admission::StartedBefore(node(5)),
            Admission::Unknown,
            Admission::OtherProtocol("paxos/1".to_owned()),
        ] {
            let mut bytes = Vec::new();
            admission.encode(&mut bytes);
            assert_eq!(Admission::decode(&bytes), Ok(admission));
        }
        for opinion in [
            Opinion::Nothing,
            Opinion::NeverStarted,
            Opinion::StartedBefore,
            Opinion::Removed,
            Opinion::Unknown,
            Opinion::OtherCluster(ClusterId(3)),
            Opinion::OtherProtocol("paxos/1".to_owned()),
        ] {
            let mut bytes = Vec::new();
            opinion.encode(&mut bytes);
            assert_eq!(Opinion::decode(&bytes), Ok(opinion));
        }
    }
}
