//! What the log of a user's machine holds.

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Index, NodeId};

use crate::Ticket;

/// The command of a log entry. Its first byte is a tag.
#[derive(Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// With a ticket, it applies only once.
    Command(Option<Stamp>, Option<Ticket>, &'a [u8]),
    /// Only moves the log's time.
    Tick(Stamp),
    Started {
        node: NodeId,
        name: String,
        /// See [`Roster::started_version`](crate::Roster::started_version).
        version: u32,
    },
    /// Has the members whose states were compared after `index`, and whether each has diverged.
    Verdict { index: Index, members: Vec<(NodeId, bool)> },
    /// The member gets the snapshot of another.
    Copied(NodeId),
}

/// What a proposer adds to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The Unix time in nanoseconds.
    pub time: u64,
    pub seed: u64,
    /// The version of the machine that the command needs.
    pub version: u32,
}

const COMMAND: u8 = 1;
const COMMAND_ONCE: u8 = 2;
const STARTED: u8 = 3;
const VERDICT: u8 = 4;
const COPIED: u8 = 5;
/// A command follows the stamp, or nothing.
const STAMP: u8 = 6;

impl<'a> Record<'a> {
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        let mut writer = Writer(bytes);
        match self {
            Self::Tick(stamp) => stamp.encode(&mut writer),
            Self::Command(stamp, ticket, command) => {
                stamp.iter().for_each(|stamp| stamp.encode(&mut writer));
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
        let is_stamped = bytes.first() == Some(&STAMP);
        let stamp = is_stamped.then(|| Stamp::decode(reader)).transpose()?;
        if let Some(stamp) = stamp.filter(|_| reader.remaining() == 0) {
            return Ok(Self::Tick(stamp));
        }

        let record = match reader.u8()? {
            COMMAND => Self::Command(stamp, None, reader.take(reader.remaining())?),
            COMMAND_ONCE => {
                let ticket = Ticket {
                    id: reader.string(Ticket::ID_BYTES_MAX)?,
                    fingerprint: reader.u64()?,
                    time: reader.u64()?,
                    expiry: reader.u64()?,
                };
                Self::Command(stamp, Some(ticket), reader.take(reader.remaining())?)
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

impl Stamp {
    fn encode(self, writer: &mut Writer<'_>) {
        writer.u8(STAMP);
        writer.u64(self.time);
        writer.u64(self.seed);
        writer.u32(self.version);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.u8()?;
        Ok(Self { time: reader.u64()?, seed: reader.u64()?, version: reader.u32()? })
    }
}

fn decode_node(reader: &mut Reader<'_>) -> Result<NodeId, DecodeError> {
    NodeId::new(reader.u64()?).ok_or(DecodeError::Invalid { what: "node zero" })
}
