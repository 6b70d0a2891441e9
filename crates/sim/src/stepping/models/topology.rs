//! Three ways in which an item travels: to a server, between peers, and through a queue.

use std::collections::BTreeSet;
use std::fmt;

use super::{Model, Party, node};
use crate::stepping::{Check, Node, NodeAction};

const RETRY_MS: u64 = 700;

pub(crate) struct Topology {
    /// The name and role of each party.
    parties: &'static [(&'static str, Role)],
    /// The durable items of each party. For a client, they are the answered requests.
    items: Vec<BTreeSet<u32>>,
    last_item: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Client,
    Server,
    Peer,
    Producer,
    Broker,
    Consumer,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Message {
    Request(u32),
    Response(u32),
    Share(u32),
    Publish(u32),
    Deliver(u32),
    Ack(u32),
}

impl Topology {
    pub(crate) fn client_server() -> Self {
        Self::new(&[("A", Role::Client), ("S", Role::Server), ("B", Role::Client)])
    }

    pub(crate) fn peer_to_peer() -> Self {
        Self::new(&[("A", Role::Peer), ("B", Role::Peer), ("C", Role::Peer), ("D", Role::Peer)])
    }

    pub(crate) fn queue() -> Self {
        Self::new(&[("P", Role::Producer), ("Q", Role::Broker), ("C", Role::Consumer)])
    }

    fn new(parties: &'static [(&'static str, Role)]) -> Self {
        Self { parties, items: vec![BTreeSet::new(); parties.len()], last_item: 0 }
    }

    /// Sends an item to both neighbours in the circle of peers.
    fn share(&self, party: &mut Party<Message>, item: u32) {
        let count = self.parties.len();
        for to in [party.index + 1, party.index + count - 1] {
            party.send(to % count, Message::Share(item));
        }
    }

    /// Delivers the oldest item of the queue. Returns whether there is one.
    fn deliver(&self, party: &mut Party<Message>) -> bool {
        let Some(item) = self.items[party.index].first() else { return false };
        party.send(party.index + 1, Message::Deliver(*item));
        party.wake_after(RETRY_MS);
        true
    }
}

impl Model for Topology {
    type Message = Message;

    fn nodes(&self) -> Vec<Node> {
        let describe = |((name, role), items): (&(&str, Role), &BTreeSet<u32>)| {
            let (role, begins) = match role {
                Role::Client => ("client", true),
                Role::Server => ("server", false),
                Role::Peer => ("peer", true),
                Role::Producer => ("producer", true),
                Role::Broker => ("broker", false),
                Role::Consumer => ("consumer", false),
            };
            let latest = items.iter().skip(items.len().saturating_sub(4)).map(u32::to_string);
            let facts = vec![("items", latest.collect::<Vec<_>>().join(", "))];
            let actions = begins.then_some(NodeAction::Begin).into_iter().collect();
            Node { actions, ..node(name, role, facts) }
        };
        self.parties.iter().zip(&self.items).map(describe).collect()
    }

    fn checks(&self) -> Vec<Check> {
        Vec::new()
    }

    fn start(&mut self, party: &mut Party<Message>, is_restart: bool) {
        if self.parties[party.index].1 == Role::Broker {
            self.deliver(party);
        } else if party.index == 0 && !is_restart {
            self.act(party, NodeAction::Begin);
        }
    }

    fn receive(
        &mut self,
        party: &mut Party<Message>,
        from: usize,
        message: Message,
    ) -> &'static str {
        let items = &mut self.items[party.index];
        match message {
            Message::Request(item) => {
                items.insert(item);
                party.send(from, Message::Response(item));
                "responds"
            }
            Message::Response(item) => {
                items.insert(item);
                "receives"
            }
            Message::Share(item) if !items.insert(item) => "knows-item",
            Message::Share(item) => {
                self.share(party, item);
                "shares"
            }
            Message::Publish(item) => {
                if items.insert(item) && items.len() == 1 {
                    self.deliver(party);
                }
                "enqueues"
            }
            Message::Deliver(item) => {
                party.send(from, Message::Ack(item));
                if items.insert(item) { "consumes" } else { "knows-item" }
            }
            Message::Ack(item) => {
                if items.remove(&item) {
                    self.deliver(party);
                }
                "dequeues"
            }
        }
    }

    fn time_out(&mut self, party: &mut Party<Message>) -> Option<&'static str> {
        self.deliver(party).then_some("redelivers")
    }

    fn act(&mut self, party: &mut Party<Message>, _: NodeAction) {
        self.last_item += 1;
        match self.parties[party.index].1 {
            Role::Client => party.send(1, Message::Request(self.last_item)),
            Role::Producer => party.send(1, Message::Publish(self.last_item)),
            _ => {
                self.items[party.index].insert(self.last_item);
                self.share(party, self.last_item);
            }
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}
