//! Clients that take a lock with an expiry, and then write to a store.

use std::fmt;

use althing_core::Index;
use althing_keyspace::{Command, DeleteRange, Keyspace, Put, Range};

use super::{Model, Party, check, node};
use crate::stepping::{Check, Node, NodeAction};

const CLIENTS: [&str; 3] = ["A", "B", "C"];
const SERVICE: usize = 3;
const STORE: usize = 4;
const KEY: &str = "lock";

const LEASE_MS: u64 = 1_200;
const RETRY_MS: u64 = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    /// The store accepts every write.
    Unfenced,
    /// The store rejects a token below the highest that it has seen.
    Fenced,
    /// Like `Unfenced`, but the work outlasts the lease, and a release deletes the lock of any
    /// holder. The usual first lock on Redis does that.
    Naive,
}

pub(crate) struct Locking {
    variant: Variant,
    clients: [Client; 3],
    /// The revision at which the lock's key was written is the token.
    keyspace: Keyspace,
    /// The tokens of the writes that the store has accepted, in order.
    writes: Vec<i64>,
    has_had_two_holders: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Client {
    Idle,
    Waiting,
    Holding(i64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Message {
    Acquire,
    Granted(i64),
    Busy,
    Write(i64),
    Written,
    Rejected,
    Release(i64),
}

impl Locking {
    pub(crate) fn new(variant: Variant) -> Self {
        let third = if variant == Variant::Naive { Client::Waiting } else { Client::Idle };
        let (clients, keyspace) = ([Client::Waiting, Client::Waiting, third], Keyspace::new());
        Self { variant, clients, keyspace, writes: Vec::new(), has_had_two_holders: false }
    }

    fn token(&self) -> Option<i64> {
        Some(self.keyspace.range(&Range::key(KEY)).ok()?.kvs.first()?.mod_revision)
    }

    fn apply(&mut self, command: Command) {
        let index = Index(self.keyspace.applied().0 + 1);
        self.keyspace.apply_command(index, command).expect("the command is valid");
    }

    fn serve(&mut self, party: &mut Party<Message>, from: usize, message: Message) -> &'static str {
        match (message, self.token()) {
            (Message::Acquire, None) => {
                self.apply(Command::Put(Put::new(KEY, CLIENTS[from])));
                party.send(from, Message::Granted(self.keyspace.revision()));
                party.wake_after(LEASE_MS);
                "grants-lock"
            }
            (Message::Acquire, Some(_)) => {
                party.send(from, Message::Busy);
                "lock-is-busy"
            }
            (Message::Release(own), Some(held))
                if own == held || self.variant == Variant::Naive =>
            {
                self.apply(Command::DeleteRange(DeleteRange::key(KEY)));
                if own == held { "frees-lock" } else { "frees-foreign-lock" }
            }
            _ => "ignores-release",
        }
    }
}

impl Model for Locking {
    type Message = Message;

    fn nodes(&self) -> Vec<Node> {
        let clients = self.clients.iter().zip(CLIENTS).map(|(client, name)| {
            let (fact, actions) = match client {
                Client::Idle => (("state", "idle".to_owned()), vec![NodeAction::Begin]),
                Client::Waiting => (("state", "waiting".to_owned()), Vec::new()),
                Client::Holding(token) => (("token", token.to_string()), Vec::new()),
            };
            let role = if matches!(client, Client::Holding(_)) { "holder" } else { "client" };
            Node { actions, ..node(name, role, vec![fact]) }
        });
        let token = self.token().map(|token| token.to_string()).unwrap_or_default();
        let latest = &self.writes[self.writes.len().saturating_sub(3)..];
        let writes = latest.iter().map(i64::to_string).collect::<Vec<_>>().join(", ");
        let service = node("L", "lock-service", vec![("token", token)]);
        clients.chain([service, node("S", "store", vec![("writes", writes)])]).collect()
    }

    fn checks(&self) -> Vec<Check> {
        vec![
            check("One Holder", !self.has_had_two_holders),
            check("No Stale Write", self.writes.is_sorted()),
        ]
    }

    fn start(&mut self, party: &mut Party<Message>, is_restart: bool) {
        match self.clients.get_mut(party.index) {
            Some(client) if is_restart => *client = Client::Idle,
            Some(Client::Waiting) => party.wake_after(1 + 120 * party.index as u64),
            None if is_restart && party.index == SERVICE => party.wake_after(LEASE_MS),
            _ => {}
        }
    }

    fn receive(
        &mut self,
        party: &mut Party<Message>,
        from: usize,
        message: Message,
    ) -> &'static str {
        match (message, self.clients.get(party.index).copied()) {
            (Message::Acquire | Message::Release(_), _) => self.serve(party, from, message),
            (Message::Write(token), _) => {
                let is_stale = self.writes.iter().any(|seen| *seen > token);
                if is_stale && self.variant == Variant::Fenced {
                    party.send(from, Message::Rejected);
                    return "fences";
                }
                self.writes.push(token);
                party.send(from, Message::Written);
                if is_stale { "stores-stale" } else { "stores" }
            }
            (Message::Granted(token), Some(Client::Waiting)) => {
                let is_held = self.clients.iter().any(|it| matches!(it, Client::Holding(_)));
                self.has_had_two_holders |= is_held;
                self.clients[party.index] = Client::Holding(token);
                party.wake_after(if self.variant == Variant::Naive { 1_500 } else { 400 });
                "starts-work"
            }
            (Message::Written | Message::Rejected, Some(Client::Holding(token))) => {
                self.clients[party.index] = Client::Idle;
                party.send(SERVICE, Message::Release(token));
                "releases"
            }
            _ => "receives",
        }
    }

    fn time_out(&mut self, party: &mut Party<Message>) -> Option<&'static str> {
        match self.clients.get(party.index) {
            Some(Client::Idle) => None,
            Some(Client::Waiting) => {
                party.send(SERVICE, Message::Acquire);
                party.wake_after(RETRY_MS);
                Some("requests-lock")
            }
            Some(Client::Holding(token)) => {
                party.send(STORE, Message::Write(*token));
                Some("finishes-work")
            }
            None => {
                self.token()?;
                self.apply(Command::DeleteRange(DeleteRange::key(KEY)));
                Some("lease-expires")
            }
        }
    }

    fn act(&mut self, party: &mut Party<Message>, _: NodeAction) {
        self.clients[party.index] = Client::Waiting;
        party.wake_after(1);
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}
