//! The usual locks on a database, on Redis and on ZooKeeper, each with two clients.
//!
//! The database has a unique row, Redis a key that its holder renews, and ZooKeeper a queue of
//! ephemeral nodes. Redis comes back from a crash as a replica that has missed the key.

use althing_core::Time;

use super::{Model, Party, Rule, check, latest, node};
use crate::stepping::{Check, Node, NodeAction, Tone};

/// Each service stands between its clients.
const NAMES: [&str; 9] = ["A", "DB", "B", "C", "Redis", "D", "E", "ZK", "F"];
const KINDS: [Kind; 3] = [Kind::Row, Kind::Key, Kind::Queue];
/// The interval at which a client polls or renews, and the time after which a silent one is out.
const INTERVAL_MS: u64 = 800;
const EXPIRY_MS: u64 = 2_000;

#[derive(Default)]
pub(crate) struct ThreeLocks {
    /// The places of the services are unused.
    clients: [Client; 9],
    /// The claims that each service has. The first one holds the lock.
    claims: [Vec<Claim>; 3],
    last_attempt: u32,
    has_had_two_holders: [bool; 3],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Row,
    Key,
    Queue,
}

/// Each state has the number of the client's attempt.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Client {
    #[default]
    Idle,
    Polling(u32),
    Watching(u32),
    Holding(u32),
}

#[derive(Clone, Copy)]
struct Claim {
    client: usize,
    attempt: u32,
    expiry: Time,
}

#[derive(Clone, Copy)]
pub(crate) struct Message(Kind, Verb, u32);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Acquire,
    Renew,
    Release,
    Granted,
    Busy,
    Queued,
    Lost,
}

impl ThreeLocks {
    fn serve(&mut self, party: &mut Party<Message>, client: usize, message: Message) -> Rule {
        let Message(kind, verb, attempt) = message;
        let claims = &mut self.claims[party.index / 3];
        let expiry = party.after(EXPIRY_MS);
        let own = claims.iter().position(|claim| claim.attempt == attempt);
        let (response, rule) = match (verb, own) {
            (Verb::Release, Some(_)) => {
                self.remove(party, |claim| claim.attempt == attempt);
                return "ends-claim";
            }
            (Verb::Release, None) => return "ignores-release",
            (Verb::Renew, None) => (Some(Verb::Lost), "has-no-claim"),
            (_, Some(place)) => {
                claims[place].expiry = expiry;
                let response = if place == 0 { Verb::Granted } else { Verb::Queued };
                ((verb == Verb::Acquire).then_some(response), "receives")
            }
            (_, None) if claims.is_empty() || kind == Kind::Queue => {
                claims.push(Claim { client, attempt, expiry });
                match claims.len() {
                    1 => (Some(Verb::Granted), "grants-lock"),
                    _ => (Some(Verb::Queued), "queues-client"),
                }
            }
            (_, None) => (Some(Verb::Busy), "lock-is-busy"),
        };
        response.into_iter().for_each(|verb| party.send(client, Message(kind, verb, attempt)));
        self.remove(party, |_| false);
        rule
    }

    /// Removes claims, tells the client that is now first, and sets the service's timer.
    fn remove(&mut self, party: &mut Party<Message>, has_ended: impl Fn(&Claim) -> bool) {
        let kind = KINDS[party.index / 3];
        let claims = &mut self.claims[party.index / 3];
        let is_free = claims.first().is_some_and(&has_ended);
        claims.retain(|claim| !has_ended(claim));
        if let Some(next) = claims.first().filter(|_| is_free) {
            party.send(next.client, Message(kind, Verb::Granted, next.attempt));
        }
        party.timer = claims.iter().map(|it| it.expiry).min().filter(|_| kind != Kind::Row);
    }

    /// Sends a client's request, which it repeats after an interval.
    fn request(party: &mut Party<Message>, verb: Verb, attempt: u32) {
        party.send(party.index / 3 * 3 + 1, Message(KINDS[party.index / 3], verb, attempt));
        party.wake_after(INTERVAL_MS);
    }
}

impl Model for ThreeLocks {
    type Message = Message;

    const SHOWS_TIMERS: bool = false;

    fn nodes(&self) -> Vec<Node> {
        let describe = |(index, name): (usize, &str)| {
            if is_service(index) {
                let role = ["unique-row", "expiring-key", "ephemeral-nodes"][index / 3];
                let claims = self.claims[index / 3].iter().map(|claim| NAMES[claim.client]);
                let holder = claims.clone().next().unwrap_or_default().to_owned();
                let mut facts = vec![("held-by", holder)];
                facts.extend(
                    (KINDS[index / 3] == Kind::Queue).then(|| ("queued", latest(claims.skip(1)))),
                );
                return node(name, role, facts);
            }
            let (state, tone, action) = match self.clients[index] {
                Client::Idle => ("idle", Tone::Plain, NodeAction::Begin),
                Client::Polling(_) => ("polling", Tone::Waiting, NodeAction::Release),
                Client::Watching(_) => ("watching", Tone::Waiting, NodeAction::Release),
                Client::Holding(_) => ("holding", Tone::Active, NodeAction::Release),
            };
            let facts = vec![("state", state.to_owned())];
            Node { tone, actions: vec![action], ..node(name, "client", facts) }
        };
        NAMES.into_iter().enumerate().map(describe).collect()
    }

    fn checks(&self) -> Vec<Check> {
        let names = ["One Holder DB", "One Holder Redis", "One Holder ZK"];
        names.iter().zip(self.has_had_two_holders).map(|(name, had)| check(name, !had)).collect()
    }

    fn label(&self, Message(kind, verb, _): &Message) -> (String, Tone) {
        let (labels, tone) = match verb {
            Verb::Acquire => (["INSERT", "SET NX PX", "create"], Tone::Active),
            Verb::Renew => (["", "PEXPIRE", "ping"], Tone::Plain),
            Verb::Release => (["DELETE", "DEL", "delete"], Tone::Active),
            Verb::Granted => (["OK", "OK", "first"], Tone::Good),
            Verb::Busy | Verb::Queued => (["duplicate", "nil", "second"], Tone::Bad),
            Verb::Lost => (["", "0", "expired"], Tone::Bad),
        };
        (labels[*kind as usize].to_owned(), tone)
    }

    fn start(&mut self, party: &mut Party<Message>) {
        if is_service(party.index) {
            let expiry = party.after(EXPIRY_MS);
            self.claims[party.index / 3].iter_mut().for_each(|claim| claim.expiry = expiry);
            self.remove(party, |_| false);
        }
    }

    fn crash(&mut self, index: usize) {
        self.clients[index] = Client::Idle;
        if is_service(index) && KINDS[index / 3] == Kind::Key {
            self.claims[index / 3].clear();
        }
    }

    fn receive(&mut self, party: &mut Party<Message>, from: usize, message: Message) -> Rule {
        let index = party.index;
        let Message(_, verb, attempt) = message;
        let (client, rule) = match (verb, self.clients[index]) {
            _ if is_service(index) => return self.serve(party, from, message),
            (Verb::Granted, Client::Polling(own) | Client::Watching(own)) if own == attempt => {
                let is_held = matches!(self.clients[2 * from - index], Client::Holding(_));
                self.has_had_two_holders[index / 3] |= is_held;
                (Client::Holding(own), "holds-lock")
            }
            (Verb::Queued, Client::Polling(own)) if own == attempt => {
                (Client::Watching(own), "watches")
            }
            (Verb::Lost, Client::Holding(own) | Client::Watching(own)) if own == attempt => {
                (Client::Idle, "learns-loss")
            }
            _ => return "receives",
        };
        self.clients[index] = client;
        rule
    }

    fn time_out(&mut self, party: &mut Party<Message>) -> Option<Rule> {
        let (verb, attempt, rule) = match self.clients[party.index] {
            _ if is_service(party.index) => {
                let now = party.now;
                self.remove(party, |claim| claim.expiry <= now);
                return Some("claim-expires");
            }
            Client::Polling(attempt) => (Verb::Acquire, attempt, "polls"),
            Client::Holding(_) if KINDS[party.index / 3] == Kind::Row => return None,
            Client::Holding(attempt) | Client::Watching(attempt) => {
                (Verb::Renew, attempt, "renews")
            }
            Client::Idle => return None,
        };
        Self::request(party, verb, attempt);
        Some(rule)
    }

    fn act(&mut self, party: &mut Party<Message>, _: NodeAction) -> Rule {
        match std::mem::take(&mut self.clients[party.index]) {
            Client::Idle => {
                self.last_attempt += 1;
                self.clients[party.index] = Client::Polling(self.last_attempt);
                Self::request(party, Verb::Acquire, self.last_attempt);
                "requests-lock"
            }
            Client::Polling(attempt) | Client::Watching(attempt) | Client::Holding(attempt) => {
                Self::request(party, Verb::Release, attempt);
                "release"
            }
        }
    }
}

const fn is_service(index: usize) -> bool {
    index % 3 == 1
}
