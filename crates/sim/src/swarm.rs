//! A swarm that spreads a file over limited uplinks, while peers crash, pause and are cut off.
//!
//! The peers run the machines of `althing-swarm`. An uplink sends one piece at a time, and the
//! tracker lists a peer until its lease ends. Connections are TCP, so a loss breaks one.

use std::time::Duration;

use althing_core::{Random, Time};
use althing_swarm::{
    LANES, Neighbours, OFFER_WAIT, PieceSet, Pieces, SILENCE_MAX, Trouble, refresh_interval,
};

use crate::queue::Queue;

const LATENCY: Duration = Duration::from_micros(500);
const LEASE: Duration = Duration::from_secs(10);
const IDLE_PAUSE: Duration = Duration::from_millis(100);
/// The simulated time after which a run counts as stuck.
const TIME_MAX: Duration = Duration::from_secs(3600);
const SOURCE: usize = 0;

/// The size of a swarm, and its faults.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of peers beside the source.
    pub receivers: usize,
    /// The number of pieces.
    pub pieces: u32,
    /// How long an uplink needs for one piece.
    pub piece_time: Duration,
    /// The probability that the connection of a piece breaks.
    pub loss: f64,
    /// The probability that a receiver has one fault: a restart, a pause, a partition or bad data.
    pub faults: f64,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Outcome {
    /// When the last receiver had all pieces, or `None` if one never did.
    pub time: Option<Duration>,
    /// How many copies of the file the source has sent.
    pub source_copies: f64,
    /// The most copies that a receiver has sent.
    pub receiver_copies_max: f64,
}

/// Runs a swarm. The same seed and options give the same outcome on every machine.
pub fn run(seed: u64, options: Options) -> Outcome {
    let mut world = World::new(seed, options);
    while world.incomplete > 0 && world.now.since(Time::ZERO) < TIME_MAX {
        let (now, event) = world.events.pop().expect("the peers refresh without end");
        world.now = now;
        world.handle(event);
    }
    let copies = |peer: &Peer| f64::from(peer.sent) / f64::from(options.pieces);
    Outcome {
        time: (world.incomplete == 0).then(|| world.now.since(Time::ZERO)),
        source_copies: copies(&world.peers[SOURCE]),
        receiver_copies_max: world.peers[1..].iter().map(copies).fold(0.0, f64::max),
    }
}

struct World {
    options: Options,
    random: Random,
    now: Time,
    events: Queue<Event>,
    peers: Vec<Peer>,
    incomplete: usize,
}

struct Peer {
    pieces: Pieces,
    neighbours: Neighbours,
    /// The requests for which it has no piece yet.
    waiting: Vec<(Pull, PieceSet)>,
    uplink_free_at: Time,
    sent: u32,
    fault: Option<(Fault, Time, Time)>,
    /// The number of its restarts. Connections of an earlier life are dead.
    life: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Crash,
    Pause,
    /// It reaches only the others that are cut off, and the tracker.
    Partition,
    BadData,
}

/// One request on a lane.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Pull {
    receiver: usize,
    life: u32,
    lane: usize,
    server: usize,
    began: Time,
}

enum Event {
    Refresh(usize),
    Restart(usize),
    /// The lane is free for its next request.
    Start(Pull),
    Want(Pull, PieceSet),
    WaitEnds(Pull),
    Offer(Pull, u32),
    Data(Pull, u32),
    Trouble(Pull, Option<u32>, Trouble),
}

impl World {
    fn new(seed: u64, options: Options) -> Self {
        let random = Random::new(seed);
        let now = Time::ZERO;
        let events = Queue::new();
        let incomplete = options.receivers;
        let mut world = Self { options, random, now, events, peers: Vec::new(), incomplete };
        for index in 0..=options.receivers {
            let random = &mut world.random;
            let fault = (index != SOURCE && random.chance(options.faults)).then(|| {
                let kinds = [Fault::Crash, Fault::Pause, Fault::Partition, Fault::BadData];
                let from = now + random.duration(LATENCY, options.piece_time * options.pieces);
                (kinds[random.below(4) as usize], from, from + random.duration(LATENCY, 3 * LEASE))
            });
            if let Some((Fault::Crash, _, until)) = fault {
                world.events.push(until, Event::Restart(index));
            }
            world.peers.push(Peer {
                pieces: Pieces::new(options.pieces, random.next_u64()),
                neighbours: Neighbours::new(index as u64, now),
                waiting: Vec::new(),
                uplink_free_at: now,
                sent: 0,
                fault,
                life: 0,
            });
            world.events.push(now, Event::Refresh(index));
            world.start_lanes(index);
        }
        (0..options.pieces).for_each(|piece| world.peers[SOURCE].pieces.store(piece));
        world
    }

    fn start_lanes(&mut self, receiver: usize) {
        let life = self.peers[receiver].life;
        let began = self.now;
        for lane in 0..LANES {
            self.after(LATENCY, Event::Start(Pull { receiver, life, lane, server: 0, began }));
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Refresh(index) => {
                let members =
                    Vec::from_iter((0..self.peers.len()).filter(|it| self.is_listed(*it)));
                self.peers[index].neighbours.set_members(members.iter().map(|it| *it as u64));
                self.after(refresh_interval(members.len()), Event::Refresh(index));
            }
            Event::Restart(index) => {
                let peer = &mut self.peers[index];
                (0..self.options.pieces).for_each(|piece| peer.pieces.abandon(piece));
                peer.life += 1;
                self.start_lanes(index);
            }
            Event::Want(pull, known) if self.is_connected(pull) => {
                self.peers[pull.server].waiting.push((pull, known));
                self.offer(pull.server);
                self.after(OFFER_WAIT, Event::WaitEnds(pull));
            }
            Event::Want(pull, _) => self.fail(pull, None),
            Event::WaitEnds(pull) => {
                let waiting = &mut self.peers[pull.server].waiting;
                if let Some(at) = waiting.iter().position(|it| it.0 == pull) {
                    waiting.remove(at);
                    self.after(LATENCY, Event::Trouble(pull, None, Trouble::Empty));
                }
            }
            Event::Start(pull)
            | Event::Offer(pull, _)
            | Event::Data(pull, _)
            | Event::Trouble(pull, ..) => match self.fault(pull.receiver) {
                _ if pull.life != self.peers[pull.receiver].life => {}
                Some((Fault::Crash, _)) => {}
                Some((Fault::Pause, until)) => self.events.push(until, event),
                _ => self.receive(event),
            },
        }
    }

    /// Handles an event of a receiver that runs.
    fn receive(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::Start(pull) => {
                let Peer { pieces, neighbours, .. } = &self.peers[pull.receiver];
                match neighbours.choose(pull.lane, now) {
                    _ if pieces.is_complete() => {}
                    None => self.after(IDLE_PAUSE, event),
                    Some(server) => {
                        let pull = Pull { server: server as usize, began: now, ..pull };
                        self.after(LATENCY, Event::Want(pull, pieces.known().clone()));
                    }
                }
            }
            Event::Offer(pull, piece) if self.peers[pull.receiver].pieces.accept(piece) => {
                let server = &mut self.peers[pull.server];
                let sent_at = server.uplink_free_at.max(now + LATENCY) + self.options.piece_time;
                (server.uplink_free_at, server.sent) = (sent_at, server.sent + 1);
                self.events.push(sent_at + LATENCY, Event::Data(pull, piece));
            }
            Event::Offer(pull, piece) => {
                self.peers[pull.server].pieces.withdraw(piece);
                self.after(LATENCY, Event::Start(pull));
            }
            Event::Data(pull, piece) => self.arrive(pull, piece),
            Event::Trouble(pull, piece, trouble) => {
                let peer = &mut self.peers[pull.receiver];
                piece.into_iter().for_each(|piece| peer.pieces.abandon(piece));
                peer.neighbours.report(pull.server as u64, trouble, now);
                self.after(LATENCY, Event::Start(pull));
            }
            _ => unreachable!("it is no event of a receiver"),
        }
    }

    fn arrive(&mut self, pull: Pull, piece: u32) {
        if !self.is_connected(pull) || self.random.chance(self.options.loss) {
            self.peers[pull.server].pieces.withdraw(piece);
            return self.fail(pull, Some(piece));
        }
        if matches!(self.fault(pull.server), Some((Fault::BadData, _))) {
            return self.receive(Event::Trouble(pull, Some(piece), Trouble::Corrupt));
        }
        let peer = &mut self.peers[pull.receiver];
        peer.pieces.store(piece);
        peer.neighbours.feed(self.now);
        self.incomplete -= usize::from(peer.pieces.is_complete());
        self.offer(pull.receiver);
        self.receive(Event::Start(pull));
    }

    /// Answers the waiting requests for which `server` has a piece.
    fn offer(&mut self, server: usize) {
        let Peer { waiting, pieces, .. } = &mut self.peers[server];
        let events = &mut self.events;
        waiting.retain(|(pull, known)| {
            let offer = pieces.offer(known).map(|piece| Event::Offer(*pull, piece));
            offer.map(|event| events.push(self.now + LATENCY, event)).is_none()
        });
    }

    /// A machine resets the connection of a dead process. A pause or a partition is silent.
    fn fail(&mut self, pull: Pull, piece: Option<u32>) {
        let is_crash = matches!(self.fault(pull.server), Some((Fault::Crash, _)));
        let delay = if is_crash || self.is_connected(pull) { LATENCY } else { SILENCE_MAX };
        self.after(delay, Event::Trouble(pull, piece, Trouble::Unreachable));
    }

    fn is_connected(&self, pull: Pull) -> bool {
        let [receiver, server] = [pull.receiver, pull.server].map(|it| Some(self.fault(it)?.0));
        !matches!(server, Some(Fault::Crash | Fault::Pause))
            && (receiver == Some(Fault::Partition)) == (server == Some(Fault::Partition))
    }

    fn is_listed(&self, index: usize) -> bool {
        !matches!(self.peers[index].fault, Some((Fault::Crash | Fault::Pause, from, until))
            if (from + LEASE..until).contains(&self.now))
    }

    /// Returns the fault that a peer has now, and its end.
    fn fault(&self, index: usize) -> Option<(Fault, Time)> {
        let (fault, from, until) = self.peers[index].fault?;
        (from..until).contains(&self.now).then_some((fault, until))
    }

    fn after(&mut self, delay: Duration, event: Event) {
        self.events.push(self.now + delay, event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 32 MiB over uplinks of 40 Mbit/s.
    const CALM: Options = Options {
        receivers: 8,
        pieces: 128,
        piece_time: Duration::from_micros(52_429),
        loss: 0.0,
        faults: 0.0,
    };

    #[test]
    fn a_thousand_peers_need_less_than_two_copies_of_the_source() {
        let one_copy = CALM.piece_time * CALM.pieces;
        for (receivers, limit) in [(8, 1.3), (50, 1.5), (1000, 2.0)] {
            let outcome = run(1, Options { receivers, ..CALM });
            println!("{receivers} receivers: {outcome:?}");
            assert!(outcome.time.is_some_and(|it| it < one_copy.mul_f64(limit)), "{outcome:?}");
            assert!(outcome.source_copies < limit, "{outcome:?}");
        }
    }

    #[test]
    fn every_peer_finishes_after_loss_partitions_pauses_and_restarts() {
        let rough = Options { loss: 0.01, faults: 0.33, ..CALM };
        for (seed, receivers) in (0..200).map(|seed| (seed, 1 + seed as usize % 20)) {
            assert!(run(seed, Options { receivers, ..rough }).time.is_some(), "seed {seed}");
        }
        let outcome = run(1, Options { receivers: 1000, ..rough });
        println!("1000 receivers with faults: {outcome:?}");
        assert!(outcome.time.is_some() && run(7, rough) == run(7, rough));
    }
}
