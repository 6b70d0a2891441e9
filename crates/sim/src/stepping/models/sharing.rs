//! A file that spreads from one source to four peers, by the choices of `althing-swarm`.

use std::collections::VecDeque;
use std::time::Duration;

use althing_core::Time;
use althing_swarm::{LANES, Neighbours, PieceSet, Pieces, Trouble};

use super::{Model, Party, Rule, node, only_if};
use crate::stepping::{Check, Node, NodeAction, Tone};

const NAMES: [&str; 5] = ["S", "A", "B", "C", "D"];
const SOURCE: usize = 0;
const PIECES: u32 = 6;
/// How long an uplink needs for one piece.
const PIECE_TIME: Duration = Duration::from_millis(400);
/// How long a peer waits for a piece before it turns to another neighbour.
const PATIENCE_MS: u64 = 3_000;
const IDLE_MS: u64 = 500;

pub(crate) struct Sharing {
    peers: Vec<Peer>,
}

struct Peer {
    pieces: Pieces,
    /// The pieces on its disk.
    stored: Vec<u32>,
    neighbours: Neighbours,
    is_fetching: bool,
    lanes: [Lane; LANES],
    /// The requests for which it has no piece yet: the receiver, its lane, and what it has.
    wants: Vec<(usize, usize, PieceSet)>,
    /// The pieces that wait for its uplink, each with its receiver and lane.
    uploads: VecDeque<(usize, usize, u32)>,
    uplink_free_at: Time,
    uploaded: u32,
}

#[derive(Clone, Copy, Default)]
struct Lane {
    server: Option<usize>,
    awaited: Option<u32>,
    deadline: Time,
}

/// Each names the receiver's lane.
#[derive(Clone)]
pub(crate) enum Message {
    Want(usize, PieceSet),
    Offer(usize, u32),
    Accept(usize, u32),
    Decline(u32),
    Piece(usize, u32),
}

impl Sharing {
    pub(crate) fn new() -> Self {
        let stored = |index| if index == SOURCE { (0..PIECES).collect() } else { Vec::new() };
        Self { peers: (0..NAMES.len()).map(|index| Peer::new(index, stored(index))).collect() }
    }
}

impl Peer {
    fn new(index: usize, stored: Vec<u32>) -> Self {
        let mut pieces = Pieces::new(PIECES, index as u64);
        stored.iter().for_each(|piece| pieces.store(*piece));
        let mut neighbours = Neighbours::new(index as u64, Time::ZERO);
        neighbours.set_members(0..NAMES.len() as u64);
        Self {
            pieces,
            stored,
            neighbours,
            is_fetching: Default::default(),
            lanes: Default::default(),
            wants: Default::default(),
            uploads: Default::default(),
            uplink_free_at: Default::default(),
            uploaded: Default::default(),
        }
    }

    /// Asks on each free lane, offers what it can, uses its uplink, and sets its timer.
    fn proceed(&mut self, party: &mut Party<Message>) {
        self.is_fetching &= !self.pieces.is_complete();
        for (number, lane) in self.lanes.iter_mut().enumerate() {
            if self.is_fetching && lane.server.is_none() {
                let server = self.neighbours.choose(number, party.now).map(|it| it as usize);
                let deadline = party.after(if server.is_some() { PATIENCE_MS } else { IDLE_MS });
                *lane = Lane { server, awaited: None, deadline };
                let want = Message::Want(number, self.pieces.known().clone());
                server.into_iter().for_each(|server| party.send(server, want.clone()));
            }
        }
        self.wants.retain(|(receiver, lane, known)| {
            let offer = self.pieces.offer(known).map(|piece| Message::Offer(*lane, piece));
            offer.map(|offer| party.send(*receiver, offer)).is_none()
        });
        if self.uplink_free_at <= party.now
            && let Some((receiver, lane, piece)) = self.uploads.pop_front()
        {
            party.sends.push((receiver, Message::Piece(lane, piece), PIECE_TIME));
            (self.uplink_free_at, self.uploaded) = (party.now + PIECE_TIME, self.uploaded + 1);
        }
        let deadlines = self.lanes.iter().map(|lane| lane.deadline).filter(|_| self.is_fetching);
        party.timer = deadlines.chain(self.uploads.front().map(|_| self.uplink_free_at)).min();
    }

    fn handle(&mut self, party: &mut Party<Message>, from: usize, message: Message) -> Rule {
        match message {
            Message::Want(lane, known) => {
                self.wants.retain(|it| (it.0, it.1) != (from, lane));
                self.wants.push((from, lane, known));
            }
            Message::Offer(number, piece) => {
                let lane = &mut self.lanes[number];
                let is_expected = lane.server == Some(from) && lane.awaited.is_none();
                if is_expected && self.pieces.accept(piece) {
                    (lane.awaited, lane.deadline) = (Some(piece), party.after(PATIENCE_MS));
                    party.send(from, Message::Accept(number, piece));
                    party.tell("item", piece + 1);
                    return "accepts-offer";
                }
                lane.server = lane.server.filter(|_| !is_expected);
                party.send(from, Message::Decline(piece));
            }
            Message::Accept(lane, piece) => self.uploads.push_back((from, lane, piece)),
            Message::Decline(piece) => self.pieces.withdraw(piece),
            Message::Piece(lane, piece) => {
                if self.lanes[lane].awaited == Some(piece) {
                    self.lanes[lane] = Lane::default();
                }
                self.neighbours.feed(party.now);
                self.pieces.store(piece);
                if !self.stored.contains(&piece) {
                    self.stored.push(piece);
                    party.tell("item", piece + 1);
                    return if self.pieces.is_complete() { "has-file" } else { "stores-piece" };
                }
            }
        }
        "receives"
    }
}

impl Model for Sharing {
    type Message = Message;

    const SHOWS_TIMERS: bool = false;

    fn nodes(&self) -> Vec<Node> {
        let describe = |(index, peer): (usize, &Peer)| {
            let cells = (0..PIECES).map(|piece| match peer.pieces.known().contains(piece) {
                _ if peer.stored.contains(&piece) => '#',
                true => '+',
                false => '.',
            });
            let facts = vec![("pieces", cells.collect()), ("uploaded", peer.uploaded.to_string())];
            let is_complete = peer.pieces.is_complete();
            Node {
                tone: if is_complete { Tone::Good } else { Tone::Plain },
                actions: only_if(!is_complete && !peer.is_fetching, NodeAction::Begin),
                ..node(NAMES[index], if index == SOURCE { "seeder" } else { "peer" }, facts)
            }
        };
        self.peers.iter().enumerate().map(describe).collect()
    }

    fn checks(&self) -> Vec<Check> {
        Vec::new()
    }

    fn label(&self, message: &Message) -> (String, Tone) {
        match message {
            Message::Want(..) => ("Want".to_owned(), Tone::Plain),
            Message::Offer(_, piece) => (format!("Offer {}", piece + 1), Tone::Plain),
            Message::Accept(_, piece) => (format!("Accept {}", piece + 1), Tone::Plain),
            Message::Decline(piece) => (format!("Decline {}", piece + 1), Tone::Plain),
            Message::Piece(_, piece) => (format!("Piece {}", piece + 1), Tone::Data),
        }
    }

    fn crash(&mut self, index: usize) {
        let Peer { stored, uploaded, .. } = &mut self.peers[index];
        self.peers[index] =
            Peer { uploaded: *uploaded, ..Peer::new(index, std::mem::take(stored)) };
    }

    fn receive(&mut self, party: &mut Party<Message>, from: usize, message: Message) -> Rule {
        let peer = &mut self.peers[party.index];
        let rule = peer.handle(party, from, message);
        peer.proceed(party);
        rule
    }

    fn time_out(&mut self, party: &mut Party<Message>) -> Option<Rule> {
        let peer = &mut self.peers[party.index];
        let mut rule = None;
        for lane in peer.lanes.iter_mut().filter(|it| peer.is_fetching && it.deadline <= party.now)
        {
            let Lane { server: Some(server), awaited, .. } = std::mem::take(lane) else { continue };
            awaited.into_iter().for_each(|piece| peer.pieces.abandon(piece));
            peer.neighbours.report(server as u64, Trouble::Unreachable, party.now);
            rule = Some("changes-neighbour");
        }
        peer.proceed(party);
        rule.or_else(|| (!party.sends.is_empty()).then_some("sends"))
    }

    fn act(&mut self, party: &mut Party<Message>, _: NodeAction) -> Rule {
        let peer = &mut self.peers[party.index];
        peer.is_fetching = true;
        peer.proceed(party);
        "fetches"
    }
}
