//! Simulates a rolling upgrade between two incompatible versions.

use std::time::Duration;

use althing_core::Random;

use super::{Phase, World};
use crate::coverage::Mark;
use crate::disk::CrashKind;
use crate::shared::Event;
use crate::{Fault, Protocol};

/// Nodes with different versions never exchange messages, so no version has to understand another.
/// During an upgrade either side may hold a quorum. After the last node is upgraded, all form one
/// cluster again.
impl<P: Protocol> World<P> {
    /// Enables a rolling upgrade in an eighth of all runs.
    pub(crate) fn maybe_enable_upgrades(&mut self, mut random: Random) {
        if random.chance(0.125) {
            let soon = random.duration(Duration::ZERO, self.upgrade_pause_max());
            self.shared.queue.push(self.shared.now + soon, Event::Upgrade);
            self.upgrade_random = Some(random);
        }
    }

    /// Restarts a random old node with the newer version, and schedules the next.
    pub(super) fn upgrade_random_node(&mut self) {
        let pause_max = self.upgrade_pause_max();
        let old: Vec<usize> =
            (0..self.nodes.len()).filter(|node| !self.nodes[*node].is_upgraded).collect();
        let Some(random) = &mut self.upgrade_random else { return };
        if self.phase != Phase::Injecting || old.is_empty() {
            return;
        }
        let node = old[random.below(old.len() as u64) as usize];
        let pause = random.duration(Duration::ZERO, pause_max);
        if self.shared.should_inject(Fault::MixedVersions, || format!("n{} is upgraded", node + 1))
        {
            self.upgrade_node(node);
        }
        self.shared.queue.push(self.shared.now + pause, Event::Upgrade);
    }

    /// Upgrades the remaining nodes if an upgrade has started.
    pub(super) fn finish_upgrade(&mut self) {
        if self.nodes.iter().any(|node| node.is_upgraded) {
            for node in 0..self.nodes.len() {
                if !self.nodes[node].is_upgraded {
                    self.upgrade_node(node);
                }
            }
        }
    }

    fn upgrade_node(&mut self, node: usize) {
        self.shared.log_to_timeline(node, || "stops for an upgrade".into());
        self.shared.mark(Mark::Upgrade);
        self.crash(node, CrashKind::Process);
        self.nodes[node].is_upgraded = true;
    }

    /// Returns the maximum time between two node upgrades. The previous node may still be down.
    fn upgrade_pause_max(&self) -> Duration {
        self.shared.profile.timing.election_timeout * 8
    }

    /// Returns whether both nodes run the same version.
    pub(super) fn check_same_version(&mut self, from: usize, to: usize) -> bool {
        let is_same = self.nodes[from].is_upgraded == self.nodes[to].is_upgraded;
        if !is_same {
            self.shared.mark(Mark::VersionRefused);
        }
        is_same
    }
}
