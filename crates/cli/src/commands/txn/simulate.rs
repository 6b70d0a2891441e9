//! `althing txn simulate`: simulates atomic commit protocols under faults.

use althing_sim::commitment::{Options, Outcome as RunOutcome, Protocol, run as simulate};
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::commands::sim::Seeds;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::input;
use crate::interruption::Interruption;
use crate::outcome::Outcome;
use crate::output::{Format, print_json, print_line};

/// Arguments of `althing txn simulate`.
#[derive(Args, Debug)]
#[command(after_help = "\
Each seed runs one transaction among three to five participants, with lost, delayed and duplicated
messages, network partitions and crashes. Exits with 1 if participants decide differently or one
blocks forever.

Examples:
  althing txn simulate two-phase --without-coordinator     some participants block
  althing txn simulate paxos-commit --without-coordinator  no participant blocks
  althing txn simulate three-phase                         both sides of a partition decide
  althing txn simulate quorum-three-phase                  only one side decides")]
pub(crate) struct SimulateArguments {
    /// Atomic commit protocol
    #[arg(value_parser = input::enum_parser::<ProtocolName>())]
    protocol: ProtocolName,
    /// One seed, or an inclusive range FIRST..LAST
    #[arg(long, value_name = "SEEDS", default_value = "1..1000")]
    seeds: Seeds,
    /// Crash the coordinator permanently during the commit, and inject no other faults
    #[arg(long)]
    without_coordinator: bool,
}

/// The command-line names of the commit protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ProtocolName {
    TwoPhase,
    ThreePhase,
    QuorumThreePhase,
    PaxosCommit,
}

/// Runs the simulations, prints a summary and reports the first failed run.
pub(super) fn run(
    global: &GlobalArguments,
    arguments: SimulateArguments,
) -> Result<Outcome, Failure> {
    let SimulateArguments { protocol, seeds: Seeds(seeds), without_coordinator } = arguments;
    let protocol = match protocol {
        ProtocolName::TwoPhase => Protocol::TwoPhase,
        ProtocolName::ThreePhase => Protocol::ThreePhase,
        ProtocolName::QuorumThreePhase => Protocol::QuorumThreePhase,
        ProtocolName::PaxosCommit => Protocol::PaxosCommit,
    };
    let options = Options {
        protocol,
        has_faults: !without_coordinator,
        loses_coordinator: without_coordinator,
    };
    let mut runs = 0_u64;
    let mut messages = 0;
    let mut faults = 0;
    let mut failed = Vec::new();
    let mut committed = 0_u64;
    let interruption = Interruption::listen()?;
    for seed in seeds.take_while(|_| !interruption.is_requested()) {
        let outcome = simulate(seed, &options);
        runs += 1;
        messages += outcome.messages;
        faults += outcome.faults;
        committed += u64::from(outcome.is_committed());
        if !outcome.violations.is_empty() {
            failed.push(outcome);
        }
    }
    if global.format() == Format::Json {
        let violation = |outcome: &RunOutcome| {
            let what = outcome.violations[0].to_string();
            json!({ "seed": outcome.seed, "violation": what })
        };
        print_json(json!({
            "seeds": runs,
            "committed": committed,
            "messages": messages,
            "faults": faults,
            "violations": failed.iter().map(violation).collect::<Vec<_>>(),
        }))?;
    } else {
        let failed = failed.len();
        print_line(format!("{runs} transactions, {committed} committed, {failed} failed"))?;
        print_line(format!("{messages} messages, {faults} faults"))?;
    }
    let ending = interruption.finish_and_warn_if_interrupted().unwrap_or(Outcome::Done);
    let Some(first) = failed.first() else { return Ok(ending) };
    let message = format!("{} of {runs} transactions failed", failed.len());
    Err(Failure::new(Kind::Other, message).cause(first.to_string().replace('\n', "; ")))
}
