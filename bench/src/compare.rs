//! Runs the benchmark: each round measures each system at each client count.

use std::path::Path;

use anyhow::{Context as _, Result};
use bytes::Bytes;

use crate::Plan;
use crate::cluster::Cluster;
use crate::figures::Figures;
use crate::load::{self, Load, Operation};
use crate::setup::Setup;
use crate::system::{Name, System};

/// All results, and the conditions under which they were measured.
#[derive(Clone, Debug)]
pub(crate) struct Measurements {
    pub(crate) setup: Setup,
    pub(crate) runs: Vec<Run>,
}

/// The result for one system, client count and round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) round: u32,
    pub(crate) system: Name,
    pub(crate) clients: u32,
    pub(crate) figures: Figures,
}

/// Runs the plan and prints progress to stderr.
pub(crate) async fn run(plan: &Plan) -> Result<Measurements> {
    let setup = Setup::new(&plan.servers)?;
    let mut runs = Vec::new();
    for (round, system) in setup.alternate(plan.rounds) {
        let measured = measure_system(plan, round, system, &setup.parent).await;
        runs.extend(measured.with_context(|| format!("round {round}, {}", system.name.text()))?);
    }
    Ok(Measurements { setup, runs })
}

/// Measures one system at every client count on a fresh cluster.
async fn measure_system(
    plan: &Plan,
    round: u32,
    system: &System,
    parent: &Path,
) -> Result<Vec<Run>> {
    let cluster = Cluster::start(system, 3, parent).await?;
    let mut runs = Vec::new();
    for clients in &plan.clients {
        let load = Load {
            prefix: format!("bench/{clients}/"),
            operation: Operation::Put,
            clients: *clients,
            connections: plan.connections,
            value: Bytes::from(vec![b'v'; plan.value_bytes as usize]),
            warm_up: plan.warm_up(),
            measured: plan.measured_duration(),
        };
        let figures = load::run(&cluster, &load).await?;
        eprintln!(
            "round {round}/{}  {:7}  {clients:>4} clients  {:>8.0} puts/s  p50 {:>7.2} ms  \
             p99 {:>7.2} ms",
            plan.rounds,
            system.name.text(),
            figures.per_second,
            figures.p50_ms,
            figures.p99_ms
        );
        runs.push(Run { round, system: system.name, clients: *clients, figures });
    }
    Ok(runs)
}
