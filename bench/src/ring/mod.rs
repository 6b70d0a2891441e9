//! Ring benchmark: Althing's ring compared with other consistent-hashing crates.
//!
//! All implementations get the same keys and, if they have virtual nodes, 160 per node. Each runs
//! once per round, pinned to one core. The main results are ratios to the *bound*, measured in the
//! same rounds: hashing the key plus one load from a table that fits in the L2 cache.

mod balance;
mod contestant;
mod curve;
mod peers;
mod pin;
mod plot;
mod report;
mod speed;
mod strings;
mod update;

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};

/// Options of the ring benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Plan {
    /// Node counts, one column each
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000,10000",
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    nodes: Vec<u32>,
    /// Number of rounds; each round runs every implementation once
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Run only the implementations whose name contains this text, and the bound
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// CPU core to pin the benchmark to
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1023))]
    core: u32,
    /// Measure speed only, not balance
    #[arg(long)]
    speed_only: bool,
    /// Folder to write the SVG plots to
    #[arg(long, value_name = "FOLDER")]
    plots: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Medians and ratios
    Table,
    /// One line per result
    Csv,
    /// The same results as JSON
    Json,
}

/// One result: a measure, for one implementation and node count.
#[derive(Clone, Debug)]
struct Figure {
    measure: &'static str,
    unit: &'static str,
    contestant: &'static str,
    nodes: u32,
    value: f64,
}

pub(crate) fn run(plan: &Plan) -> Result<()> {
    crate::warn_if_unoptimized();
    if !pin::to_core(plan.core) {
        eprintln!("warning: cannot pin to core {}, so the results are noisier", plan.core);
    }
    let mut figures = Vec::new();
    for &nodes in &plan.nodes {
        eprintln!("{nodes} nodes");
        figures.extend(speed::measure(plan, nodes));
        figures.extend(strings::measure(plan, nodes));
        figures.extend(update::measure(plan, nodes));
        if !plan.speed_only {
            figures.extend(balance::measure(plan, nodes));
        }
    }
    let curve = if plan.speed_only { Vec::new() } else { curve::measure() };
    match plan.output {
        Output::Table => print!("{}", report::table(plan, &figures, &curve)),
        Output::Csv => print!("{}", report::csv(&figures)),
        Output::Json => println!("{}", report::json(&figures, &curve)),
    }
    if let Some(folder) = &plan.plots {
        plot::write(folder, &figures, &curve)
            .with_context(|| format!("cannot write to {}", folder.display()))?;
    }
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        count if count % 2 == 1 => values[count / 2],
        count => f64::midpoint(values[count / 2 - 1], values[count / 2]),
    }
}
