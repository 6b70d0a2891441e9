//! The CPU time of each thread per put, which bounds the rate on a machine with enough cores.

use std::collections::BTreeMap;

use anyhow::Result;

use super::Run;
use super::rates::{VALUE_BYTES, new_load};
use crate::cluster::Cluster;
use crate::load::{self, Operation, count_keys};
use crate::process::threads_of;

/// The number of client threads that a node chooses on six cores.
const CLIENT_THREADS: u32 = 4;

pub(super) async fn measure(mut run: Run<'_>) -> Result<()> {
    let system = run.system.with_flag("--client-threads", CLIENT_THREADS);
    let cluster = Cluster::start(&system, 3, &run.setup.parent).await?;
    let load = new_load(&run, Operation::Put, 1024, VALUE_BYTES);
    let before = all_threads(&cluster)?;
    load::run(&cluster, &load).await?;
    let puts = count_keys(&cluster.connect(1).await?[0], &load.prefix).await?;
    let mut busiest = BTreeMap::new();
    for (id, (name, seconds)) in all_threads(&cluster)? {
        let seconds = seconds - before.get(&id).map_or(0.0, |(_, seconds)| *seconds);
        let maximum = busiest.entry(role(&name)).or_insert(0.0_f64);
        *maximum = maximum.max(seconds / puts as f64);
    }
    for role in ["consensus thread", "log thread", "client thread"] {
        let seconds = busiest.get(role).copied().unwrap_or_default();
        run.recorder
            .record(role, &[("CPU µs/put", seconds * 1e6), ("bound, puts/s", 1.0 / seconds)]);
    }
    Ok(())
}

fn all_threads(cluster: &Cluster) -> Result<BTreeMap<String, (String, f64)>> {
    let processes = cluster.process_ids().map(threads_of).collect::<Result<Vec<_>>>()?;
    Ok(processes.into_iter().flatten().collect())
}

fn role(thread_name: &str) -> &'static str {
    match thread_name {
        "althing-log" => "log thread",
        "althing-client" => "client thread",
        // The consensus thread is named after its node.
        name if name.starts_with("althing-n") => "consensus thread",
        _ => "other",
    }
}
