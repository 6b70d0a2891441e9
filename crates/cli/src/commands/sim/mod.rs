//! `althing server sim`: runs cluster simulations in parallel and reports failures and coverage.

mod report;

use std::num::NonZero;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use althing_sim::stepping::Link;
use althing_sim::{Consensus, Fault, FaultSet, Options, TraceLevel, minimise};
use clap::Args;
use indicatif::ProgressBar;

use self::report::{Report, cpu_time, show};
use crate::failure::{Failure, Kind};
use crate::interruption::Interruption;
use crate::outcome::Outcome as CommandOutcome;
use crate::output::{Format, eprint_line, progress_bar};
use crate::{duration, input};

/// Arguments of `althing server sim`.
#[derive(Args, Clone, Debug)]
#[command(after_help = after_help())]
pub(crate) struct SimArguments {
    /// One seed, or an inclusive range FIRST..LAST
    #[arg(long, value_name = "SEEDS", default_value = "1..1000")]
    seeds: Seeds,
    /// Consensus protocol
    #[arg(long = "consensus")]
    #[arg(default_value = "raft", value_parser = input::one_of(&["raft", "paxos"]))]
    protocol: String,
    /// Number of nodes [default: chosen by the seed]
    #[arg(long, value_parser = input::one_of(&["3", "5"]))]
    nodes: Option<String>,
    /// Faults to inject: all, none, or a comma-separated list
    #[arg(long, value_name = "FAULTS", default_value = "all", value_parser = parse_faults)]
    faults: FaultSet,
    /// Simulated time during which faults are injected
    #[arg(long, value_name = "TIME", default_value = "2s")]
    #[arg(value_parser = duration::parse)]
    fault_duration: Duration,
    /// Steady load in requests per simulated second, with the server's default timeouts [default:
    /// the seed chooses a high load and short timeouts]
    #[arg(long, value_name = "RATE", value_parser = parse_request_rate)]
    request_rate: Option<NonZero<u32>>,
    /// Fail if a fault or recovery branch is never reached; implied by 10000 or more runs with all
    /// faults
    #[arg(long)]
    coverage: bool,
    /// Number of parallel runs [default: one per core]
    #[arg(short = 'j', long = "slots", value_name = "COUNT")]
    #[arg(value_parser = input::parse_normalized::<NonZero<usize>>)]
    jobs: Option<NonZero<usize>>,
}

/// An inclusive range of seeds. Each seed is one simulation run.
#[derive(Clone, Debug)]
pub(crate) struct Seeds(pub(crate) RangeInclusive<u64>);

impl FromStr for Seeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            input::parse_normalized::<u64>(text)
                .map_err(|_| format!("`{text}` is not a seed; write 42 or 1..1000"))
        };
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        let seeds = number(first)?..=number(last.trim_start_matches('='))?;
        if seeds.is_empty() {
            return Err("the last seed comes before the first".to_owned());
        }
        if seeds.end() - seeds.start() >= u64::MAX / 2 {
            return Err("the range has too many seeds".to_owned());
        }
        Ok(Self(seeds))
    }
}

/// From this number of runs on, every fault and recovery branch must be reached.
const FULL_COVERAGE_RUNS: u64 = 10_000;
/// Maximum number of runs spent on minimizing the faults of a failed seed.
const MINIMISE_RUNS_MAX: u32 = 1_000;

fn after_help() -> String {
    let names: Vec<&str> = Fault::ALL.iter().map(|fault| fault.name()).collect();
    let mut lines = vec![String::new()];
    for name in names {
        let line = lines.last_mut().expect("there is a first line");
        if line.len() + name.len() > 80 {
            lines.push(format!("  {name}"));
        } else {
            line.push_str("  ");
            line.push_str(name);
        }
    }
    format!(
        "\
Each seed runs the real consensus, log and keyspace code on a simulated network and simulated disks.
Faults are injected first; then the cluster must recover. A seed gives the same run on any machine.
If a run fails, the command prints its trace and a minimized set of faults, and exits with 1.

Names for --faults:

{}

Examples:
  althing server sim --seeds 1..1000              1,000 runs
  althing server sim --seeds 42 --nodes 5         one run with five nodes
  althing server sim --seeds 1..1000 -o json      coverage by kind of fault
  althing server sim --faults loss,partition      only message loss and partitions
  althing server sim --seeds 1..20 --nodes 3 --request-rate 10 --fault-duration 10m --slots 1
                                           long runs under steady load, on one core",
        lines.join("\n")
    )
}

fn parse_faults(text: &str) -> Result<FaultSet, String> {
    input::parse_normalized(&input::split_list(text).collect::<Vec<_>>().join(","))
}

fn parse_request_rate(text: &str) -> Result<NonZero<u32>, String> {
    let operations = input::parse_normalized(text)
        .ok()
        .filter(|operations: &NonZero<u32>| operations.get() <= 1_000);
    operations.ok_or_else(|| format!("`{text}` is not a number from 1 to 1000"))
}

/// Maximum number of failed runs whose trace is printed.
const PRINTED_FAILURES_MAX: usize = 3;

/// Runs the simulations and prints the report. Fails on a violation or on required coverage that is
/// missing.
pub(crate) fn run(arguments: &SimArguments, format: Format) -> Result<CommandOutcome, Failure> {
    let Seeds(seeds) = &arguments.seeds;
    let options = Options {
        consensus: if arguments.protocol == "paxos" { Consensus::Paxos } else { Consensus::Raft },
        nodes: arguments
            .nodes
            .as_ref()
            .map(|nodes| nodes.parse().expect("clap accepts only 3 and 5")),
        faults: arguments.faults,
        storm: arguments.fault_duration,
        operations: arguments.request_rate,
        trace_level: TraceLevel::OfViolations,
        ..Options::default()
    };
    let jobs =
        arguments.jobs.or_else(|| thread::available_parallelism().ok()).map_or(1, NonZero::get);
    let template = "{bar:30} {pos}/{len} runs, {per_sec}, {eta} left";
    let bar = progress_bar(Some(seeds.end() - seeds.start() + 1), template);
    let interruption = Interruption::listen()?;
    let report = run_seeds(seeds.clone(), &options, jobs, &bar, &interruption);
    bar.finish_and_clear();

    let cpu = cpu_time();
    show(&report, &options, cpu, format)?;
    let interrupted = interruption.finish_and_warn_if_interrupted();
    if !report.summary.failed.is_empty() {
        return Err(report_failures(&report, &options, interrupted.is_none()));
    }
    if let Some(outcome) = interrupted {
        return Ok(outcome);
    }
    let is_coverage_required =
        report.summary.seeds >= FULL_COVERAGE_RUNS && options.faults == FaultSet::ALL;
    let missing: Vec<String> = report.summary.missing(&options).map(|it| it.to_string()).collect();
    if missing.is_empty() || !(arguments.coverage || is_coverage_required) {
        return Ok(CommandOutcome::Done);
    }
    let runs = report.summary.seeds;
    Err(Failure::new(Kind::Other, format!("coverage is incomplete after {runs} runs"))
        .cause(format!("never reached: {}", missing.join(", ")))
        .hint("full coverage takes about 10000 runs"))
}

/// Prints the traces of the first failed runs and, if `minimises` is set, a minimized version of
/// the first one. Returns the failure to report.
fn report_failures(report: &Report, options: &Options, minimises: bool) -> Failure {
    for outcome in &report.failed_runs {
        eprint_line(outcome);
    }
    let (seed, violation) = &report.summary.failed[0];
    if minimises && let Some(minimised) = minimise(*seed, options, MINIMISE_RUNS_MAX) {
        let count = minimised.injected_faults.len();
        let link = Link::to_minimised(&minimised, options);
        eprint_line(format!(
            "\nseed {seed}, minimized to {count} faults:\n{minimised}\n\
             step through it with: althing lab '{link}'"
        ));
    }
    let failed = report.summary.failed.len();
    Failure::new(Kind::Other, format!("{failed} of {} runs failed", report.summary.seeds))
        .cause(format!("seed {seed}: {violation}"))
        .hint(format!("reproduce it with `{}`", reproduce_command(*seed, options)))
}

/// Returns the command that reproduces a run.
fn reproduce_command(seed: u64, options: &Options) -> String {
    let mut command = format!("althing server sim --seeds {seed}");
    if options.consensus == Consensus::Paxos {
        command.push_str(" --consensus paxos");
    }
    if let Some(nodes) = options.nodes {
        command.push_str(&format!(" --nodes {nodes}"));
    }
    if options.faults != FaultSet::ALL {
        command.push_str(&format!(" --faults {}", options.faults));
    }
    if options.storm != Options::default().storm {
        command.push_str(&format!(" --fault-duration {}", duration::show(options.storm)));
    }
    if let Some(operations) = options.operations {
        command.push_str(&format!(" --request-rate {operations}"));
    }
    command
}

/// Runs the seeds. An interruption abandons those in progress, because one can take minutes.
fn run_seeds(
    seeds: RangeInclusive<u64>,
    options: &Options,
    jobs: usize,
    bar: &ProgressBar,
    interruption: &Interruption,
) -> Report {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let taken = Arc::new(AtomicU64::new(0));
    let (sender, outcomes) = mpsc::sync_channel(jobs);
    let spawn = |sender: mpsc::SyncSender<_>| {
        let taken = taken.clone();
        let seeds = seeds.clone();
        let options = options.clone();
        thread::spawn(move || {
            let next = || seeds.start().checked_add(taken.fetch_add(1, Ordering::Relaxed));
            while let Some(seed) = next().filter(|seed| seeds.contains(seed)) {
                if sender.send((seed, althing_sim::run(seed, &options))).is_err() {
                    return;
                }
            }
        })
    };
    let workers: Vec<_> = std::iter::repeat_n(sender, jobs).map(spawn).collect();
    let mut report = Report::default();
    while !interruption.is_requested() {
        let (seed, outcome) = match outcomes.recv_timeout(POLL_INTERVAL) {
            Ok(finished) => finished,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => {
                workers.into_iter().for_each(|worker| worker.join().expect("a run does not panic"));
                break;
            }
        };
        bar.inc(1);
        report.summary.add(&outcome);
        report.trace ^= outcome.trace_hash.rotate_left((seed % 64) as u32);
        if !outcome.is_clean() && report.failed_runs.len() < PRINTED_FAILURES_MAX {
            report.failed_runs.push(outcome);
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_one_or_a_range() {
        let range = |text: &str| text.parse::<Seeds>().map(|seeds| seeds.0);
        assert_eq!(range("42"), Ok(42..=42));
        assert_eq!(range("1..200"), Ok(1..=200));
        assert_eq!(range("1..=200"), Ok(1..=200));
        for failed in ["", "a", "5..4", "..", "1..x"] {
            assert!(range(failed).is_err(), "{failed}");
        }
    }

    #[test]
    fn the_reproduce_command_has_all_options() {
        let faults = FaultSet::NONE.with(Fault::Loss).with(Fault::Pause);
        let options = Options {
            consensus: Consensus::Paxos,
            nodes: Some(5),
            faults,
            storm: Duration::from_secs(90),
            operations: NonZero::new(10),
            ..Options::default()
        };
        let expected = "althing server sim --seeds 7 --consensus paxos --nodes 5 --faults \
             loss,pause --fault-duration 90s --request-rate 10";
        assert_eq!(reproduce_command(7, &options), expected);
        assert_eq!(reproduce_command(7, &Options::default()), "althing server sim --seeds 7");
    }

    #[test]
    fn the_help_names_every_fault() {
        let help = after_help();
        assert!(Fault::ALL.iter().all(|fault| help.contains(fault.name())), "{help}");
        assert!(help.lines().all(|line| line.len() <= 100), "{help}");
    }
}
