//! Log entries, the records of the write-ahead log, and their encoding.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::codec::{DecodeError, Reader, Writer};
use crate::{Acceptance, Ballot, Configuration, Index, LogId};

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// The first entry of each leadership. It does not change the state machine. Once it is
    /// committed, all surviving entries of earlier leaders are committed too.
    Noop,
    /// A command for the state machine, opaque to consensus. The proposal, the log and outgoing
    /// messages share its bytes.
    Command(Arc<[u8]>),
    /// A new configuration. It takes effect when it is appended, committed or not, and does not
    /// change the state machine.
    Configuration(Arc<Configuration>),
    /// A placeholder for a command that was omitted. Only the witness stores these.
    Withheld,
}

impl Payload {
    /// Returns the size that counts towards flow control and memory limits, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Noop => 0,
            Self::Command(bytes) => bytes.len(),
            Self::Configuration(configuration) => configuration.size(),
            // The entry's approximate size in memory. With zero, the witness's log would never
            // reach a limit.
            Self::Withheld => 32,
        }
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The entry's index and ballot.
    pub id: LogId,
    /// The entry's content.
    pub payload: Payload,
}

impl Entry {
    /// Maximum size of a decoded command, in bytes. It is above every limit on client requests.
    pub const PAYLOAD_SIZE_MAX: usize = 16 << 20;

    /// Appends the entry to `writer`.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.log_id(self.id);
        match &self.payload {
            Payload::Noop => writer.u8(0),
            Payload::Command(bytes) => {
                writer.u8(1);
                writer.bytes(bytes);
            }
            Payload::Configuration(configuration) => {
                writer.u8(2);
                configuration.encode(writer);
            }
            Payload::Withheld => writer.u8(3),
        }
    }

    /// Replaces a command with [`Payload::Withheld`], for sending to the witness.
    pub fn withhold(&mut self) {
        if let Payload::Command(_) = self.payload {
            self.payload = Payload::Withheld;
        }
    }

    /// Decodes one entry.
    ///
    /// # Errors
    /// The input ends early, a length is over [`Self::PAYLOAD_SIZE_MAX`] or a tag is unknown.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = reader.log_id()?;
        let payload = match reader.u8()? {
            0 => Payload::Noop,
            1 => Payload::Command(reader.bytes(Self::PAYLOAD_SIZE_MAX)?.into()),
            2 => Payload::Configuration(Configuration::decode(reader)?.into()),
            3 => Payload::Withheld,
            tag => return Err(DecodeError::UnknownTag { what: "payload", tag }),
        };
        Ok(Self { id, payload })
    }
}

/// A record of the write-ahead log. Replaying all records in the order in which they were issued
/// restores a replica's durable state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The replica never acts under a lower ballot again (Raft: current term and vote).
    Promise(Ballot),
    /// Contiguous entries, at least one. They replace all entries from the first one's index on.
    Append(Vec<Entry>),
    /// The log now starts after this entry, which a durable snapshot covers. Later entries are kept
    /// only if the log contained this entry.
    Begin(LogId),
    /// Existing entries were accepted again under a higher ballot (Multi-Paxos only). No entry is
    /// changed or removed.
    Accept(Acceptance),
}

impl Record {
    /// Appends the record to `writer`.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Promise(ballot) => {
                writer.u8(1);
                writer.ballot(*ballot);
            }
            Self::Append(entries) => {
                writer.u8(2);
                encode_entries(entries, writer);
            }
            Self::Begin(id) => {
                writer.u8(3);
                writer.log_id(*id);
            }
            Self::Accept(Acceptance { ballot, through }) => {
                writer.u8(4);
                writer.ballot(*ballot);
                writer.index(*through);
            }
        }
    }

    /// Decodes one record.
    ///
    /// # Errors
    /// The input ends early, a tag is unknown, or entries are missing or not contiguous.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::Promise(reader.ballot()?),
            2 => {
                let entries = decode_entries(reader)?;
                if entries.is_empty() {
                    return Err(DecodeError::Invalid { what: "an append without entries" });
                }
                Self::Append(entries)
            }
            3 => Self::Begin(reader.log_id()?),
            4 => Self::Accept(Acceptance { ballot: reader.ballot()?, through: reader.index()? }),
            tag => return Err(DecodeError::UnknownTag { what: "record", tag }),
        })
    }
}

/// Appends a four-byte count and the entries.
pub fn encode_entries(entries: &[Entry], writer: &mut Writer<'_>) {
    writer.u32(u32::try_from(entries.len()).expect("a batch is bounded in bytes"));
    for entry in entries {
        entry.encode(writer);
    }
}

/// Decodes a count and that many entries with contiguous indexes.
///
/// # Errors
/// The input ends early, or the indexes are not contiguous.
pub fn decode_entries(reader: &mut Reader<'_>) -> Result<Vec<Entry>, DecodeError> {
    let count = reader.u32()? as usize;
    // An entry takes at least 25 bytes, so a hostile count cannot reserve more than the input.
    let mut entries = Vec::with_capacity(count.min(reader.remaining() / 25 + 1));
    let mut next: Option<Index> = None;
    for _ in 0..count {
        let entry = Entry::decode(reader)?;
        if next.is_some_and(|next| next != entry.id.index) {
            return Err(DecodeError::Invalid { what: "entry indexes are not contiguous" });
        }
        next = Some(entry.id.index.next());
        entries.push(entry);
    }
    Ok(entries)
}
