use althing_sim::commitment::{Options, Outcome as Life, Protocol, run as live};
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::Outcome;
use crate::arguments::GlobalArguments;
use crate::failure::{Failure, Kind};
use crate::input;
use crate::interruption::Interruption;
use crate::output::{Format, print_json, print_line};
use crate::sim::Seeds;

/// Arguments of `althing txn simulate`.
#[derive(Args, Debug)]
#[command(after_help = "\
A seed is the life of one transaction among three to five parties, with messages that are lost,
late and repeated, a network that comes apart, and crashes. It ends with 1 if anybody decided
otherwise than another, or waits for ever.

Examples, each of which says something about its protocol:
  althing txn simulate two-phase --without-coordinator     some wait for ever
  althing txn simulate paxos-commit --without-coordinator  nobody does
  althing txn simulate three-phase                         both sides of a division decide
  althing txn simulate quorum-three-phase                  only one does")]
pub(crate) struct SimulateArguments {
    /// The protocol of atomic commitment
    #[arg(value_parser = input::variant::<Name>())]
    protocol: Name,
    /// One seed, or the first and the last with `..` between
    #[arg(long, value_name = "SEEDS", default_value = "1..1000")]
    seeds: Seeds,
    /// Let whoever began the transaction die in the middle of it and never come back, and nothing
    /// else go wrong
    #[arg(long)]
    without_coordinator: bool,
}

/// The protocols, by the names that they have on a command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Name {
    TwoPhase,
    ThreePhase,
    QuorumThreePhase,
    PaxosCommit,
}

/// Lives the lives, and tells the first that went wrong.
pub(super) fn run(
    global: &GlobalArguments,
    arguments: SimulateArguments,
) -> Result<Outcome, Failure> {
    let SimulateArguments { protocol, seeds: Seeds(seeds), without_coordinator } = arguments;
    let protocol = match protocol {
        Name::TwoPhase => Protocol::TwoPhase,
        Name::ThreePhase => Protocol::ThreePhase,
        Name::QuorumThreePhase => Protocol::QuorumThreePhase,
        Name::PaxosCommit => Protocol::PaxosCommit,
    };
    let options = Options {
        protocol,
        has_faults: !without_coordinator,
        loses_coordinator: without_coordinator,
    };
    let (mut lives, mut messages, mut faults, mut wrong) = (0_u64, 0, 0, Vec::new());
    let mut committed = 0_u64;
    let interruption = Interruption::listen()?;
    for seed in seeds.take_while(|_| !interruption.is_requested()) {
        let outcome = live(seed, &options);
        lives += 1;
        messages += outcome.messages;
        faults += outcome.faults;
        committed += u64::from(outcome.is_committed());
        if !outcome.violations.is_empty() {
            wrong.push(outcome);
        }
    }
    if global.format() == Format::Json {
        let violation = |outcome: &Life| {
            let what = outcome.violations[0].to_string();
            json!({ "seed": outcome.seed, "violation": what })
        };
        print_json(json!({
            "seeds": lives,
            "committed": committed,
            "messages": messages,
            "faults": faults,
            "violations": wrong.iter().map(violation).collect::<Vec<_>>(),
        }))?;
    } else {
        let wrong = wrong.len();
        print_line(format!("{lives} transactions, {committed} committed, {wrong} wrong"))?;
        print_line(format!("{messages} messages, {faults} faults"))?;
    }
    let ending = interruption.finish().unwrap_or(Outcome::Done);
    let Some(first) = wrong.first() else { return Ok(ending) };
    let message = format!("{} of {lives} transactions went wrong", wrong.len());
    Err(Failure::new(Kind::Other, message).cause(first.to_string().replace('\n', "; ")))
}
