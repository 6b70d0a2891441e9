//! Closed-loop rates: small puts, reads and large values.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;

use super::results::number;
use super::{Run, bare};
use crate::cluster::Cluster;
use crate::load::{self, Load, Operation};

/// The measure of a rate.
pub(super) const RATE: &str = "requests/s";
/// The size of a small value in bytes.
pub(super) const VALUE_BYTES: usize = 256;
/// Maximum number of connections that the clients share.
pub(super) const CONNECTIONS: u32 = 12;

pub(super) async fn small_requests(run: Run<'_>) -> Result<()> {
    let cluster = Cluster::start(run.system, 3, &run.setup.parent).await?;
    puts_and_reads(run, cluster, &[1, 64, 256, 1024]).await
}

pub(super) async fn clients(mut run: Run<'_>) -> Result<()> {
    let cluster = Cluster::start(run.system, 3, &run.setup.parent).await?;
    let bare = bare::rate(&run.setup.parent, run.duration())?;
    let one =
        load::run(&cluster, &new_load(&run, Operation::Put, 1, VALUE_BYTES)).await?.per_second;
    run.recorder.record("lean, 1 client", &[(RATE, one), ("time, in bare puts", bare / one)]);
    for (case, operation) in
        [("lean, 256 clients", Operation::Put), ("stock, 256 clients", Operation::StockPut)]
    {
        let figures = load::run(&cluster, &new_load(&run, operation, 256, VALUE_BYTES)).await?;
        let cpu = ("CPU µs/request", figures.cpu_per_1000 * 1000.0);
        let own = ("client's CPU µs/request", figures.load_cpu_per_1000 * 1000.0);
        run.recorder.record(case, &[(RATE, figures.per_second), cpu, own]);
    }
    Ok(())
}

pub(super) async fn at_distance(mut run: Run<'_>) -> Result<()> {
    let system = run.system.at_distance(Duration::from_millis(2));
    let cluster = Cluster::start(&system, 3, &run.setup.parent).await?;
    for clients in [1, 256] {
        let load = new_load(&run, Operation::Put, clients, VALUE_BYTES);
        measure(&mut run, &cluster, "put", &load).await?;
    }
    Ok(())
}

pub(super) async fn secure_requests(run: Run<'_>) -> Result<()> {
    let cluster = Cluster::start(&run.system.secured()?, 3, &run.setup.parent).await?;
    puts_and_reads(run, cluster, &[64, 256, 1024]).await
}

async fn puts_and_reads(mut run: Run<'_>, cluster: Cluster, writers: &[u32]) -> Result<()> {
    let puts = writers.iter().map(|clients| ("put", Operation::Put, *clients));
    let reads = [64, 256, 1024].map(|clients| ("read", Operation::Read, clients));
    for (name, operation, clients) in puts.chain(reads) {
        let load = new_load(&run, operation, clients, VALUE_BYTES);
        measure(&mut run, &cluster, name, &load).await?;
    }
    Ok(())
}

pub(super) async fn large_values(mut run: Run<'_>) -> Result<()> {
    for (name, value_bytes, clients) in [("100 KB", 100_000, 16), ("1 MB", 1_000_000, 8)] {
        let cluster = Cluster::start(run.system, 3, &run.setup.parent).await?;
        let load = new_load(&run, Operation::Put, clients, value_bytes);
        measure(&mut run, &cluster, name, &load).await?;
    }
    Ok(())
}

pub(super) async fn lease_reads(mut run: Run<'_>) -> Result<()> {
    for lease in ["off", "on"] {
        let system = run.system.with_flag("--read-lease", lease);
        let cluster = Cluster::start(&system, 3, &run.setup.parent).await?;
        let load = new_load(&run, Operation::Read, 1, VALUE_BYTES);
        measure(&mut run, &cluster, &format!("lease {lease}"), &load).await?;
    }
    Ok(())
}

pub(super) fn new_load(run: &Run<'_>, operation: Operation, clients: u32, bytes: usize) -> Load {
    Load {
        prefix: format!("{operation:?}/{clients}/"),
        operation,
        clients,
        connections: CONNECTIONS,
        value: Bytes::from(vec![b'v'; bytes]),
        warm_up: run.duration() / 5,
        measured: run.duration(),
    }
}

async fn measure(run: &mut Run<'_>, cluster: &Cluster, name: &str, load: &Load) -> Result<()> {
    let figures = load::run(cluster, load).await?;
    let plural = if load.clients == 1 { "" } else { "s" };
    let case = format!("{name}, {} client{plural}", number(load.clients.into()));
    let cpu = ("CPU µs/request", figures.cpu_per_1000 * 1000.0);
    run.recorder.record(&case, &[(RATE, figures.per_second), cpu, ("p99 ms", figures.p99_ms)]);
    Ok(())
}
