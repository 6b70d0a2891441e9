//! Injects outages (crashes, pauses, partitions, and slow, full or failing disks) and ends the
//! fault phase.

use std::time::Duration;

use althing_core::Time;

use super::{Stage, World};
use crate::coverage::Mark;
use crate::disk::{Ending, Trouble};
use crate::network::{Cut, Weather};
use crate::profile::{Kind, pick_weighted};
use crate::shared::Event;
use crate::{Fault, Protocol};

impl<P: Protocol> World<P> {
    /// Draws and injects one outage, and schedules the next.
    pub(super) fn strike(&mut self) {
        if self.stage != Stage::Stormy {
            return;
        }
        let faults = &self.shared.profile.faults;
        let next = faults.pause_between;
        if let Some(kind) = pick_weighted(&mut self.fate, &faults.weights) {
            let victim = self.victim();
            let what = || format!("{kind:?} at n{}", victim + 1);
            if self.shared.befalls(kind.fault(), what) {
                self.bring(kind, victim);
            }
        }
        let at = self.shared.now + self.fate.duration(Duration::ZERO, next * 2);
        self.shared.queue.push(at, Event::Fault);
    }

    fn victim(&mut self) -> usize {
        let at_leader = self.shared.profile.faults.at_leader;
        let leader = self.leader();
        match leader {
            Some(leader) if self.fate.chance(at_leader) => leader,
            _ => {
                let anyone = self.fate.below(self.nodes.len() as u64) as usize;
                self.among_members(anyone)
            }
        }
    }

    fn bring(&mut self, kind: Kind, victim: usize) {
        let count = self.nodes.len();
        self.shared.note(victim, || format!("fault injected: {kind:?}"));
        match kind {
            Kind::PowerLoss => self.kill(victim, Ending::Power),
            Kind::ProcessDeath => self.kill(victim, Ending::Process),
            Kind::PowerLossOfAll => {
                self.shared.mark(Mark::PowerLossOfAll);
                for node in 0..count {
                    self.kill(node, Ending::Power);
                }
            }
            Kind::Pause => {
                self.shared.mark(Mark::Pause);
                self.nodes[victim].backlog.get_or_insert_default();
                let at = self.until();
                self.shared.queue.push(at, Event::Resume { node: victim });
            }
            Kind::Isolation => {
                let side: Vec<bool> = (0..count).map(|node| node == victim).collect();
                self.part(Cut::between(&side));
            }
            Kind::Deafness => self.part(Cut::inbound(count, victim)),
            Kind::Muteness => self.part(Cut::outbound(count, victim)),
            Kind::Halves => {
                let side: Vec<bool> = (0..count).map(|_| self.fate.chance(0.5)).collect();
                self.part(Cut::between(&side));
            }
            Kind::Tangle => {
                let cut = self.tangle(victim);
                self.part(cut);
            }
            Kind::SlowDisk => {
                self.shared.mark(Mark::SlowDisk);
                // Slow down only the log in half of the cases, so that snapshots can overtake it.
                self.shared.is_slow[victim] = [true, self.fate.chance(0.5)];
                let at = self.until();
                self.shared.queue.push(at, Event::DiskWell { node: victim });
            }
            Kind::DiskFull => {
                let after = self.fate.below(20_000);
                self.trouble(victim, Trouble::Full { after });
            }
            Kind::DiskFails => {
                let after = u32::try_from(self.fate.below(12)).unwrap_or(0);
                self.trouble(victim, Trouble::Fails { after });
            }
        }
    }

    /// Draws the links to cut. Runs that stress lease promises cut only the links between the
    /// victim and the leader.
    fn tangle(&mut self, victim: usize) -> Cut {
        let leader = self.leader();
        match leader.filter(|leader| *leader != victim && self.shared.profile.lapses > 0.0) {
            Some(leader) => Cut(vec![(leader, victim), (victim, leader)]),
            None => Cut::any(self.nodes.len(), &mut self.fate),
        }
    }

    fn trouble(&mut self, victim: usize, trouble: Trouble) {
        self.nodes[victim].disk.set_trouble(Some(trouble));
        let at = self.until();
        self.shared.queue.push(at, Event::DiskWell { node: victim });
    }

    fn part(&mut self, cut: Cut) {
        let mark = if cut.is_symmetric() { Mark::Partition } else { Mark::PartitionOneWay };
        self.shared.mark(mark);
        self.shared.network.cut(&cut);
        let at = self.until();
        self.shared.queue.push(at, Event::Mend(cut));
    }

    /// Draws the end time of an outage that starts now.
    fn until(&mut self) -> Time {
        let (least, most) = self.shared.profile.faults.lasting;
        self.shared.now + self.fate.duration(least, most)
    }

    /// Ends the fault phase and starts the recovery phase. A minority may stay down.
    pub(super) fn calm(&mut self) {
        self.shared.network.mend_all();
        self.shared.network.weather = Weather::FAIR;
        self.shared.profile.timing.write = (Duration::from_micros(100), Duration::from_millis(2));
        self.shared.profile.faults.death_at_step = 0.0;
        self.shared.profile.faults.death_at_write = 0.0;
        self.shared.profile.faults.death_at_promise = 0.0;
        self.restart_damaged();
        self.finish_upgrade();
        self.leave_some_down();
        let clock = self.moments;
        self.stage = Stage::Calm { since: clock, wrote: None };
        for node in 0..self.nodes.len() {
            self.nodes[node].disk.set_trouble(None);
            self.shared.is_slow[node] = [false; 2];
            self.resume(node);
            let life = self.nodes[node].life;
            let soon = self.shared.now + Duration::from_millis(1);
            self.shared.queue.push(soon, Event::Restart { node, life });
        }
        self.shared.queue.push(self.shared.now, Event::Look);
    }

    fn leave_some_down(&mut self) {
        if !self.fate.chance(0.25) {
            return;
        }
        if !self.shared.befalls(Fault::MinorityDown, || "a minority".into()) {
            return;
        }
        self.shared.mark(Mark::MinorityLeftDown);
        let minority = (self.nodes.len() as u64 - 1) / 2;
        for _ in 0..=self.fate.below(minority) {
            let node = self.fate.below(self.nodes.len() as u64) as usize;
            if self.can_miss(node) {
                self.nodes[node].is_left_down = true;
                self.kill(node, Ending::Power);
            }
        }
    }
}
