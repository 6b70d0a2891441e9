//! Gives commands their time, seed and version, and wakes the machine when that time has come.

use std::time::{Duration, SystemTime};

use althing_core::NodeId;
use althing_state_machine::{Record, Stamp};
use tokio::time::{sleep, timeout};

use crate::StateMachine;
use crate::node_thread::Node;
use crate::runtime::{RequestError, random};

/// The longest sleep, after which a clock that was set is read again.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two ticks. It bounds them for a machine that is always due.
const TICK_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Why a record cannot be proposed now.
pub(crate) enum Obstacle {
    Request(RequestError),
    /// These members do not know the command.
    TooOld(Vec<NodeId>),
}

impl<M: StateMachine> Node<M> {
    /// Returns the stamp of a command that needs `version`.
    pub(crate) async fn stamp(&self, version: u32) -> Result<Stamp, Obstacle> {
        let cluster_version = self.host.roster.lock().cluster_version();
        if cluster_version >= Some(version) {
            return Ok(self.stamp_now(version));
        }

        // A stamp shuts older members out for good, and a refusal must not rest on an old roster.
        self.handle.linearizable_barrier().await.map_err(Obstacle::Request)?;
        let roster = self.host.roster.lock().clone();
        let mut members = self.host.member_ids();
        members.retain(|member| roster.version(*member).is_some_and(|own| own < version));
        if !members.is_empty() && roster.cluster_version() < Some(version) {
            return Err(Obstacle::TooOld(members));
        }
        Ok(self.stamp_now(version))
    }

    /// Proposes a tick whenever this node leads and its machine is due.
    pub(crate) async fn wake_when_due(&self) {
        let mut wake_at = self.host.wake_at.subscribe();
        while let Ok(Some(due)) = wake_at.wait_for(Option::is_some).await.map(|due| *due) {
            let now = self.host.clock.lock().now();
            if let Ok(rest) = due.duration_since(now) {
                let _ = timeout(rest.min(CLOCK_CHECK_INTERVAL), wake_at.changed()).await;
                continue;
            }

            if self.handle.leader() == Some(self.handle.node)
                && let Ok(stamp) = self.stamp(0).await
            {
                // The next round tries again.
                let _ = self.propose(&Record::Tick(stamp)).await;
            }
            sleep(TICK_INTERVAL_MIN).await;
        }
    }

    fn stamp_now(&self, version: u32) -> Stamp {
        let now = self.host.clock.lock().now();
        let time = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
        Stamp { time: time.try_into().unwrap_or(u64::MAX), seed: random(), version }
    }
}
