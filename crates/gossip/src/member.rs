//! What a reader sees of the members, and how two such lists differ.

use std::net::SocketAddr;
use std::time::Duration;

use althing_core::codec::{DecodeError, Reader, Writer};

use crate::message::{decode_address, encode_address};
use crate::{Name, Tags};

/// A node, as another one knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// No other member of the same list has it.
    pub name: Name,
    /// Where it listens for gossip.
    pub address: SocketAddr,
    /// Whether it still runs.
    pub status: Status,
    /// The newest tags that have arrived.
    pub tags: Tags,
    /// The time since it has set them. The clocks of the machines play no part.
    pub age: Duration,
}

/// Whether a member still runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// It answers, or has not been silent for long.
    Alive,
    /// It has stopped answering. It is alive again as soon as it does.
    Failed,
    /// It has said that it stops.
    Left,
}

/// A difference between two lists of members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// What has happened.
    pub change: Change,
    /// The member afterwards.
    pub member: Member,
}

/// What has happened to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It is new, or alive again.
    Joined,
    /// It has other tags, or another address.
    Changed,
    /// It has stopped answering.
    Failed,
    /// It has said that it stops.
    Left,
}

/// Returns what turns the living members of `before` into those of `after`. Both are ordered by
/// name.
pub fn events(before: &[Member], after: &[Member]) -> Vec<Event> {
    fn find<'a>(list: &'a [Member], name: &Name) -> Option<&'a Member> {
        list.binary_search_by(|it| it.name.cmp(name)).ok().map(|at| &list[at])
    }
    let is_alive = |member: &&Member| member.status == Status::Alive;
    // Another name has taken the address, or the member is forgotten.
    let gone = before.iter().filter(is_alive).filter(|it| find(after, &it.name).is_none());
    let gone = gone.map(|it| (Change::Failed, Member { status: Status::Failed, ..it.clone() }));
    let changed = after.iter().filter_map(|new| {
        let change = match (find(before, &new.name).filter(is_alive), new.status) {
            (None, Status::Alive) => Change::Joined,
            (Some(old), Status::Alive) if (old.address, &old.tags) != (new.address, &new.tags) => {
                Change::Changed
            }
            (Some(_), Status::Failed) => Change::Failed,
            (Some(_), Status::Left) => Change::Left,
            _ => return None,
        };
        Some((change, new.clone()))
    });
    gone.chain(changed).map(|(change, member)| Event { change, member }).collect()
}

impl Member {
    /// Writes the member.
    #[doc(hidden)]
    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.name.encode(writer);
        encode_address(self.address, writer);
        self.status.encode(writer);
        self.tags.encode(writer);
        writer.u64(self.age.as_millis() as u64);
    }

    /// Reads a member.
    #[doc(hidden)]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            name: Name::decode(reader)?,
            address: decode_address(reader)?,
            status: Status::decode(reader)?,
            tags: Tags::decode(reader)?,
            age: Duration::from_millis(reader.counter()?),
        })
    }
}

impl Status {
    /// Returns the name in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Failed => "failed",
            Self::Left => "left",
        }
    }

    pub(crate) fn encode(self, writer: &mut Writer<'_>) {
        writer.u8(self as u8);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let tag = reader.u8()?;
        let status = [Self::Alive, Self::Failed, Self::Left].get(usize::from(tag)).copied();
        status.ok_or(DecodeError::UnknownTag { what: "status", tag })
    }
}

impl Change {
    /// Returns the name in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Joined => "joined",
            Self::Changed => "changed",
            Self::Failed => "failed",
            Self::Left => "left",
        }
    }
}
