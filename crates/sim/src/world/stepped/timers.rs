//! Decides when the election timers of a manual cluster fire.

use std::time::Duration;

use althing_consensus::replication::Machine;
use althing_consensus::{Replica as _, Role};
use althing_core::Time;

use super::Cluster;
use super::messages::Rules;
use crate::Protocol;
use crate::shared::Event;
use crate::world::State;

/// When the first node times out, and how much later each further one does. A server's own first
/// timeout is shorter than the slow messages of a scene, which would make every node a candidate.
const FIRST_TIMEOUT: Duration = Duration::from_millis(1_050);
const FIRST_TIMEOUT_PER_NODE: Duration = Duration::from_millis(450);

/// What ends an election timeout.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timers {
    /// The node's random timer, or the user.
    Random,
    /// Only the user, which the schedules of the papers need. A leader's timers still run.
    ByHand,
}

impl<P: Protocol<Replica = Machine<R>>, R: Rules> Cluster<P> {
    pub(super) fn spread_first_timeouts(&mut self) {
        for node in 0..self.world.nodes.len() {
            // A spare node has no timer.
            let Some((id, _)) = self.next_tick(node) else { continue };
            let queue = &mut self.world.shared.queue;
            let (_, tick) = queue.remove(id).expect("it is queued");
            queue.push(Time::ZERO + FIRST_TIMEOUT + FIRST_TIMEOUT_PER_NODE * node as u32, tick);
        }
    }

    /// Returns when a node starts an election by itself.
    pub(super) fn election_deadline(&self, node: usize) -> Option<Time> {
        let replica = self.replica(node).filter(|_| self.timers == Timers::Random)?;
        let due = self.world.nodes[node].clock.simulated_time_at(replica.wake_at());
        let due = due.max(self.next_tick(node).map_or(due, |(_, at)| at));
        (!self.leads(node) && due != Time::NEVER).then_some(due)
    }

    /// Sets a node's clock forward to the end of its election timeout.
    pub(super) fn time_out(&mut self, node: usize) {
        let now = self.world.shared.now;
        let host = &mut self.world.nodes[node];
        let State::Up(server) = &mut host.state else { return };
        let remaining = server.replica().wake_at().since(host.clock.local_time(now));
        host.clock = host.clock.after_jump(remaining);
        server.set_clock(host.clock);
        let incarnation = host.incarnation;
        self.world.dispatch(Event::Tick { node, incarnation });
    }

    /// Returns the node of the next event, if that is a timeout which must wait for the user.
    pub(super) fn held_timeout(&self) -> Option<usize> {
        let (at, &Event::Tick { node, incarnation }) = self.world.shared.queue.peek()? else {
            return None;
        };
        let host = &self.world.nodes[node];
        let is_current = host.incarnation == incarnation && host.backlog.is_none();
        (self.timers == Timers::ByHand && is_current && self.is_overdue(node, at)).then_some(node)
    }

    /// A server asks for its next tick only after the last one, so it must get one that it missed.
    pub(super) fn make_up_ticks(&mut self) {
        for node in 0..self.world.nodes.len() {
            if self.has_missed_tick[node] && !self.is_overdue(node, self.world.shared.now) {
                self.has_missed_tick[node] = false;
                let incarnation = self.world.nodes[node].incarnation;
                let shared = &mut self.world.shared;
                shared.queue.push(shared.now, Event::Tick { node, incarnation });
            }
        }
    }

    /// Returns whether a node's election timeout is over at a time.
    fn is_overdue(&self, node: usize, at: Time) -> bool {
        let local = self.world.nodes[node].clock.local_time(at);
        !self.leads(node) && self.replica(node).is_some_and(|it| it.wake_at() <= local)
    }

    fn leads(&self, node: usize) -> bool {
        self.status(node).is_some_and(|status| status.role == Role::Leader)
    }

    /// Returns the ID and time of a node's next tick.
    fn next_tick(&self, index: usize) -> Option<(u64, Time)> {
        let life = self.world.nodes[index].incarnation;
        let is_own = |event: &Event| match *event {
            Event::Tick { node, incarnation } => (node, incarnation) == (index, life),
            _ => false,
        };
        let ticks = self.world.shared.queue.events().into_iter().filter(|it| is_own(it.2));
        ticks.map(|(id, at, _)| (id, at)).min_by_key(|(_, at)| *at)
    }
}
