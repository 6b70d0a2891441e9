//! Fuzz targets: properties that must hold for arbitrary input bytes.
//!
//! A target takes bytes from a fuzzer or from `corpus` and panics if a property is violated. A
//! decoder must reject its input or round-trip it. The log must not return corrupt data. A
//! simulation whose faults the bytes select must satisfy all invariants.

mod bytes;
mod disk;
mod log;
pub mod seeds;

use althing_consensus::Message as _;
use althing_consensus::{paxos, raft};
use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Configuration, Index, Record};
use althing_keyspace::{Command, Keyspace, RestoreError, SnapshotDecoder};
use althing_sim::{Consensus, Options, TraceLevel, run_bytes};
use althing_swarm::Manifest;

pub use log::log;

/// The name and function of a fuzz target.
pub type Target = (&'static str, fn(&[u8]));

/// All fuzz targets.
pub const TARGETS: [Target; 13] = [
    ("raft_message", raft_message),
    ("paxos_message", paxos_message),
    ("record", record),
    ("configuration", configuration),
    ("command", command),
    ("state", state),
    ("snapshot", snapshot),
    ("log", log),
    ("gossip", gossip),
    ("share_manifest", share_manifest),
    ("share_message", share_message),
    ("raft_simulation", raft_simulation),
    ("paxos_simulation", paxos_simulation),
];

/// Fuzzes the decoder of Raft messages.
///
/// # Panics
/// A decoded message does not round-trip.
pub fn raft_message(bytes: &[u8]) {
    assert_round_trip(bytes, raft::Message::decode, raft::Message::encode);
}

/// Fuzzes the decoder of Multi-Paxos messages.
///
/// # Panics
/// A decoded message does not round-trip.
pub fn paxos_message(bytes: &[u8]) {
    assert_round_trip(bytes, paxos::Message::decode, paxos::Message::encode);
}

/// Fuzzes the decoder of log records.
///
/// # Panics
/// A decoded record does not round-trip.
pub fn record(bytes: &[u8]) {
    assert_round_trip(bytes, Record::decode, Record::encode);
}

/// Fuzzes the decoder of membership configurations.
///
/// # Panics
/// A decoded configuration does not round-trip.
pub fn configuration(bytes: &[u8]) {
    assert_round_trip(bytes, Configuration::decode, Configuration::encode);
}

/// Fuzzes the decoder of the manifests of shares.
///
/// # Panics
/// A decoded manifest does not round-trip, or its pieces do not add up.
pub fn share_manifest(bytes: &[u8]) {
    assert_round_trip(bytes, Manifest::decode, Manifest::encode);
    let Ok(Manifest { layout, .. }) = Manifest::decode(&mut Reader::new(bytes)) else { return };
    let parts = (0..layout.piece_count()).flat_map(|piece| layout.parts(piece));
    assert_eq!(parts.map(|part| part.length as u64).sum::<u64>(), layout.size());
}

/// Fuzzes the decoder of the messages between the peers of a share.
///
/// # Panics
/// A decoded message does not round-trip.
pub fn share_message(bytes: &[u8]) {
    assert_round_trip(bytes, althing_swarm::Message::decode, althing_swarm::Message::encode);
}

/// Fuzzes the decoders of gossip, and gives what they accept to a node that has one other member.
///
/// # Panics
/// A decoded message does not round-trip, or the node fails.
pub fn gossip(bytes: &[u8]) {
    use althing_gossip::{Datagram, Member, State};
    assert_round_trip(bytes, Datagram::decode, Datagram::encode);
    assert_round_trip(bytes, State::decode, State::encode);
    assert_round_trip(bytes, Member::decode, Member::encode);
    let [mut node, _] = seeds::gossip_nodes();
    let now = althing_core::Time::ZERO;
    Datagram::decode(&mut Reader::new(bytes)).into_iter().for_each(|it| node.receive(it, now));
    State::decode(&mut Reader::new(bytes)).iter().for_each(|it| node.merge(it, now));
    (0..50).for_each(|_| node.tick(now));
    assert!(!node.members(now).is_empty());
}

/// Fuzzes the decoder of keyspace commands.
///
/// # Panics
/// A decoded command does not round-trip.
pub fn command(bytes: &[u8]) {
    let Ok(command) = Command::decode(bytes) else { return };
    let mut again = Vec::new();
    command.encode(&mut again);
    assert_eq!(Command::decode(&again), Ok(command), "the command does not round-trip");
}

/// Applies a sequence of commands, each prefixed with a length byte, to a keyspace.
///
/// # Panics
/// The keyspace panics, or its snapshot does not round-trip.
pub fn state(bytes: &[u8]) {
    let mut keyspace = Keyspace::new();
    let mut rest = bytes;
    let mut index = Index::ZERO;
    while let Some((length, after)) = rest.split_first() {
        let (command, after) = after.split_at(after.len().min(usize::from(*length)));
        index = index.next();
        // Most random commands are rejected, which is deterministic and expected.
        let _ = keyspace.apply(index, command);
        rest = after;
    }
    check_snapshot_round_trip(&bytes::snapshot_bytes(&keyspace)).expect("it was just written");
}

/// Fuzzes snapshot restore. The first byte selects the size of the chunks that are fed.
///
/// # Panics
/// An accepted snapshot does not round-trip.
pub fn snapshot(bytes: &[u8]) {
    let Some((first, rest)) = bytes.split_first() else { return };
    let mut restore = SnapshotDecoder::new();
    for piece in rest.chunks(usize::from(*first) + 1) {
        if restore.feed(piece).is_err() {
            return;
        }
    }
    let Ok(keyspace) = restore.finish() else { return };
    check_snapshot_round_trip(&bytes::snapshot_bytes(&keyspace)).expect("it was just written");
}

/// Checks that restoring a snapshot and writing it again gives the same bytes.
fn check_snapshot_round_trip(snapshot: &[u8]) -> Result<(), RestoreError> {
    let mut restore = SnapshotDecoder::new();
    restore.feed(snapshot)?;
    let restored = restore.finish()?;
    assert!(bytes::snapshot_bytes(&restored) == snapshot, "the snapshot does not round-trip");
    Ok(())
}

/// Simulates a Raft cluster. The first eight bytes are the seed, and each further bit enables one
/// drawn fault.
///
/// # Panics
/// An invariant is violated.
pub fn raft_simulation(bytes: &[u8]) {
    simulate(bytes, Consensus::Raft);
}

/// Like [`raft_simulation`], but with Multi-Paxos.
///
/// # Panics
/// An invariant is violated.
pub fn paxos_simulation(bytes: &[u8]) {
    simulate(bytes, Consensus::Paxos);
}

fn simulate(bytes: &[u8], consensus: Consensus) {
    let options = Options { consensus, trace_level: TraceLevel::Never, ..Options::default() };
    let outcome = run_bytes(bytes, &options);
    assert!(outcome.is_clean(), "{outcome}");
}

/// Checks that encoding a decoded value gives the bytes that were consumed.
fn assert_round_trip<T: PartialEq + std::fmt::Debug>(
    bytes: &[u8],
    decode: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
    encode: impl Fn(&T, &mut Writer<'_>),
) {
    let mut reader = Reader::new(bytes);
    let Ok(value) = decode(&mut reader) else { return };
    let read = bytes.len() - reader.remaining();
    let mut again = Vec::new();
    encode(&value, &mut Writer(&mut again));
    assert_eq!(again, bytes[..read], "{value:?} has two encodings");
}
