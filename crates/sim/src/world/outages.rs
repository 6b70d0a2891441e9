//! Injects outages (crashes, pauses, partitions, and slow, full or failing disks) and ends the
//! fault phase.

use std::time::Duration;

use althing_core::Time;

use super::{Phase, World};
use crate::coverage::Mark;
use crate::disk::{CrashKind, DiskFault};
use crate::network::{Cut, NetworkConditions};
use crate::profile::{Outage, pick_weighted};
use crate::shared::Event;
use crate::{Fault, Protocol};

impl<P: Protocol> World<P> {
    /// Draws and injects one outage, and schedules the next.
    pub(super) fn inject_outage(&mut self) {
        if self.phase != Phase::Injecting {
            return;
        }
        let faults = &self.shared.profile.outages;
        let next = faults.mean_interval;
        if let Some(kind) = pick_weighted(&mut self.outage_random, &faults.weights) {
            let victim = self.draw_victim();
            let what = || format!("{kind:?} at n{}", victim + 1);
            if self.shared.should_inject(kind.fault(), what) {
                self.apply_outage(kind, victim);
            }
        }
        let at = self.shared.now + self.outage_random.duration(Duration::ZERO, next * 2);
        self.shared.queue.push(at, Event::InjectOutage);
    }

    fn draw_victim(&mut self) -> usize {
        let at_leader = self.shared.profile.outages.at_leader;
        let leader = self.leader();
        match leader {
            Some(leader) if self.outage_random.chance(at_leader) => leader,
            _ => {
                let anyone = self.outage_random.below(self.nodes.len() as u64) as usize;
                self.redirect_to_member(anyone)
            }
        }
    }

    fn apply_outage(&mut self, kind: Outage, victim: usize) {
        let count = self.nodes.len();
        self.shared.log_to_timeline(victim, || format!("fault injected: {kind:?}"));
        match kind {
            Outage::PowerLoss => self.inject_crash(victim, CrashKind::PowerLoss),
            Outage::ProcessDeath => self.inject_crash(victim, CrashKind::Process),
            Outage::PowerLossOfAll => {
                self.shared.mark(Mark::PowerLossOfAll);
                for node in 0..count {
                    self.inject_crash(node, CrashKind::PowerLoss);
                }
            }
            Outage::Pause => {
                self.shared.mark(Mark::Pause);
                self.nodes[victim].backlog.get_or_insert_default();
                let at = self.draw_outage_end();
                self.shared.queue.push(at, Event::Resume { node: victim });
            }
            Outage::Isolation => {
                let side: Vec<bool> = (0..count).map(|node| node == victim).collect();
                self.partition(Cut::between(&side));
            }
            Outage::InboundCut => self.partition(Cut::inbound(count, victim)),
            Outage::OutboundCut => self.partition(Cut::outbound(count, victim)),
            Outage::RandomSplit => {
                let side: Vec<bool> = (0..count).map(|_| self.outage_random.chance(0.5)).collect();
                self.partition(Cut::between(&side));
            }
            Outage::RandomLinkCuts => {
                let cut = self.draw_link_cuts(victim);
                self.partition(cut);
            }
            Outage::SlowDisk => {
                self.shared.mark(Mark::SlowDisk);
                // Slow down only the log in half of the cases, so that snapshots can overtake it.
                self.shared.is_slow[victim] = [true, self.outage_random.chance(0.5)];
                let at = self.draw_outage_end();
                self.shared.queue.push(at, Event::DiskRecovered { node: victim });
            }
            Outage::DiskFull => {
                let after = self.outage_random.below(20_000);
                self.inject_disk_fault(victim, DiskFault::Full { after });
            }
            Outage::DiskError => {
                let after = u32::try_from(self.outage_random.below(12)).unwrap_or(0);
                self.inject_disk_fault(victim, DiskFault::IoError { after });
            }
        }
    }

    /// Draws the links to cut. Runs that stress lease promises cut only the links between the
    /// victim and the leader.
    fn draw_link_cuts(&mut self, victim: usize) -> Cut {
        let leader = self.leader();
        match leader
            .filter(|leader| *leader != victim && self.shared.profile.lease_toggle_rate > 0.0)
        {
            Some(leader) => Cut(vec![(leader, victim), (victim, leader)]),
            None => Cut::random_links(self.nodes.len(), &mut self.outage_random),
        }
    }

    fn inject_disk_fault(&mut self, victim: usize, fault: DiskFault) {
        self.nodes[victim].disk.set_fault(Some(fault));
        let at = self.draw_outage_end();
        self.shared.queue.push(at, Event::DiskRecovered { node: victim });
    }

    fn partition(&mut self, cut: Cut) {
        let mark = if cut.is_symmetric() { Mark::Partition } else { Mark::PartitionOneWay };
        self.shared.mark(mark);
        self.shared.network.cut(&cut);
        let at = self.draw_outage_end();
        self.shared.queue.push(at, Event::HealPartition(cut));
    }

    /// Draws the end time of an outage that starts now.
    fn draw_outage_end(&mut self) -> Time {
        let (least, most) = self.shared.profile.outages.duration;
        self.shared.now + self.outage_random.duration(least, most)
    }

    /// Ends the fault phase and starts the recovery phase. A minority may stay down.
    pub(super) fn end_faults(&mut self) {
        self.shared.network.heal_all();
        self.shared.network.conditions = NetworkConditions::HEALTHY;
        self.shared.profile.timing.write = (Duration::from_micros(100), Duration::from_millis(2));
        self.shared.profile.outages.crash_at_step = 0.0;
        self.shared.profile.outages.crash_at_write = 0.0;
        self.shared.profile.outages.crash_at_promise = 0.0;
        self.end_degradations();
        self.finish_upgrade();
        self.maybe_leave_minority_down();
        let clock = self.history_clock;
        self.phase = Phase::Recovering { since: clock, wrote: None };
        for node in 0..self.nodes.len() {
            self.nodes[node].disk.set_fault(None);
            self.shared.is_slow[node] = [false; 2];
            self.resume(node);
            let incarnation = self.nodes[node].incarnation;
            let soon = self.shared.now + Duration::from_millis(1);
            self.shared.queue.push(soon, Event::Restart { node, incarnation });
        }
        self.shared.queue.push(self.shared.now, Event::CheckConvergence);
    }

    fn maybe_leave_minority_down(&mut self) {
        if !self.outage_random.chance(0.25) {
            return;
        }
        if !self.shared.should_inject(Fault::MinorityDown, || "a minority".into()) {
            return;
        }
        self.shared.mark(Mark::MinorityLeftDown);
        let minority = (self.nodes.len() as u64 - 1) / 2;
        for _ in 0..=self.outage_random.below(minority) {
            let node = self.outage_random.below(self.nodes.len() as u64) as usize;
            if self.can_tolerate_loss_of(node) {
                self.nodes[node].is_permanently_down = true;
                self.inject_crash(node, CrashKind::PowerLoss);
            }
        }
    }
}
