use std::time::Duration;

use althing_consensus::Replica as _;
use althing_core::{Index, Random};
use althing_storage::{PeerPositions, Store};

use super::{Stage, World};
use crate::coverage::Mark;
use crate::disk::{Ending, SimDisk};
use crate::invariants::Invariant;
use crate::shared::Event;
use crate::{Fault, Protocol, ServerBug};

/// Whoever copies a disk while its node runs, and puts the copy back later.
pub(super) struct Copier {
    random: Random,
    copied: Option<Copied>,
}

/// A disk as it once was.
struct Copied {
    node: usize,
    disk: SimDisk,
    /// The log on it ends here, or before.
    last: Index,
}

/// What members tell each other of what they hold, and what that is good for.
impl<P: Protocol> World<P> {
    /// Makes ready for somebody who copies disks, in an eighth of all lives. The members stay in
    /// those: who was added since the copy was made cannot know what its node held before.
    pub(crate) fn expect_copies(&mut self, mut random: Random) {
        if random.chance(0.125) && self.shared.profile.change.is_none() {
            self.copier = Some(Copier { random, copied: None });
            let soon = self.shared.profile.timing.election_timeout;
            self.shared.queue.push(self.shared.now + soon, Event::Copy);
        }
    }

    /// The members say what they hold, and somebody makes a copy or puts it back.
    pub(super) fn copy(&mut self) {
        let Some(mut copier) = self.copier.take() else { return };
        if self.stage == Stage::Stormy {
            self.tell_holdings();
            match copier.copied.take() {
                None => copier.copied = self.copy_any(&mut copier.random),
                Some(copied) if copier.random.chance(0.2) => {
                    copier.copied = self.put_back(copied);
                }
                copied => copier.copied = copied,
            }
            let pause = self.shared.profile.timing.election_timeout;
            let at = self.shared.now + copier.random.duration(Duration::ZERO, pause * 2);
            self.shared.queue.push(at, Event::Copy);
        }
        self.copier = Some(copier);
    }

    /// Everybody who can be reached hears from everybody else how much of the log that holds.
    fn tell_holdings(&mut self) {
        let tells_all = self.shared.has(ServerBug::TellsUndurable);
        let held: Vec<Option<Index>> = (self.nodes.iter())
            .map(|node| {
                let status = node.server().filter(|_| node.backlog.is_none())?.replica().status();
                Some(if tells_all { status.last.index } else { status.durable.min(status.commit) })
            })
            .collect();
        for (to, listener) in self.nodes.iter().enumerate() {
            if held[to].is_none() {
                continue;
            }
            let mut peer_positions = peer_positions(&listener.disk);
            let mut is_news = false;
            for (from, held) in held.iter().enumerate() {
                if let Some(held) = held.filter(|_| self.shared.network.leads(from, to)) {
                    is_news |= peer_positions.record(self.shared.ids[from], held);
                }
            }
            if is_news {
                // If that fails, it will be told again.
                let _ = Store::save_peer_positions(&listener.disk, &peer_positions);
            }
        }
    }

    fn copy_any(&mut self, random: &mut Random) -> Option<Copied> {
        let node = random.below(self.nodes.len() as u64) as usize;
        let last = self.nodes[node].server()?.replica().status().last.index;
        self.shared.note(node, || format!("has its disk copied, with a log up to {last} at most"));
        Some(Copied { node, disk: self.nodes[node].disk.copy(random.fork()), last })
    }

    /// Puts the copy in the place of what is there, if the cluster can do without the node, and if
    /// all others have heard since that it held more. Who has not cannot tell.
    fn put_back(&mut self, copied: Copied) -> Option<Copied> {
        let Copied { node, last, .. } = copied;
        let mut others = self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        let id = self.shared.ids[node];
        let is_known =
            others.all(|(_, it)| peer_positions(&it.disk).rolled_back_from(id, last).is_some());
        let what = || format!("an old copy at n{}", node + 1);
        if !is_known || !self.can_miss(node) || !self.shared.befalls(Fault::OldCopy, what) {
            return Some(copied);
        }
        self.shared.note(node, || format!("has an old copy of its disk, up to {last} at most"));
        self.shared.mark(Mark::OldCopy);
        self.die(node, Ending::Power);
        self.nodes[node].disk = copied.disk;
        self.nodes[node].is_old_copy = true;
        // At once, before one of the others forgets what it has heard and not written down yet.
        self.restart(node, self.nodes[node].life);
        None
    }

    /// Whether the others listen to a node that was started with a log that ends at `last`.
    pub(super) fn is_let_in(&mut self, node: usize, last: Index) -> bool {
        if self.shared.has(ServerBug::IgnoresHoldings) {
            return true;
        }
        let id = self.shared.ids[node];
        let remembered = self
            .nodes
            .iter()
            .find_map(|other| peer_positions(&other.disk).rolled_back_from(id, last));
        let Some(held) = remembered else { return true };
        self.shared.note(node, || format!("held the log up to {held} once, and is refused"));
        if self.nodes[node].is_old_copy {
            self.shared.mark(Mark::OldCopyRefused);
        } else if !self.shared.is_damaged[node] {
            let detail = format!("{id} is refused, for it has a log up to {last} and held {held}");
            self.shared.checker.report(Invariant::Recovery, detail);
        }
        self.nodes[node].is_left_down = true;
        false
    }
}

/// What is remembered on this disk. What cannot be read is forgotten.
fn peer_positions(disk: &SimDisk) -> PeerPositions {
    Store::peer_positions(disk).unwrap_or_default()
}
