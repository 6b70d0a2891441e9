//! What the log of a user's machine holds.

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Index, NodeId};

use crate::Ticket;

/// The command of a log entry. Its first byte is a tag.
#[derive(Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// With a ticket, it applies only once.
    Command(Option<Ticket>, &'a [u8]),
    Started {
        node: NodeId,
        name: String,
        version: u32,
    },
    /// Has the members whose states were compared after `index`, and whether each has diverged.
    Verdict {
        index: Index,
        members: Vec<(NodeId, bool)>,
    },
    /// The member gets the snapshot of another.
    Copied(NodeId),
}

const COMMAND: u8 = 1;
const COMMAND_ONCE: u8 = 2;
const STARTED: u8 = 3;
const VERDICT: u8 = 4;
const COPIED: u8 = 5;

impl<'a> Record<'a> {
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        let mut writer = Writer(bytes);
        match self {
            Self::Command(ticket, command) => {
                writer.u8(if ticket.is_some() { COMMAND_ONCE } else { COMMAND });
                if let Some(Ticket { id, fingerprint, time, expiry }) = ticket {
                    writer.bytes(id.as_bytes());
                    [fingerprint, time, expiry].into_iter().for_each(|it| writer.u64(*it));
                }
                bytes.extend_from_slice(command);
            }
            Self::Started { node, name, version } => {
                writer.u8(STARTED);
                writer.u64(node.number());
                writer.bytes(name.as_bytes());
                writer.u32(*version);
            }
            Self::Copied(node) => {
                writer.u8(COPIED);
                writer.u64(node.number());
            }
            Self::Verdict { index, members } => {
                writer.u8(VERDICT);
                writer.index(*index);
                for (node, has_diverged) in members {
                    writer.u64(node.number());
                    writer.bool(*has_diverged);
                }
            }
        }
    }

    pub fn is_verdict(bytes: &[u8]) -> bool {
        bytes.first() == Some(&VERDICT)
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let record = match reader.u8()? {
            COMMAND => Self::Command(None, reader.take(reader.remaining())?),
            COMMAND_ONCE => {
                let ticket = Ticket {
                    id: reader.string(Ticket::ID_BYTES_MAX)?,
                    fingerprint: reader.u64()?,
                    time: reader.u64()?,
                    expiry: reader.u64()?,
                };
                Self::Command(Some(ticket), reader.take(reader.remaining())?)
            }
            STARTED => Self::Started {
                node: decode_node(reader)?,
                name: reader.string(bytes.len())?,
                version: reader.u32()?,
            },
            COPIED => Self::Copied(decode_node(reader)?),
            VERDICT => {
                let index = reader.index()?;
                let mut members = Vec::new();
                while reader.remaining() > 0 {
                    members.push((decode_node(reader)?, reader.bool()?));
                }
                Self::Verdict { index, members }
            }
            tag => return Err(DecodeError::UnknownTag { what: "record", tag }),
        };
        reader.finish().map(|()| record)
    }
}

fn decode_node(reader: &mut Reader<'_>) -> Result<NodeId, DecodeError> {
    NodeId::new(reader.u64()?).ok_or(DecodeError::Invalid { what: "node zero" })
}
