//! What nodes say to each other.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use althing_core::codec::{DecodeError, Reader, Writer};

use crate::swim::{Belief, Id, decode_belief, encode_belief};
use crate::{MEMBERS_MAX, Member, Name, Status, Tags};

/// One packet between two nodes. It can get lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// Answers go here, and never to the packet's source, which anybody can forge.
    pub(crate) from: SocketAddr,
    pub(crate) body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    /// A packet of foca.
    Swim(Vec<u8>),
    Rumours(Vec<Entry>),
    /// What the sender believes of the receiver, which answers with its own entry.
    Check(Belief),
    /// The answer to a check, with the suspicion that it refutes.
    Answer(Entry, Belief),
    /// The digest of the sender's living members.
    Digest(u64),
}

/// All that a node knows of the members. It is too large for a datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State(pub(crate) Vec<Entry>);

/// What the sender knows of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: Id,
    pub(crate) has_failed: bool,
    pub(crate) record: Record,
    /// The milliseconds since the tags were set.
    pub(crate) age: u64,
}

/// What a node says about itself. No other node changes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// The higher one replaces the lower.
    pub(crate) version: u64,
    /// Its [`Start::unix_millis`](crate::Start::unix_millis).
    pub(crate) started: u64,
    /// Its place among the holders of its name, from 1. It is 0 until it has the name.
    pub(crate) term: u64,
    pub(crate) has_left: bool,
    pub(crate) name: Name,
    pub(crate) tags: Tags,
}

impl Datagram {
    /// Maximum size of the encoding. With encryption, it passes IPv6's smallest link in one piece.
    pub const BYTES_MAX: usize = 1200;
    /// The part of that for a body's content.
    pub(crate) const CONTENT_MAX: usize = Self::BYTES_MAX - 24;

    /// Returns the name of its type, for a person who watches the traffic.
    pub const fn kind(&self) -> &'static str {
        match self.body {
            Body::Swim(_) => "Probe",
            Body::Rumours(_) => "Rumour",
            Body::Check(_) => "Check",
            Body::Answer(..) => "Answer",
            Body::Digest(_) => "Digest",
        }
    }

    /// Writes the datagram.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        encode_address(self.from, writer);
        match &self.body {
            Body::Swim(packet) => {
                writer.u8(0);
                writer.0.extend(packet);
            }
            Body::Rumours(entries) => {
                writer.u8(1);
                entries.iter().for_each(|entry| entry.encode(writer));
            }
            Body::Check(belief) => {
                writer.u8(2);
                encode_belief(belief, writer);
            }
            Body::Answer(entry, belief) => {
                writer.u8(3);
                entry.encode(writer);
                encode_belief(belief, writer);
            }
            Body::Digest(digest) => {
                writer.u8(4);
                writer.u64(*digest);
            }
        }
    }

    /// Reads a datagram, which is all that is left.
    ///
    /// # Errors
    /// The bytes are none.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let from = decode_address(reader)?;
        let body = match reader.u8()? {
            0 => Body::Swim(reader.take(reader.remaining())?.into()),
            1 => Body::Rumours(State::decode(reader)?.0),
            2 => Body::Check(decode_belief(reader)?),
            3 => Body::Answer(Entry::decode(reader)?, decode_belief(reader)?),
            4 => Body::Digest(reader.u64()?),
            tag => return Err(DecodeError::UnknownTag { what: "datagram", tag }),
        };
        reader.finish().map(|()| Self { from, body })
    }
}

impl State {
    /// Maximum size of the encoding.
    pub const BYTES_MAX: usize = MEMBERS_MAX * (Entry::FIXED_MAX + 640);

    /// Writes the state.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.0.iter().for_each(|entry| entry.encode(writer));
    }

    /// Reads a state, which is all that is left.
    ///
    /// # Errors
    /// The bytes are none.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let entries =
            std::iter::from_fn(|| (reader.remaining() > 0).then(|| Entry::decode(reader)));
        let state = entries.take(MEMBERS_MAX).collect::<Result<_, _>>().map(Self)?;
        reader.finish().map(|()| state)
    }
}

impl Entry {
    /// The size of all but the texts, with an IPv6 address.
    const FIXED_MAX: usize = 69;

    pub(crate) fn status(&self) -> Status {
        self.record.status(self.has_failed)
    }

    pub(crate) fn into_member(self) -> Member {
        let status = self.status();
        let age = Duration::from_millis(self.age);
        let Record { name, tags, .. } = self.record;
        Member { name, address: self.id.address, status, tags, age }
    }

    pub(crate) fn size_max(&self) -> usize {
        let tags = self.record.tags.iter().map(|(key, value)| key.len() + value.len() + 2);
        Self::FIXED_MAX + self.record.name.as_str().len() + tags.sum::<usize>()
    }

    fn encode(&self, writer: &mut Writer<'_>) {
        let Record { version, started, term, has_left, name, tags } = &self.record;
        self.id.encode(writer);
        [self.has_failed, *has_left].into_iter().for_each(|it| writer.bool(it));
        [*version, *started, *term, self.age].into_iter().for_each(|it| writer.u64(it));
        name.encode(writer);
        tags.encode(writer);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = Id::decode(reader)?;
        let has_failed = reader.bool()?;
        let has_left = reader.bool()?;
        let version = reader.counter()?;
        let started = reader.counter()?;
        let term = reader.counter()?;
        let age = reader.counter()?;
        let name = Name::decode(reader)?;
        let tags = Tags::decode(reader)?;
        Ok(Self {
            id,
            has_failed,
            record: Record { version, started, term, has_left, name, tags },
            age,
        })
    }
}

impl Record {
    /// Of the living nodes with one name, the lowest has it: the last to take it over, or else the
    /// first to start.
    pub(crate) const fn rank(&self) -> (Reverse<u64>, u64) {
        (Reverse(self.term), self.started)
    }

    pub(crate) const fn status(&self, has_failed: bool) -> Status {
        match (self.has_left, has_failed) {
            (true, _) => Status::Left,
            (false, true) => Status::Failed,
            (false, false) => Status::Alive,
        }
    }
}

pub(crate) fn encode_address(address: SocketAddr, writer: &mut Writer<'_>) {
    writer.bool(address.is_ipv6());
    match address.ip() {
        IpAddr::V4(ip) => writer.0.extend(ip.octets()),
        IpAddr::V6(ip) => writer.0.extend(ip.octets()),
    }
    writer.0.extend(address.port().to_le_bytes());
}

pub(crate) fn decode_address(reader: &mut Reader<'_>) -> Result<SocketAddr, DecodeError> {
    let ip = match reader.bool()? {
        false => IpAddr::from(array::<4>(reader)?),
        true => IpAddr::from(array::<16>(reader)?),
    };
    Ok(SocketAddr::new(ip, u16::from_le_bytes(array(reader)?)))
}

pub(crate) fn array<const N: usize>(reader: &mut Reader<'_>) -> Result<[u8; N], DecodeError> {
    Ok(reader.take(N)?.as_chunks().0[0])
}
