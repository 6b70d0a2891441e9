//! The whole comparison of the server with etcd, and its report page.

mod bare;
mod page;
mod plot;
mod probe;
mod rates;
mod results;
mod size;
mod threads;
mod watchers;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};

use self::results::{Recorder, Results};
use crate::setup::Setup;
use crate::system::{Name, System};
use crate::{Output, Servers, block_on_interruptibly};

/// Options of the server benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// The parts to run; by default all
    #[arg(long, value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Number of rounds of the parts with few keys; each round runs every system once
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up of one fifth of that
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of keys on three nodes; a single node gets ten times as many
    #[arg(long, default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u64).range(1000..=1_500_000))]
    keys: u64,
    /// Write server.md and its plots to this folder
    #[arg(long, value_name = "FOLDER", conflicts_with_all = ["parts", "only"])]
    page: Option<PathBuf>,
    #[command(flatten)]
    servers: Servers,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// A part of the comparison. Each has one table in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Small puts and linearizable reads
    Rates,
    /// Puts through a stock client, and one client's beside bare syncs
    Clients,
    /// Puts with a round trip of 2 ms between the nodes
    Distance,
    /// Puts and reads with TLS and authentication
    Secure,
    /// Puts of 100 KB and 1 MB
    Values,
    /// 1,000 watchers on one key
    Watchers,
    /// A million keys on three nodes
    Size,
    /// Ten million keys on one Althing node
    LargeSize,
    /// CPU time of each of Althing's threads
    Threads,
    /// Althing's reads with and without a leader lease
    LeaseReads,
}

/// Runs the selected parts, prints the results, and writes the page if it is requested.
pub(crate) fn run(options: &Options) -> Result<()> {
    let setup = Setup::new(&options.servers)?;
    let results = block_on_interruptibly(measure(options, &setup))?;
    match options.output {
        Output::Table => print!("{}", page::tables(&results)),
        Output::Json => println!("{}", results.json(&setup)),
    }
    let Some(folder) = &options.page else { return Ok(()) };
    page::write(folder, options, &setup, &results)
        .with_context(|| format!("cannot write the page to {}", folder.display()))
}

async fn measure(options: &Options, setup: &Setup) -> Result<Results> {
    let mut results = Results::default();
    let parts = if options.parts.is_empty() { Part::value_variants() } else { &options.parts };
    for part in parts {
        let rounds = if matches!(part, Part::Size | Part::LargeSize) { 1 } else { options.rounds };
        let is_compared = !matches!(part, Part::LargeSize | Part::Threads | Part::LeaseReads);
        for (round, system) in setup.alternate(rounds) {
            if is_compared || system.name == Name::Althing {
                let recorder = results.recorder(*part, system.name, round);
                let run = Run { options, setup, system, recorder };
                let context = || format!("{}, round {round}, {}", part.name(), system.name.text());
                part.measure(run).await.with_context(context)?;
            }
        }
    }
    Ok(results)
}

/// One round of one part on one system.
struct Run<'a> {
    options: &'a Options,
    setup: &'a Setup,
    system: &'a System,
    recorder: Recorder<'a>,
}

impl Run<'_> {
    const fn duration(&self) -> Duration {
        Duration::from_secs(self.options.seconds)
    }
}

impl Part {
    fn name(self) -> String {
        self.to_possible_value().expect("no part is hidden").get_name().to_owned()
    }

    async fn measure(self, run: Run<'_>) -> Result<()> {
        let keys = run.options.keys;
        match self {
            Self::Rates => rates::small_requests(run).await,
            Self::Clients => rates::clients(run).await,
            Self::Distance => rates::at_distance(run).await,
            Self::Secure => rates::secure_requests(run).await,
            Self::Values => rates::large_values(run).await,
            Self::Watchers => watchers::measure(run).await,
            Self::Size => size::measure(run, 3, keys).await,
            Self::LargeSize => size::measure(run, 1, 10 * keys).await,
            Self::Threads => threads::measure(run).await,
            Self::LeaseReads => rates::lease_reads(run).await,
        }
    }
}
