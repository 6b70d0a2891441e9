//! An order as a saga over three services.

use std::fmt;

use althing_atomic_commit::saga::{Call, Outcome, Plan, Response, Saga};

use super::{Model, Party, check, node};
use crate::stepping::{Check, Node, NodeAction};

/// The name and role of each step's service. The coordinator comes before them.
const SERVICES: [(&str, &str); 3] = [("A", "stock"), ("B", "payment"), ("C", "shipping")];
const RETRY_MS: u64 = 700;

/// All of this state is durable.
pub(crate) struct Ordering {
    saga: Saga,
    services: [Service; 3],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Service {
    Idle,
    Refusing,
    Done,
    /// It also refuses a call that arrives after its compensation.
    Undone,
}

#[derive(Clone, Copy)]
pub(crate) enum Message {
    Call(Call),
    Response(Call, Response),
}

impl Ordering {
    pub(crate) fn new() -> Self {
        Self { saga: Saga::new(Plan::sequential(SERVICES.len())), services: [Service::Idle; 3] }
    }

    /// Sends the calls that are due. Returns whether there are any.
    fn call(&self, party: &mut Party<Message>) -> bool {
        for call @ (Call::Do(step) | Call::Undo(step)) in self.saga.due() {
            party.send(step + 1, Message::Call(call));
            party.wake_after(RETRY_MS);
        }
        !party.sends.is_empty()
    }
}

impl Model for Ordering {
    type Message = Message;

    fn nodes(&self) -> Vec<Node> {
        let state = |state: &str| vec![("state", state.to_owned())];
        let outcome = match self.saga.outcome() {
            None => "working",
            Some(Outcome::Completed) => "done",
            Some(Outcome::Undone) => "undone",
        };
        let services = self.services.iter().zip(SERVICES).map(|(service, (name, role))| {
            let (word, actions) = match service {
                Service::Idle => ("idle", vec![NodeAction::Refuse]),
                Service::Refusing => ("refusing", Vec::new()),
                Service::Done => ("done", Vec::new()),
                Service::Undone => ("undone", Vec::new()),
            };
            Node { actions, ..node(name, role, state(word)) }
        });
        [node("S", "coordinator", state(outcome))].into_iter().chain(services).collect()
    }

    fn checks(&self) -> Vec<Check> {
        let done = self.services.iter().filter(|service| **service == Service::Done).count();
        let expected = |outcome| if outcome == Outcome::Completed { SERVICES.len() } else { 0 };
        vec![check("All or Nothing", self.saga.outcome().is_none_or(|it| expected(it) == done))]
    }

    fn start(&mut self, party: &mut Party<Message>, _: bool) {
        if party.index == 0 {
            self.call(party);
        }
    }

    fn receive(&mut self, party: &mut Party<Message>, _: usize, message: Message) -> &'static str {
        let call @ (Call::Do(step) | Call::Undo(step)) = match message {
            Message::Call(call) => call,
            Message::Response(call, response) if !self.saga.record_response(call, response) => {
                return "receives";
            }
            Message::Response(..) if !self.call(party) => return "saga-ends",
            Message::Response(Call::Do(_), Response::Done) => return "saga-continues",
            Message::Response(..) => return "saga-compensates",
        };
        let (service, response, rule) = match (call, self.services[step]) {
            (Call::Do(_), Service::Idle | Service::Done) => (Service::Done, Response::Done, "does"),
            (Call::Do(_), unchanged) => (unchanged, Response::Refused, "declines"),
            (Call::Undo(_), _) => (Service::Undone, Response::Done, "undoes"),
        };
        self.services[step] = service;
        party.send(0, Message::Response(call, response));
        rule
    }

    fn time_out(&mut self, party: &mut Party<Message>) -> Option<&'static str> {
        self.call(party).then_some("saga-retries")
    }

    fn act(&mut self, party: &mut Party<Message>, _: NodeAction) {
        self.services[party.index - 1] = Service::Refusing;
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Call(Call::Do(_)) => "Do",
            Self::Call(Call::Undo(_)) => "Undo",
            Self::Response(_, Response::Done) => "Done",
            Self::Response(_, Response::Refused) => "Refused",
        })
    }
}
