//! Golden scripts of single-decree Paxos: each file in `tests/synod_scripts` traces all messages of
//! one scenario. Acceptors are A, B and C, proposers are n1, n2 and so on, and L is the learner.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p althing-consensus synod_golden::` regenerates them.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use althing_consensus::paxos::synod::{
    Accept, Accepted, Acceptor, Decide, Learner, Prepare, Promise, Proposer, Refused,
};
use althing_core::{Majority, NodeId};

const ACCEPTORS: [&str; 3] = ["A", "B", "C"];

fn acceptor(position: usize) -> NodeId {
    NodeId::new(position as u64 + 100).expect("not zero")
}

fn group() -> Majority {
    Majority::new((0..ACCEPTORS.len()).map(acceptor))
}

#[derive(Clone)]
enum Message {
    Prepare(Prepare),
    Promise(Promise<String>),
    Accept(Accept<String>),
    Accepted(Accepted<String>),
    Refused(Refused),
}

impl Message {
    fn kind(&self) -> &'static str {
        match self {
            Self::Prepare(_) => "prepare",
            Self::Promise(_) => "promise",
            Self::Accept(_) => "accept",
            Self::Accepted(_) => "accepted",
            Self::Refused(_) => "refused",
        }
    }
}

impl std::fmt::Display for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Prepare(Prepare(ballot)) => write!(f, "Prepare({ballot})"),
            Self::Promise(Promise { ballot, accepted: None }) => write!(f, "Promise({ballot})"),
            Self::Promise(Promise {
                ballot,
                accepted: Some(Accept { ballot: earlier, value }),
            }) => {
                write!(f, "Promise({ballot}), having accepted {value:?} under {earlier}")
            }
            Self::Accept(Accept { ballot, value }) => write!(f, "Accept({ballot}, {value:?})"),
            Self::Accepted(Accepted { ballot, value }) => {
                write!(f, "Accepted({ballot}, {value:?})")
            }
            Self::Refused(Refused { ballot, promised }) => {
                write!(f, "Refused({ballot}), having promised {promised}")
            }
        }
    }
}

/// All proposers, acceptors and the learner, with their in-flight messages.
struct Scenario {
    proposers: BTreeMap<u64, Proposer<String, Majority, Decide<String>>>,
    acceptors: Vec<Acceptor<String>>,
    learner: Learner<String, Majority>,
    /// Sender, receiver and message.
    in_flight: Vec<(String, String, Message)>,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            proposers: BTreeMap::new(),
            acceptors: vec![Acceptor::default(); ACCEPTORS.len()],
            learner: Learner::new(group()),
            in_flight: Vec::new(),
        }
    }
}

impl Scenario {
    fn send(&mut self, from: &str, to: &str, message: Message, output: &mut String) {
        writeln!(output, "{from} → {to} {message}").expect("writing to a String");
        self.in_flight.push((from.to_owned(), to.to_owned(), message));
    }

    fn send_to_acceptors(&mut self, from: &str, message: &Message, output: &mut String) {
        for to in ACCEPTORS {
            self.send(from, to, message.clone(), output);
        }
    }

    /// Removes and returns the messages that match the given sender, receiver and kind.
    fn take(&mut self, filter: [&Option<String>; 3]) -> Vec<(String, String, Message)> {
        let is_match = |message: &(String, String, Message)| {
            let found = [message.0.as_str(), message.1.as_str(), message.2.kind()];
            let pairs = filter.iter().zip(found);
            pairs.into_iter().all(|(filter, it)| filter.as_ref().is_none_or(|filter| filter == it))
        };
        let (taken, kept) = std::mem::take(&mut self.in_flight).into_iter().partition(is_match);
        self.in_flight = kept;
        taken
    }

    fn propose(&mut self, number: u64, value: &str, output: &mut String) {
        let node = NodeId::new(number).expect("not zero");
        let new = || Proposer::new(node, group(), 0);
        let proposer = self.proposers.entry(number).or_insert_with(new);
        let prepare = proposer.prepare(Decide(value.to_owned())).written();
        self.send_to_acceptors(&format!("n{number}"), &Message::Prepare(prepare), output);
    }

    fn deliver(&mut self, from: &str, to: &str, message: Message, output: &mut String) {
        if let Some(position) = ACCEPTORS.iter().position(|name| *name == to) {
            self.deliver_to_acceptor(position, from, message, output);
        } else if to == "L" {
            let Message::Accepted(accepted) = message else { return };
            let node = ACCEPTORS.iter().position(|name| *name == from).expect("an acceptor");
            if let Some(value) = self.learner.on_accepted(acceptor(node), accepted) {
                writeln!(output, "L learns {value:?}").expect("writing to a String");
            }
        } else {
            self.deliver_to_proposer(to, from, message, output);
        }
    }

    fn deliver_to_acceptor(
        &mut self,
        position: usize,
        from: &str,
        message: Message,
        output: &mut String,
    ) {
        let receiver = &mut self.acceptors[position];
        let name = ACCEPTORS[position];
        let response = match message {
            Message::Prepare(prepare) => {
                receiver.prepare(prepare).map(|promise| Message::Promise(promise.written()))
            }
            Message::Accept(accept) => {
                receiver.accept(accept).map(|accepted| Message::Accepted(accepted.written()))
            }
            _ => return,
        };
        match response {
            Ok(accepted @ Message::Accepted(_)) => self.send(name, "L", accepted, output),
            Ok(response) => self.send(name, from, response, output),
            Err(refused) => self.send(name, from, Message::Refused(refused), output),
        }
    }

    fn deliver_to_proposer(&mut self, to: &str, from: &str, message: Message, output: &mut String) {
        let number = to.trim_start_matches('n').parse().expect("a proposer");
        let node = ACCEPTORS.iter().position(|name| *name == from).expect("an acceptor");
        let proposer = self.proposers.get_mut(&number).expect("the proposer exists");
        match message {
            Message::Promise(promise) => {
                let Ok(accept) = proposer.on_promise(acceptor(node), promise);
                if let Some(accept) = accept {
                    self.send_to_acceptors(to, &Message::Accept(accept), output);
                }
            }
            Message::Refused(refused) => proposer.on_refused(refused),
            _ => {}
        }
    }
}

/// The script commands.
#[derive(goldenscript::Command)]
enum Command {
    /// Starts a proposer's attempt. Example: `propose n1 blue`
    Propose(String, String),
    /// Delivers the matching in-flight messages.
    Deliver {
        #[arg(key)]
        from: Option<String>,
        #[arg(key)]
        to: Option<String>,
        #[arg(key)]
        kind: Option<String>,
    },
    /// Drops the matching in-flight messages.
    Lose {
        #[arg(key)]
        from: Option<String>,
        #[arg(key)]
        to: Option<String>,
        #[arg(key)]
        kind: Option<String>,
    },
}

impl goldenscript::Runner for Scenario {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut output = String::new();
        match command {
            Command::Propose(who, value) => {
                self.propose(who.trim_start_matches('n').parse()?, value, &mut output);
            }
            Command::Deliver { from, to, kind } => {
                for (from, to, message) in self.take([from, to, kind]) {
                    self.deliver(&from, &to, message, &mut output);
                }
            }
            Command::Lose { from, to, kind } => drop(self.take([from, to, kind])),
        }
        Ok(output)
    }
}

#[test]
fn scripts_match_their_golden_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/synod_scripts");
    let mut count = 0;
    for file in std::fs::read_dir(folder).expect("the script folder exists") {
        let path = file.expect("a readable folder").path();
        goldenscript::run(&mut Scenario::default(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        count += 1;
    }
    assert!(count >= 5, "only {count} scripts");
}
