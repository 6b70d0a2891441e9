//! Fits foca to this crate: its identities, its encoding, and timers that count ticks.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::num::NonZero;
use std::time::Duration;

use althing_core::Random;
use althing_core::codec::{DecodeError, Reader, Writer};
use bytes::{Buf, BufMut};
use foca::{
    Config, Foca, Header, Message, NoCustomBroadcast, Notification, PeriodicParams, State, Timer,
};

use crate::message::{array, decode_address, encode_address};
use crate::{Datagram, FANOUT, TICKS_PER_PROBE, transmissions};

/// The ticks that a direct probe has, before others are asked to try.
const DIRECT_TICKS: u64 = 2;

/// One life of a node. Only a higher generation outlives a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Id {
    pub(crate) address: SocketAddr,
    pub(crate) generation: u64,
}

/// A node as alive, suspect or down, with the counter by which it refutes a suspicion.
pub(crate) type Belief = foca::Member<Id>;

/// SWIM without its verdicts. foca rejects a malformed packet or a stale timer and stays usable,
/// so its errors need no handling.
pub(crate) struct Swim {
    foca: Foca<Id, Codec, Generator, NoCustomBroadcast>,
    pub(crate) effects: Effects,
}

/// What foca has asked for.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) packets: Vec<(SocketAddr, Vec<u8>)>,
    changed: Vec<SocketAddr>,
    /// The number of the latest probes that have all failed.
    pub(crate) failed_probes: u32,
    tick: u64,
    timers: BTreeMap<u64, Vec<Timer<Id>>>,
}

impl Swim {
    pub(crate) fn new(id: Id, random: Random) -> Self {
        let foca = Foca::new(id, config(1), Generator(random), Codec);
        Self { foca, effects: Effects::default() }
    }

    pub(crate) const fn id(&self) -> Id {
        *self.foca.identity()
    }

    pub(crate) fn tick(&mut self) {
        let _ = self.foca.set_config(config(self.foca.num_members() + 1));
        self.effects.tick += 1;
        for timer in self.effects.timers.remove(&self.effects.tick).unwrap_or_default() {
            let ends_probe = matches!(timer, Timer::ProbeRandomMember(_));
            let failed_before = self.effects.failed_probes;
            let _ = self.foca.handle_timer(timer, &mut self.effects);
            if ends_probe && self.effects.failed_probes == failed_before {
                self.effects.failed_probes = 0;
            }
        }
    }

    pub(crate) fn receive(&mut self, packet: &[u8]) {
        let _ = self.foca.handle_data(packet, &mut self.effects);
        self.resume();
    }

    /// Takes a belief without spreading it. One about this node is refuted if need be.
    pub(crate) fn apply(&mut self, belief: Belief) {
        let _ = self.foca.apply_many([belief].into_iter(), false, &mut self.effects);
    }

    /// Starts a life after `generation`.
    pub(crate) fn outlive(&mut self, generation: u64) {
        let id = Id { generation: generation + 1, ..self.id() };
        let _ = self.foca.change_identity(id, &mut self.effects);
        self.resume();
    }

    pub(crate) fn forget(&mut self, id: Id) {
        let _ = self.foca.handle_timer(Timer::RemoveDown(id), &mut self.effects);
    }

    pub(crate) fn suspects(&self) -> impl Iterator<Item = &Belief> {
        self.foca.iter_members().filter(|it| it.state() == State::Suspect)
    }

    /// Returns the members with a new generation or state, and whether they are down.
    pub(crate) fn take_changes(&mut self) -> Vec<(Id, bool)> {
        let find =
            |address| self.foca.iter_membership_state().find(|it| it.id().address == address);
        let changed = self.effects.changed.drain(..).filter_map(find);
        changed.map(|it| (*it.id(), it.state() == State::Down)).collect()
    }

    /// After a new identity, foca probes only once it has been given updates.
    fn resume(&mut self) {
        let _ = self.foca.apply_many(std::iter::empty(), false, &mut self.effects);
    }
}

/// One second of foca's is one tick.
fn config(members: usize) -> Config {
    let fanout = const { NonZero::new(FANOUT).unwrap() };
    Config {
        probe_period: Duration::from_secs(TICKS_PER_PROBE.into()),
        probe_rtt: Duration::from_secs(DIRECT_TICKS),
        num_indirect_probes: fanout,
        max_transmissions: NonZero::new(transmissions(members)).expect("it is at least 5"),
        remove_down_after: None,
        max_packet_size: const { NonZero::new(Datagram::CONTENT_MAX).unwrap() },
        notify_down_members: true,
        periodic_gossip: Some(PeriodicParams {
            frequency: Duration::from_secs(1),
            num_members: fanout,
        }),
        ..Config::simple()
    }
}

impl foca::Runtime<Id> for Effects {
    fn notify(&mut self, notification: Notification<'_, Id>) {
        use Notification::{MemberDown, MemberUp, Rename};
        if let MemberUp(id) | MemberDown(id) | Rename(_, id) = notification {
            self.changed.push(id.address);
        }
    }

    fn send_to(&mut self, to: Id, data: &[u8]) {
        self.packets.push((to.address, data.into()));
    }

    fn submit_after(&mut self, timer: Timer<Id>, after: Duration) {
        match timer {
            // foca asks for this after each failed probe. `Doubts` decides in its place.
            Timer::ChangeSuspectToDown { .. } => self.failed_probes += 1,
            timer => self.timers.entry(self.tick + after.as_secs()).or_default().push(timer),
        }
    }
}

impl foca::Identity for Id {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation + 1, ..*self })
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.generation > other.generation
    }
}

impl Id {
    pub(crate) fn encode(self, writer: &mut Writer<'_>) {
        encode_address(self.address, writer);
        writer.u64(self.generation);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { address: decode_address(reader)?, generation: reader.counter()? })
    }
}

const STATES: [State; 3] = [State::Alive, State::Suspect, State::Down];

pub(crate) fn encode_belief(belief: &Belief, writer: &mut Writer<'_>) {
    belief.id().encode(writer);
    writer.0.extend(belief.incarnation().to_le_bytes());
    writer.u8(STATES.iter().position(|it| *it == belief.state()).expect("all are listed") as u8);
}

pub(crate) fn decode_belief(reader: &mut Reader<'_>) -> Result<Belief, DecodeError> {
    let id = Id::decode(reader)?;
    let incarnation = u16::from_le_bytes(array(reader)?);
    let tag = reader.u8()?;
    let state =
        STATES.get(usize::from(tag)).ok_or(DecodeError::UnknownTag { what: "state", tag })?;
    Ok(Belief::new(id, incarnation, *state))
}

fn encode_header(header: &Header<Id>, writer: &mut Writer<'_>) {
    let (tag, probe, other) = match header.message {
        Message::Ping(probe) => (0, probe, None),
        Message::Ack(probe) => (1, probe, None),
        Message::Gossip => (2, 0, None),
        Message::TurnUndead => (3, 0, None),
        Message::PingReq { target, probe_number } => (4, probe_number, Some(target)),
        Message::IndirectPing { origin, probe_number } => (5, probe_number, Some(origin)),
        Message::IndirectAck { target, probe_number } => (6, probe_number, Some(target)),
        Message::ForwardedAck { origin, probe_number } => (7, probe_number, Some(origin)),
        Message::Announce | Message::Feed | Message::Broadcast => unreachable!("none is asked for"),
    };
    writer.0.extend([tag, probe].into_iter().chain(header.src_incarnation.to_le_bytes()));
    [header.src, header.dst].into_iter().chain(other).for_each(|id| id.encode(writer));
}

fn decode_header(reader: &mut Reader<'_>) -> Result<Header<Id>, DecodeError> {
    let [tag, probe_number] = array(reader)?;
    let incarnation = array(reader)?;
    let src = Id::decode(reader)?;
    let dst = Id::decode(reader)?;
    let message = match tag {
        0 => Message::Ping(probe_number),
        1 => Message::Ack(probe_number),
        2 => Message::Gossip,
        3 => Message::TurnUndead,
        4 => Message::PingReq { target: Id::decode(reader)?, probe_number },
        5 => Message::IndirectPing { origin: Id::decode(reader)?, probe_number },
        6 => Message::IndirectAck { target: Id::decode(reader)?, probe_number },
        7 => Message::ForwardedAck { origin: Id::decode(reader)?, probe_number },
        tag => return Err(DecodeError::UnknownTag { what: "probe", tag }),
    };
    Ok(Header { src, src_incarnation: u16::from_le_bytes(incarnation), dst, message })
}

struct Codec;

impl foca::Codec<Id> for Codec {
    type Error = DecodeError;

    fn encode_header(&mut self, header: &Header<Id>, to: impl BufMut) -> Result<(), DecodeError> {
        write(to, |writer| encode_header(header, writer))
    }

    fn decode_header(&mut self, from: impl Buf) -> Result<Header<Id>, DecodeError> {
        read(from, decode_header)
    }

    fn encode_member(&mut self, belief: &Belief, to: impl BufMut) -> Result<(), DecodeError> {
        write(to, |writer| encode_belief(belief, writer))
    }

    fn decode_member(&mut self, from: impl Buf) -> Result<Belief, DecodeError> {
        read(from, decode_belief)
    }
}

fn write(mut to: impl BufMut, encode: impl FnOnce(&mut Writer<'_>)) -> Result<(), DecodeError> {
    let mut bytes = Vec::new();
    encode(&mut Writer(&mut bytes));
    let length = bytes.len();
    let max = to.remaining_mut();
    (length <= max).then(|| to.put_slice(&bytes)).ok_or(DecodeError::TooLong { length, max })
}

/// foca passes one slice.
fn read<T>(
    mut from: impl Buf,
    decode: fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let mut reader = Reader::new(from.chunk());
    let value = decode(&mut reader)?;
    from.advance(from.chunk().len() - reader.remaining());
    Ok(value)
}

struct Generator(Random);

impl rand_core::TryRng for Generator {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0.next_u64() as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.next_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        bytes.fill_with(|| self.0.next_u64() as u8);
        Ok(())
    }
}
