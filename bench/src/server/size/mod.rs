//! A store with millions of keys: memory, restarts, range reads, and the impact of long operations.

mod operations;

use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb::RangeRequest;
use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use anyhow::{Result, ensure};
use tokio::time::sleep;

use self::operations::{PREFIX, status};
use super::Run;
use super::probe::{Impact, P99, Probe};
use crate::cluster::Cluster;
use crate::figures::median;
use crate::load::{prefix_range, verify_writes};
use crate::process::resident_bytes_of;
use crate::system::{Name, System};

/// The probe's puts make a snapshot due after five seconds.
const ENTRIES_UNTIL_SNAPSHOT: u64 = 2000;
/// How long each kind of range read is repeated.
const READ_TIME: Duration = Duration::from_secs(1);

/// Fills a cluster of `nodes` nodes with `keys` keys, and measures it.
pub(super) async fn measure(run: Run<'_>, nodes: usize, keys: u64) -> Result<()> {
    let system = run.system;
    let changed = run.options.keys;
    let cluster = Cluster::start(system, nodes, &run.setup.parent).await?;
    let mut store = Store { run, cluster, keys, probe: Probe::default() };
    store.fill().await?;
    store.restart("restart after the fill", system).await?;
    store.measure_quiet().await?;
    store.measure_reads().await?;
    store.measure_backup().await?;
    if system.name == Name::Althing {
        store.measure_snapshots().await?;
        store.restart("restart from a snapshot", system).await?;
    }
    store.measure_compaction(changed).await?;
    store.measure_delete(changed).await?;
    store.verify().await
}

struct Store<'a> {
    run: Run<'a>,
    cluster: Cluster,
    /// The number of keys that the store must have.
    keys: u64,
    probe: Probe,
}

impl Store<'_> {
    async fn fill(&mut self) -> Result<()> {
        let start = Instant::now();
        operations::write_keys(&self.cluster, self.keys).await?;
        let rate = ("keys/s", self.keys as f64 / start.elapsed().as_secs_f64());
        operations::wait_until_idle(&self.cluster, Duration::from_secs(1)).await?;
        self.run.recorder.record("fill", &[rate, self.memory()?]);
        Ok(())
    }

    /// Kills all nodes, and measures the time until each accepts a write again.
    async fn restart(&mut self, case: &str, system: &System) -> Result<()> {
        let start = Instant::now();
        self.cluster.restart(system).await?;
        let time = ("seconds", start.elapsed().as_secs_f64());
        self.verify().await?;
        self.run.recorder.record(case, &[time, self.memory()?]);
        Ok(())
    }

    async fn measure_quiet(&mut self) -> Result<()> {
        self.settle().await?;
        let wait = async {
            let began = Instant::now();
            // In a shorter time, one stall of the disk would decide the percentile.
            sleep(self.run.duration() * 5).await;
            Ok(began)
        };
        let impact = self.probe.during(&self.cluster, wait).await?;
        self.run.recorder.record("quiet", &[(P99, impact.p99_ms)]);
        Ok(())
    }

    async fn measure_reads(&mut self) -> Result<()> {
        let channel = self.cluster.connect(1).await?.remove(0);
        let revision = status(&channel).await?.header.map_or(0, |header| header.revision);
        let mut stub = KvClient::new(channel);
        let all = prefix_range(PREFIX);
        for (case, request) in [
            ("range, limit 1", RangeRequest { limit: 1, ..all.clone() }),
            ("range, count only", RangeRequest { count_only: true, ..all.clone() }),
            (
                "range, limit 500, old revision",
                RangeRequest { limit: 500, revision: revision - 100, ..all },
            ),
        ] {
            let start = Instant::now();
            let mut times_ms = Vec::new();
            while start.elapsed() < READ_TIME {
                let sent = Instant::now();
                let response = stub.range(request.clone()).await?.into_inner();
                times_ms.push(sent.elapsed().as_secs_f64() * 1000.0);
                let found = (response.count.cast_unsigned(), response.kvs.len() as i64);
                ensure!(found == (self.keys, request.limit), "{case} returned {found:?}");
            }
            self.run.recorder.record(case, &[("p50 ms", median(times_ms))]);
        }
        Ok(())
    }

    async fn measure_backup(&mut self) -> Result<()> {
        // A backup is so short that one stall of the disk can decide its percentile.
        for _ in 0..self.run.options.rounds {
            let impact =
                self.probe.during(&self.cluster, operations::back_up(&self.cluster)).await?;
            self.record("backup", impact, &[]);
        }
        Ok(())
    }

    async fn measure_compaction(&mut self, versions: u64) -> Result<()> {
        operations::write_keys(&self.cluster, versions).await?;
        self.settle().await?;
        let impact = self.probe.during(&self.cluster, operations::compact(&self.cluster)).await?;
        self.record("compaction", impact, &[]);
        Ok(())
    }

    async fn measure_snapshots(&mut self) -> Result<()> {
        let entries = operations::entries_since_snapshot(&self.cluster).await?;
        let system =
            self.run.system.with_flag("--snapshot-entries", entries + ENTRIES_UNTIL_SNAPSHOT);
        self.cluster.restart(&system).await?;
        self.settle().await?;
        let mut concurrent = 0;
        let snapshots = operations::watch_snapshots(&self.cluster, &mut concurrent);
        let impact = self.probe.during(&self.cluster, snapshots).await?;
        self.record("snapshots", impact, &[("nodes saving together", concurrent as f64)]);
        Ok(())
    }

    async fn measure_delete(&mut self, keys: u64) -> Result<()> {
        let channel = self.cluster.connect(1).await?.remove(0);
        let term = status(&channel).await?.raft_term;
        let impact =
            self.probe.during(&self.cluster, operations::delete(&self.cluster, keys)).await?;
        self.keys -= keys;
        let terms = status(&channel).await?.raft_term - term;
        self.record("delete", impact, &[("new leaderships", terms as f64)]);
        Ok(())
    }

    /// Waits for the after-effects of the previous step. The disk of a virtual machine can stall
    /// for many seconds after gigabytes were written, or were freed by a killed process.
    async fn settle(&self) -> Result<()> {
        let time = self.run.duration() * 2 + Duration::from_micros(2 * self.keys);
        operations::wait_until_idle(&self.cluster, time).await
    }

    fn record(&mut self, case: &str, impact: Impact, more: &[(&'static str, f64)]) {
        let mut measures = vec![(P99, impact.p99_ms), ("seconds", impact.seconds)];
        measures.extend((impact.failed > 0).then_some(("failed puts", impact.failed.into())));
        self.run.recorder.record(case, &[&measures, more].concat());
    }

    /// Returns the resident memory of the largest node.
    fn memory(&self) -> Result<(&'static str, f64)> {
        let sizes =
            self.cluster.process_ids().map(resident_bytes_of).collect::<Result<Vec<_>>>()?;
        Ok(("memory, bytes/key", sizes.into_iter().max().unwrap_or(0) as f64 / self.keys as f64))
    }

    /// Checks that every node has all acknowledged writes.
    async fn verify(&self) -> Result<()> {
        if self.keys > 0 {
            for channel in self.cluster.connect_to_each().await? {
                verify_writes(&channel, PREFIX, &operations::value(), self.keys).await?;
            }
        }
        self.probe.verify(&self.cluster).await
    }
}
