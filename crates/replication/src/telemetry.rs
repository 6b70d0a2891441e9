//! Passes a node's figures to the program's recorder of the crate `metrics`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use metrics::{Label, counter, gauge};
use tokio::time::sleep;

use crate::StateMachine;
use crate::node_thread::Node;

const INTERVAL: Duration = Duration::from_secs(1);
const COUNTERS: usize = 4;

impl<M: StateMachine> Node<M> {
    /// A recorder can be installed after the node has started, so each round looks it up.
    pub(crate) async fn publish_metrics(&self) {
        let names = &self.settings.names;
        let labels = [
            ("machine", &names.machine),
            ("cluster", &names.cluster),
            ("member", &self.settings.name),
        ];
        let labels = labels.map(|(key, value)| Label::new(key, value.clone()));

        let gauge = |name| gauge!(format!("althing.replication.{name}"), labels.iter());
        let counter = |name| counter!(format!("althing.replication.{name}"), labels.iter());
        // A stopped node must not show as a leader.
        scopeguard::defer!(self.gauges().into_iter().for_each(|(name, _)| gauge(name).set(0)));

        // A node that is opened again counts from zero, and its recorder does not.
        let mut reported = [0; COUNTERS];
        loop {
            for (name, value) in self.gauges() {
                gauge(name).set(value as f64);
            }
            for ((name, value), before) in self.counters().into_iter().zip(&mut reported) {
                counter(name).increment(value.saturating_sub(std::mem::replace(before, value)));
            }
            counter("applied").absolute(self.handle.applied().0);
            sleep(INTERVAL).await;
        }
    }

    fn gauges(&self) -> [(&'static str, u64); 8] {
        let Self { handle, host, .. } = self;
        let members = host.member_ids();
        [
            ("has_leader", handle.has_leader().into()),
            ("is_leader", (handle.leader() == Some(handle.node)).into()),
            ("unreachable", members.iter().filter(|it| self.is_unreachable(**it)).count() as u64),
            ("diverged", host.divergence_index(handle.node).is_some().into()),
            ("unapplied", handle.commit().0.saturating_sub(handle.applied().0)),
            ("proposals.pending", handle.metrics().proposals_pending.get().unsigned_abs()),
            ("snapshot.bytes", host.size_bytes.load(Ordering::Relaxed)),
            ("snapshot.failing", host.snapshot_error.lock().is_some().into()),
        ]
    }

    fn counters(&self) -> [(&'static str, u64); COUNTERS] {
        let measured = self.handle.metrics();
        [
            ("leader_changes", measured.leader_changes_seen.get()),
            ("proposals.failed", measured.proposals_failed.get()),
            ("syncs", measured.wal_fsync.buckets().iter().map(|(_, count)| count).sum()),
            ("sync_microseconds", (measured.wal_fsync.sum() * 1e6) as u64),
        ]
    }
}
