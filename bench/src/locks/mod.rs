//! Lock benchmark: uncontended and handover latency on each engine, compared with the usual lock
//! for that engine.

mod contestant;
mod measure;
mod peers;

use std::path::PathBuf;

use althing_conformance::{Deployment, servers};
use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};
use comfy_table::Table;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::latency::LatencyStats;
use crate::{Output, warn_if_unoptimized};
use contestant::Contestant;
use measure::Load;

/// Options of the lock benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Plan {
    /// Engines to measure
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "redis,postgres,advisory,mysql,sqlite,etcd,zookeeper"
    )]
    engines: Vec<Engine>,
    /// Numbers of waiters, one measurement each; 0 is an uncontended lock
    #[arg(long, value_delimiter = ',', default_value = "0,1,10,100,1000",
          value_parser = clap::value_parser!(u32).range(0..=2000))]
    waiters: Vec<u32>,
    /// Number of rounds; each round runs every implementation once
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds per run
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Python interpreter with the packages `redis` and `kazoo`, whose locks are compared
    #[arg(long, value_name = "FILE", default_value = "python3")]
    python: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// An engine to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    Redis,
    Postgres,
    /// PostgreSQL with `mode=advisory`
    Advisory,
    Mysql,
    Sqlite,
    Etcd,
    Zookeeper,
}

/// The result for one engine, implementation and number of waiters.
#[derive(Clone, Debug)]
struct Run {
    engine: Engine,
    contestant: &'static str,
    waiters: u32,
    figures: LatencyStats,
}

pub(crate) fn run(plan: &Plan) -> Result<()> {
    warn_if_unoptimized();
    let runtimes = measure::runtimes()?;
    let mut runs = Vec::new();
    for engine in &plan.engines {
        let Some(deployment) = engine.start() else { continue };
        let contestants = engine.contestants(&deployment, plan, &runtimes)?;
        for waiters in &plan.waiters {
            let load = Load { waiters: *waiters, seconds: plan.seconds };
            // Interleave the implementations, so that changes in machine load affect all of them.
            let mut figures = vec![Vec::new(); contestants.len()];
            for round in 0..plan.rounds {
                // Alternate the order, because background work left by one run slows down the next.
                let mut turns: Vec<_> = contestants.iter().zip(&mut figures).collect();
                if round % 2 == 1 {
                    turns.reverse();
                }
                for (contestant, figures) in turns {
                    figures.extend(contestant.run(load, &runtimes)?);
                }
            }
            for (contestant, figures) in contestants.iter().zip(&figures) {
                if let Some(figures) = LatencyStats::median(figures) {
                    eprintln!("{engine:?}, {waiters} waiting, {}: {figures:?}", contestant.name());
                    let contestant = contestant.name();
                    runs.push(Run { engine: *engine, contestant, waiters: *waiters, figures });
                }
            }
        }
    }
    match plan.output {
        Output::Table => print!("{}", table(&runs)),
        Output::Json => println!("{}", json(&runs)),
    }
    Ok(())
}

impl Engine {
    fn start(self) -> Option<Deployment> {
        match self {
            Self::Redis => servers::redis(),
            Self::Postgres => servers::postgres(),
            // Each plain advisory lock uses a connection, and a closed connection lingers briefly.
            Self::Advisory => servers::postgres_with(&["max_connections=500"]),
            Self::Mysql => servers::mysql(),
            Self::Sqlite => servers::sqlite(),
            Self::Etcd => servers::etcd(),
            Self::Zookeeper => servers::zookeeper(),
        }
    }

    /// Returns Althing's lock first, then the alternatives.
    fn contestants(
        self,
        deployment: &Deployment,
        plan: &Plan,
        runtimes: &[Runtime],
    ) -> Result<Vec<Contestant>> {
        let url = deployment.url();
        let mode = if self == Self::Advisory { "?mode=advisory" } else { "" };
        let ours = Contestant::ours(&format!("{url}{mode}"), runtimes);
        let ours = ours.context("cannot connect Althing's client")?;
        let python = |library| Contestant::python(&plan.python, library, &deployment.addresses());
        Ok(match self {
            Self::Redis => vec![ours, python("redis-py")],
            Self::Zookeeper => vec![ours, python("kazoo")],
            Self::Advisory => vec![ours, Contestant::advisory(&url)],
            Self::Etcd => vec![ours, Contestant::lock_service(&deployment.addresses(), runtimes)?],
            Self::Postgres | Self::Mysql | Self::Sqlite => vec![ours],
        })
    }
}

fn table(runs: &[Run]) -> String {
    let mut table = Table::new();
    table.set_header(["ENGINE", "WAITERS", "LOCK", "PER SECOND", "P50 US", "P99 US"]);
    for run in runs {
        let LatencyStats { per_second, p50_us, p99_us } = run.figures;
        table.add_row([
            format!("{:?}", run.engine).to_lowercase(),
            run.waiters.to_string(),
            run.contestant.to_owned(),
            format!("{per_second:.0}"),
            format!("{p50_us:.0}"),
            format!("{p99_us:.0}"),
        ]);
    }
    crate::report::align(table, &[0, 2])
}

fn json(runs: &[Run]) -> Value {
    let run = |run: &Run| {
        let LatencyStats { per_second, p50_us, p99_us } = run.figures;
        json!({
            "engine": format!("{:?}", run.engine).to_lowercase(),
            "waiters": run.waiters,
            "lock": run.contestant,
            "per_second": per_second,
            "p50_us": p50_us,
            "p99_us": p99_us,
        })
    };
    runs.iter().map(run).collect()
}
