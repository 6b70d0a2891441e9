//! Benchmarks Althing against other systems on this machine.
//!
//! `cargo run --release -p althing-bench -- etcd` starts three nodes of one system, loads
//! them, checks the stored keys and stops them. The systems alternate, so that changes
//! in machine load affect both. Only one cluster runs at a time. A failed verification discards the
//! results.
//!
//! `server` runs the whole comparison with etcd in the same way, and writes its report page.
//!
//! More subcommands each need the Cargo feature of the same name:
//! - `ring` compares Althing's ring with other consistent-hashing crates.
//! - `locks` compares its locks with the usual ones on each engine.
//! - `console` times the console's pages on a full engine.
//! - `jobs` measures the speed-up, survival, growth and cost of jobs.
//! - `queues` compares its queues with each engine's bare client. So do `delivery` and `topic`,
//!   and `queue-peers` compares them with other libraries.
//! - `transactions` measures transfers between two PostgreSQL servers.

mod cluster;
mod compare;
#[cfg(feature = "console")]
mod console;
mod distance;
mod figures;
#[cfg(feature = "jobs")]
mod jobs;
#[cfg(any(feature = "locks", feature = "transactions"))]
mod latency;
mod load;
#[cfg(feature = "locks")]
mod locks;
mod metrics;
mod process;
#[cfg(feature = "queues")]
mod queues;
mod report;
#[cfg(feature = "ring")]
mod ring;
mod security;
mod server;
mod setup;
mod system;
#[cfg(feature = "transactions")]
mod transactions;
mod unary;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Args, Parser, Subcommand, ValueEnum};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Parser)]
#[command(
    name = "althing-bench",
    about = "Benchmark Althing against other systems on this machine"
)]
struct Arguments {
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// Compare with etcd: puts from 1, 64 and 256 clients
    #[command(after_help = "\
Build both first: cargo build --release -p althing-cli -p althing-bench
Example: cargo run --release -p althing-bench -- etcd --rounds 5 -o json > figures.json")]
    Etcd(Plan),
    /// Compare with etcd in full: rates, large values, watches, millions of keys, threads
    #[command(after_help = "Example: cargo xtask bench --parts rates,watchers --rounds 1")]
    Server(server::Options),
    /// Compare the ring with other crates: lookup, replicas, build, add, balance
    #[cfg(feature = "ring")]
    #[command(after_help = "\
Example:
  cargo run --release -p althing-bench --features ring -- ring --plots plots")]
    Ring(ring::Plan),
    /// Compare locks on each engine with the usual ones: uncontended and handover latency
    #[cfg(feature = "locks")]
    #[command(after_help = "\
Example: cargo run --release -p althing-bench --features locks -- locks --engines redis")]
    Locks(locks::Plan),
    /// Compare queues on each engine with its bare client: messages per second
    #[cfg(feature = "queues")]
    #[command(after_help = "\
Example: cargo run --release -p althing-bench --features queues -- queues --engines redis")]
    Queues(queues::Options),
    /// Time a message from its send to an idle consumer's handler, beside a bare durable write
    #[cfg(feature = "queues")]
    #[command(after_help = "\
Example: cargo run --release -p althing-bench --features queues -- delivery --engines redis")]
    Delivery(queues::delivery::Options),
    /// Compare the relay to a Kafka topic, and a consumer of it, with the bare client
    #[cfg(feature = "queues")]
    #[command(after_help = "\
Example: cargo run --release -p althing-bench --features queues -- topic --partitions 12")]
    Topic(queues::topic::Options),
    /// Compare queues on PostgreSQL with River, apalis and graphile-worker; needs Go and Node.js 26
    #[cfg(feature = "queues")]
    #[command(after_help = "\
Example: cargo run --release -p althing-bench --features queues -- queue-peers")]
    QueuePeers(queues::peers::Options),
    /// Time the console's pages with a million keys, a million messages and 1,000 locks
    #[cfg(feature = "console")]
    #[command(after_help = "\
Build both first: cargo build --release -p althing-cli -p althing-bench --features console
Example: target/release/althing-bench console --engines redis --size 100000")]
    Console(console::Options),
    /// Measure jobs: speed-up, survival, growth and cost
    #[cfg(feature = "jobs")]
    #[command(after_help = "\
Example: cargo run --release -p althing-bench --features jobs -- jobs --megabytes 100")]
    Jobs(jobs::Options),
    #[cfg(feature = "jobs")]
    #[command(hide = true)]
    JobWorker(jobs::WorkerOptions),
    #[cfg(feature = "jobs")]
    #[command(hide = true)]
    Fleet(jobs::FleetOptions),
    /// Compare atomic transfers between two PostgreSQL servers with plain commits and serial 2PC
    #[cfg(feature = "transactions")]
    #[command(after_help = "\
Example: cargo run --release -p althing-bench --features transactions -- transactions")]
    Transactions(transactions::Plan),
}

/// Options of the etcd benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Plan {
    /// Numbers of concurrent clients, one measurement each
    #[arg(long, value_delimiter = ',', default_value = "1,64,256",
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: Vec<u32>,
    /// Number of rounds; each round runs every system once
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up of one fifth of that
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Value size in bytes
    #[arg(
        long,
        default_value_t = 256,
        value_parser = clap::value_parser!(u32).range(1..=1_000_000)
    )]
    value_bytes: u32,
    /// Maximum number of connections that the clients share
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=1000))]
    connections: u32,
    #[command(flatten)]
    servers: Servers,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// The systems to compare, and where they store their data.
#[derive(Args, Clone, Debug)]
pub(crate) struct Servers {
    /// Run only one system, and print no ratios
    #[arg(long, value_enum)]
    only: Option<system::Name>,
    /// Path of the althing binary; by default next to this program
    #[arg(long, value_name = "FILE")]
    althing: Option<PathBuf>,
    /// Path of the etcd binary; by default found in PATH
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// Folder for the servers' data; by default next to this program
    #[arg(long, value_name = "FOLDER")]
    data: Option<PathBuf>,
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Medians and ratios
    Table,
    /// Every round, machine-readable
    Json,
}

impl Plan {
    fn measured_duration(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    fn warm_up(&self) -> Duration {
        self.measured_duration() / 5
    }
}

fn main() -> ExitCode {
    let result = match Arguments::parse().benchmark {
        Benchmark::Etcd(plan) => run(&plan),
        Benchmark::Server(options) => server::run(&options),
        #[cfg(feature = "ring")]
        Benchmark::Ring(plan) => ring::run(&plan),
        #[cfg(feature = "locks")]
        Benchmark::Locks(plan) => locks::run(&plan),
        #[cfg(feature = "queues")]
        Benchmark::Queues(options) => queues::run(&options),
        #[cfg(feature = "queues")]
        Benchmark::Delivery(options) => queues::delivery::run(&options),
        #[cfg(feature = "queues")]
        Benchmark::Topic(options) => queues::topic::run(&options),
        #[cfg(feature = "queues")]
        Benchmark::QueuePeers(options) => queues::peers::run(&options),
        #[cfg(feature = "console")]
        Benchmark::Console(options) => console::run(&options),
        #[cfg(feature = "jobs")]
        Benchmark::Jobs(options) => jobs::run(&options),
        #[cfg(feature = "jobs")]
        Benchmark::JobWorker(options) => jobs::work(&options),
        #[cfg(feature = "jobs")]
        Benchmark::Fleet(options) => jobs::run_fleet(&options),
        #[cfg(feature = "transactions")]
        Benchmark::Transactions(plan) => transactions::run(&plan),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Warns unless this binary is in the folder of the fully optimized profile.
fn warn_if_unoptimized() {
    if cfg!(debug_assertions) {
        eprintln!("warning: this build is not optimized; use --release");
    }
}

fn run(plan: &Plan) -> Result<()> {
    let rounds = block_on_interruptibly(compare::run(plan))?;
    match plan.output {
        Output::Table => print!("{}", report::table(plan, &rounds)),
        Output::Json => println!("{}", report::json(plan, &rounds)),
    }
    Ok(())
}

/// Runs a benchmark of servers until it ends or a signal arrives.
fn block_on_interruptibly<T>(benchmark: impl Future<Output = Result<T>>) -> Result<T> {
    warn_if_unoptimized();
    // Use one thread, so that on a small machine the load generator leaves cores to the servers.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let local = tokio::task::LocalSet::new();
    let mut terminate = runtime
        .block_on(async { signal(SignalKind::terminate()) })
        .context("cannot install the SIGTERM handler")?;
    runtime.block_on(local.run_until(async {
        // Cancelling the run drops its cluster, which kills the server processes.
        tokio::select! {
            results = benchmark => results,
            _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; results discarded")),
            _ = terminate.recv() => Err(anyhow::anyhow!("terminated; results discarded")),
        }
    }))
}
