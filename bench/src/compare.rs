//! Runs the benchmark: each round measures each system at each client count.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use bytes::Bytes;

use crate::Plan;
use crate::cluster::Cluster;
use crate::figures::Figures;
use crate::load::{self, Load};
use crate::system::{Name, System};

/// All results, and the conditions under which they were measured.
#[derive(Clone, Debug)]
pub(crate) struct Measurements {
    pub(crate) systems: Vec<System>,
    pub(crate) runs: Vec<Run>,
    /// The type of the file system that held the servers' data.
    pub(crate) file_system: String,
    /// The one-minute load average before the first round.
    pub(crate) load_before: f64,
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
    let names = match plan.only {
        Some(only) => vec![only],
        None => vec![Name::Althing, Name::Etcd],
    };
    let systems = names.iter().map(|name| System::find(*name, plan)).collect::<Result<Vec<_>>>()?;
    let parent = match &plan.data {
        Some(parent) => parent.clone(),
        None => executable_folder()?,
    };
    let file_system = file_system_type(&parent);
    if matches!(&*file_system, "tmpfs" | "ramfs") {
        eprintln!("warning: {} is in memory, so fsync costs nothing", parent.display());
    }
    let load_before = load_average().unwrap_or(0.0);
    if load_before > 0.5 {
        eprintln!("warning: the machine is busy (load {load_before}), which distorts the results");
    }
    let mut measured = Measurements { systems, runs: Vec::new(), file_system, load_before };
    for round in 1..=plan.rounds {
        // Alternate the order, so that neither system benefits from always running first.
        let mut systems = measured.systems.clone();
        if round % 2 == 0 {
            systems.reverse();
        }
        for system in systems {
            let runs = measure_system(plan, round, &system, &parent).await;
            let name = system.name.text();
            measured.runs.extend(runs.with_context(|| format!("round {round}, {name}"))?);
        }
    }
    Ok(measured)
}

/// Measures one system at every client count on a fresh cluster.
async fn measure_system(
    plan: &Plan,
    round: u32,
    system: &System,
    parent: &Path,
) -> Result<Vec<Run>> {
    let cluster = Cluster::start(system, parent).await?;
    let mut runs = Vec::new();
    for clients in &plan.clients {
        let load = Load {
            prefix: format!("bench/{clients}/"),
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
            figures.puts_per_second,
            figures.p50_ms,
            figures.p99_ms
        );
        runs.push(Run { round, system: system.name, clients: *clients, figures });
    }
    Ok(runs)
}

fn executable_folder() -> Result<PathBuf> {
    let executable = std::env::current_exe().context("cannot find the path of this program")?;
    Ok(executable.parent().unwrap_or_else(|| Path::new(".")).to_owned())
}

fn load_average() -> Option<f64> {
    std::fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()
}

/// Returns the file system type of `path`, taken from the longest matching mount point.
fn file_system_type(path: &Path) -> String {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((Path::new(fields.next()?), fields.next()?))
    });
    let above = mounts.filter(|(mount, _)| path.starts_with(mount));
    above
        .max_by_key(|(mount, _)| mount.as_os_str().len())
        .map_or_else(|| "unknown".to_owned(), |(_, kind)| kind.to_owned())
}
