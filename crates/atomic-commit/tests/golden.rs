//! Golden scripts: each file in `tests/scripts` traces all messages of one transaction.
//! Participants are n1, n2 and so on. In two-phase commit, n10 is the coordinator. In Paxos Commit,
//! n10 and n11 are leaders, and n21, n22 and n23 are acceptors.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p althing-atomic-commit --test golden` regenerates them.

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
fn word(message: &impl Display) -> String {
    message.to_string().split('(').next().unwrap_or_default().to_owned()
}

/// The script operations, independent of the protocol.
trait Play {
    fn deliver(&mut self, wanted: &Wanted, told: &mut String);
    fn lose(&mut self, wanted: &Wanted);
    fn time_up(&mut self, node: NodeId, told: &mut String);
    fn crash(&mut self, node: NodeId);
    fn start(&mut self, node: NodeId, told: &mut String);
}

/// Selects messages by sender, receiver and name.
#[derive(Default)]
struct Wanted {
    from: Option<NodeId>,
    to: Option<NodeId>,
    kind: Option<String>,
}

/// The parties of one protocol and their in-flight messages.
struct Cast<P: Party> {
    parties: BTreeMap<NodeId, P>,
    disks: BTreeMap<NodeId, P::Record>,
    away: BTreeSet<NodeId>,
    decided: BTreeSet<(NodeId, Decision)>,
    flying: Vec<(NodeId, NodeId, P::Message)>,
}

impl<P> Cast<P>
where
    P: Party,
    P::Record: Clone,
    P::Message: Display,
{
    fn begin(parties: Vec<(NodeId, P)>, told: &mut String) -> Self {
        let mut all_parties = Self {
            parties: parties.into_iter().collect(),
            disks: BTreeMap::new(),
            away: BTreeSet::new(),
            decided: BTreeSet::new(),
            flying: Vec::new(),
        };
        for node in all_parties.parties.keys().copied().collect::<Vec<_>>() {
            all_parties.act(node, P::begin, told);
        }
        all_parties
    }

    fn act(&mut self, node: NodeId, act: impl FnOnce(&mut P) -> Step<P>, told: &mut String) {
        let Some(party) = self.parties.get_mut(&node) else { return };
        let step = act(party);
        if let Some(record) = step.state().clone() {
            writeln!(told, "{node} writes").expect("a string takes it");
            self.disks.insert(node, record);
        }
        for (to, message) in step.written() {
            writeln!(told, "{node} → {to} {message}").expect("a string takes it");
            self.flying.push((node, to, message));
        }
        self.tell_decision(node, told);
    }

    fn tell_decision(&mut self, node: NodeId, told: &mut String) {
        let Some(decision) = self.parties[&node].decision() else { return };
        if self.decided.insert((node, decision)) {
            writeln!(told, "{node} decides: {decision}").expect("a string takes it");
        }
    }

    fn take(&mut self, wanted: &Wanted) -> Vec<(NodeId, NodeId, P::Message)> {
        let fits = |(from, to, message): &(NodeId, NodeId, P::Message)| {
            wanted.from.is_none_or(|node| node == *from)
                && wanted.to.is_none_or(|node| node == *to)
                && wanted.kind.as_deref().is_none_or(|kind| word(message) == kind)
        };
        let (taken, kept) = std::mem::take(&mut self.flying).into_iter().partition(fits);
        self.flying = kept;
        taken
    }
}

impl<P> Play for Cast<P>
where
    P: Party,
    P::Record: Clone,
    P::Message: Display,
{
    fn deliver(&mut self, wanted: &Wanted, told: &mut String) {
        for (from, to, message) in self.take(wanted) {
            if !self.away.contains(&to) {
                self.act(to, |party| party.receive(from, message), told);
            }
        }
    }

    fn lose(&mut self, wanted: &Wanted) {
        self.take(wanted);
    }

    fn time_up(&mut self, node: NodeId, told: &mut String) {
        self.act(node, P::time_out, told);
    }

    fn crash(&mut self, node: NodeId) {
        self.away.insert(node);
    }

    fn start(&mut self, node: NodeId, told: &mut String) {
        self.away.remove(&node);
        let disk = self.disks.get(&node).cloned();
        let Some(party) = self.parties.get_mut(&node) else { return };
        *party = party.restart(disk);
        self.tell_decision(node, told);
    }
}

#[derive(Default)]
struct Stage(Option<Box<dyn Play>>);

impl Stage {
    fn begin(&mut self, protocol: &str, votes: &str, told: &mut String) -> Result<(), String> {
        let vote = |word| match word {
            "yes" => Ok(Vote::Yes),
            "no" => Ok(Vote::No),
            "read-only" => Ok(Vote::ReadOnly),
            _ => Err(format!("invalid vote `{word}`")),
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
        let play: Box<dyn Play> = match protocol {
            "two-phase" | "last-agent" => {
                let is_last = protocol == "last-agent";
                Box::new(Cast::begin(two_phase::Role::all_parties(node(10), &votes, is_last), told))
            }
            "three-phase" => Box::new(Cast::begin(sites(Termination::Reachable), told)),
            "quorum" => Box::new(Cast::begin(sites(Termination::Quorum), told)),
            "paxos" => {
                let (leaders, acceptors) = ([10, 11].map(node), [21, 22, 23].map(node));
                let votes: Vec<(NodeId, bool)> = able().collect();
                Box::new(Cast::begin(
                    paxos_commit::Role::all_parties(&leaders, &acceptors, &votes),
                    told,
                ))
            }
            _ => return Err(format!("unknown protocol `{protocol}`")),
        };
        self.0 = Some(play);
        Ok(())
    }
}

/// The script commands.
#[derive(goldenscript::Command)]
enum Order {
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

impl goldenscript::Runner for Stage {
    type Command = Order;

    fn run(
        &mut self,
        order: &Order,
        _context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut told = String::new();
        if let Order::Begin(protocol, votes) = order {
            self.begin(protocol, votes, &mut told)?;
            return Ok(told);
        }
        let play = self.0.as_mut().ok_or("no transaction has started")?;
        let wanted = |from: &Option<String>, to: &Option<String>, kind: &Option<String>| {
            let parse = |name: &Option<String>| name.as_deref().map(parse).transpose();
            Ok::<_, Box<dyn Error>>(Wanted {
                from: parse(from)?,
                to: parse(to)?,
                kind: kind.clone(),
            })
        };
        match order {
            Order::Begin(..) => {}
            Order::Deliver { from, to, kind } => play.deliver(&wanted(from, to, kind)?, &mut told),
            Order::Lose { from, to, kind } => play.lose(&wanted(from, to, kind)?),
            Order::Time(node) => play.time_up(parse(node)?, &mut told),
            Order::Crash(node) => play.crash(parse(node)?),
            Order::Start(node) => play.start(parse(node)?, &mut told),
        }
        Ok(told)
    }
}

fn scripts() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let listing = std::fs::read_dir(folder).expect("the scripts lie beside this file");
    listing.map(|file| file.expect("a readable folder").path()).collect()
}

#[test]
fn every_script_still_says_what_it_said() {
    for path in scripts() {
        goldenscript::run(&mut Stage::default(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
    assert!(scripts().len() > 10);
}

/// These bugs are too rare for random simulation, so scripts must detect them.
#[cfg(feature = "planted-bugs")]
#[test]
fn a_bug_changes_what_a_script_says() {
    use althing_atomic_commit::planted::{Bug, plant};

    let bugs = [
        Bug::IgnoresAttempts,
        Bug::ObeysFormerLeader,
        Bug::ForgetsLeader,
        Bug::MixesBallots,
        Bug::ReusesBallot,
    ];
    for bug in bugs {
        let told = scripts().into_iter().filter(|path| {
            let script = std::fs::read_to_string(path).expect("a readable script");
            plant(Some(bug));
            let output = goldenscript::generate(&mut Stage::default(), &script);
            plant(None);
            output.ok().as_ref() != Some(&script)
        });
        let told: Vec<PathBuf> = told.collect();
        println!("{bug:?} is detected by {told:?}");
        assert!(!told.is_empty(), "no script detects {bug:?}");
    }
}
