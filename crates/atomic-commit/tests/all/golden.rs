//! Golden scripts: each file in `tests/scripts` traces all messages of one transaction.
//! Participants are n1, n2 and so on. In two-phase commit, n10 is the coordinator. In Paxos Commit,
//! n10 and n11 are leaders, and n21, n22 and n23 are acceptors.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p althing-atomic-commit golden::` regenerates them.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::{Display, Write as _};
use std::path::{Path, PathBuf};

use althing_atomic_commit::three_phase::{Site, Termination};
use althing_atomic_commit::{Decision, Party, Step, Vote, paxos_commit, two_phase};
use althing_core::{Majority, NodeId};

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

fn parse(name: &str) -> Result<NodeId, Box<dyn Error>> {
    let number = name.trim_start_matches('n').parse().map(NodeId::new);
    Ok(number?.ok_or("there is no n0")?)
}

/// Returns the message's name without its arguments.
fn name(message: &impl Display) -> String {
    message.to_string().split('(').next().unwrap_or_default().to_owned()
}

/// The script operations, independent of the protocol.
trait Simulation {
    fn deliver(&mut self, filter: &Filter, output: &mut String);
    fn lose(&mut self, filter: &Filter);
    fn time_out(&mut self, node: NodeId, output: &mut String);
    fn crash(&mut self, node: NodeId);
    fn start(&mut self, node: NodeId, output: &mut String);
}

/// Selects messages by sender, receiver and name.
#[derive(Default)]
struct Filter {
    from: Option<NodeId>,
    to: Option<NodeId>,
    kind: Option<String>,
}

/// The parties of one protocol and their in-flight messages.
struct Parties<P: Party> {
    parties: BTreeMap<NodeId, P>,
    disks: BTreeMap<NodeId, P::Record>,
    crashed: BTreeSet<NodeId>,
    decided: BTreeSet<(NodeId, Decision)>,
    in_flight: Vec<(NodeId, NodeId, P::Message)>,
}

impl<P> Parties<P>
where
    P: Party,
    P::Record: Clone,
    P::Message: Display,
{
    fn begin(parties: Vec<(NodeId, P)>, output: &mut String) -> Self {
        let mut group = Self {
            parties: parties.into_iter().collect(),
            disks: BTreeMap::new(),
            crashed: BTreeSet::new(),
            decided: BTreeSet::new(),
            in_flight: Vec::new(),
        };
        for node in group.parties.keys().copied().collect::<Vec<_>>() {
            group.act(node, P::begin, output);
        }
        group
    }

    fn act(&mut self, node: NodeId, act: impl FnOnce(&mut P) -> Step<P>, output: &mut String) {
        let Some(party) = self.parties.get_mut(&node) else { return };
        let step = act(party);
        if let Some(record) = step.state().clone() {
            writeln!(output, "{node} writes").expect("writing to a String");
            self.disks.insert(node, record);
        }
        for (to, message) in step.written() {
            writeln!(output, "{node} → {to} {message}").expect("writing to a String");
            self.in_flight.push((node, to, message));
        }
        self.print_decision(node, output);
    }

    fn print_decision(&mut self, node: NodeId, output: &mut String) {
        let Some(decision) = self.parties[&node].decision() else { return };
        if self.decided.insert((node, decision)) {
            writeln!(output, "{node} decides: {decision}").expect("writing to a String");
        }
    }

    fn take(&mut self, filter: &Filter) -> Vec<(NodeId, NodeId, P::Message)> {
        let fits = |(from, to, message): &(NodeId, NodeId, P::Message)| {
            filter.from.is_none_or(|node| node == *from)
                && filter.to.is_none_or(|node| node == *to)
                && filter.kind.as_deref().is_none_or(|kind| name(message) == kind)
        };
        let (taken, kept) = std::mem::take(&mut self.in_flight).into_iter().partition(fits);
        self.in_flight = kept;
        taken
    }
}

impl<P> Simulation for Parties<P>
where
    P: Party,
    P::Record: Clone,
    P::Message: Display,
{
    fn deliver(&mut self, filter: &Filter, output: &mut String) {
        for (from, to, message) in self.take(filter) {
            if !self.crashed.contains(&to) {
                self.act(to, |party| party.receive(from, message), output);
            }
        }
    }

    fn lose(&mut self, filter: &Filter) {
        self.take(filter);
    }

    fn time_out(&mut self, node: NodeId, output: &mut String) {
        self.act(node, P::time_out, output);
    }

    fn crash(&mut self, node: NodeId) {
        self.crashed.insert(node);
    }

    fn start(&mut self, node: NodeId, output: &mut String) {
        self.crashed.remove(&node);
        let disk = self.disks.get(&node).cloned();
        let Some(party) = self.parties.get_mut(&node) else { return };
        *party = party.restart(disk);
        self.print_decision(node, output);
    }
}

#[derive(Default)]
struct Scenario(Option<Box<dyn Simulation>>);

impl Scenario {
    fn begin(&mut self, protocol: &str, votes: &str, output: &mut String) -> Result<(), String> {
        let vote = |name| match name {
            "yes" => Ok(Vote::Yes),
            "no" => Ok(Vote::No),
            "read-only" => Ok(Vote::ReadOnly),
            _ => Err(format!("invalid vote `{name}`")),
        };
        let votes: Vec<Vote> = votes.split(' ').map(vote).collect::<Result<_, _>>()?;
        let votes: Vec<(NodeId, Vote)> = (1..).map(node).zip(votes).collect();
        let able = || votes.iter().map(|(node, vote)| (*node, *vote == Vote::Yes));
        let group = Majority::new(votes.iter().map(|(node, _)| *node));
        let sites = |termination| {
            let site =
                |(me, is_able)| (me, Site::new(me, group.clone(), node(1), termination, is_able));
            able().map(site).collect()
        };
        let simulation: Box<dyn Simulation> = match protocol {
            "two-phase" | "last-agent" => {
                let is_last = protocol == "last-agent";
                Box::new(Parties::begin(
                    two_phase::Role::all_parties(node(10), &votes, is_last),
                    output,
                ))
            }
            "three-phase" => Box::new(Parties::begin(sites(Termination::Reachable), output)),
            "quorum" => Box::new(Parties::begin(sites(Termination::Quorum), output)),
            "paxos" => {
                let leaders = [10, 11].map(node);
                let acceptors = [21, 22, 23].map(node);
                let votes: Vec<(NodeId, bool)> = able().collect();
                Box::new(Parties::begin(
                    paxos_commit::Role::all_parties(&leaders, &acceptors, &votes),
                    output,
                ))
            }
            _ => return Err(format!("unknown protocol `{protocol}`")),
        };
        self.0 = Some(simulation);
        Ok(())
    }
}

/// The script commands.
#[derive(goldenscript::Command)]
enum Command {
    /// Starts a transaction with these votes. Example: `begin two-phase "yes no"`
    Begin(String, String),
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
    /// Fires a party's timeout. Example: `time n1`
    Time(String),
    /// Crashes a party.
    Crash(String),
    /// Restarts a party from its durable record.
    Start(String),
}

impl goldenscript::Runner for Scenario {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut output = String::new();
        if let Command::Begin(protocol, votes) = command {
            self.begin(protocol, votes, &mut output)?;
            return Ok(output);
        }
        let simulation = self.0.as_mut().ok_or("no transaction has started")?;
        let filter = |from: &Option<String>, to: &Option<String>, kind: &Option<String>| {
            let parse = |name: &Option<String>| name.as_deref().map(parse).transpose();
            Ok::<_, Box<dyn Error>>(Filter {
                from: parse(from)?,
                to: parse(to)?,
                kind: kind.clone(),
            })
        };
        match command {
            Command::Begin(..) => {}
            Command::Deliver { from, to, kind } => {
                simulation.deliver(&filter(from, to, kind)?, &mut output)
            }
            Command::Lose { from, to, kind } => simulation.lose(&filter(from, to, kind)?),
            Command::Time(node) => simulation.time_out(parse(node)?, &mut output),
            Command::Crash(node) => simulation.crash(parse(node)?),
            Command::Start(node) => simulation.start(parse(node)?, &mut output),
        }
        Ok(output)
    }
}

fn scripts() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let listing = std::fs::read_dir(folder).expect("the script folder exists");
    listing.map(|file| file.expect("a readable folder").path()).collect()
}

#[test]
fn scripts_match_their_golden_output() {
    for path in scripts() {
        goldenscript::run(&mut Scenario::default(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
    assert!(scripts().len() > 10);
}

/// These bugs are too rare for random simulation, so scripts must detect them.
#[cfg(feature = "planted-bugs")]
#[test]
fn scripts_detect_planted_bugs() {
    use althing_atomic_commit::planted::{Bug, plant};

    let bugs = [
        Bug::IgnoresAttempts,
        Bug::ObeysFormerLeader,
        Bug::ForgetsLeader,
        Bug::MixesBallots,
        Bug::ReusesBallot,
    ];
    for bug in bugs {
        let output = scripts().into_iter().filter(|path| {
            let script = std::fs::read_to_string(path).expect("a readable script");
            plant(Some(bug));
            let output = goldenscript::generate(&mut Scenario::default(), &script);
            plant(None);
            output.ok().as_ref() != Some(&script)
        });
        let output: Vec<PathBuf> = output.collect();
        println!("{bug:?} is detected by {output:?}");
        assert!(!output.is_empty(), "no script detects {bug:?}");
    }
}
