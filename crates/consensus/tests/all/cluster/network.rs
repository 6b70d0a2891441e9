//! A simulated network that delivers messages only on command.

use std::collections::BTreeSet;
use std::fmt;

use althing_consensus::replication::{Message, Protocol};
use althing_core::NodeId;

use super::command::Order;

/// The in-flight messages and the current partition.
#[derive(Clone)]
pub(super) struct Network<P: Protocol> {
    in_flight: Vec<Envelope<P>>,
    /// The nodes that are partitioned from all others.
    isolated: BTreeSet<NodeId>,
}

/// An in-flight message.
#[derive(Clone)]
pub(super) struct Envelope<P: Protocol> {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) message: Message<P>,
}

impl<P: Protocol> fmt::Display for Envelope<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, message } = self;
        write!(f, "{from}@{} → {to} {}", message.epoch, message.body)
    }
}

/// A filter for the messages that a command applies to.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) to: Option<NodeId>,
    pub(super) from: Option<NodeId>,
    /// The message's name, such as `Append`.
    pub(super) kind: Option<String>,
    pub(super) count: Option<usize>,
    pub(super) order: Order,
}

impl Selection {
    fn contains<P: Protocol>(&self, envelope: &Envelope<P>) -> bool {
        let body = envelope.message.body.to_string();
        let name = body.split(' ').next().unwrap_or_default();
        self.to.is_none_or(|to| to == envelope.to)
            && self.from.is_none_or(|from| from == envelope.from)
            && self.kind.as_ref().is_none_or(|kind| kind == name)
    }
}

impl<P: Protocol> Default for Network<P> {
    fn default() -> Self {
        Self { in_flight: Vec::new(), isolated: BTreeSet::new() }
    }
}

impl<P: Protocol> Network<P> {
    /// Queues a message. Returns false if a partition drops it.
    pub(super) fn send(&mut self, envelope: Envelope<P>) -> bool {
        let reaches = self.reaches(envelope.from, envelope.to);
        if reaches {
            self.in_flight.push(envelope);
        }
        reaches
    }

    pub(super) fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        self.isolated.contains(&from) == self.isolated.contains(&to)
    }

    pub(super) fn isolate(&mut self, nodes: BTreeSet<NodeId>) {
        self.isolated = nodes;
    }

    pub(super) fn in_flight(&self) -> &[Envelope<P>] {
        &self.in_flight
    }

    /// Removes and returns the selected messages, in the selected order.
    pub(super) fn take(&mut self, selection: &Selection) -> Vec<Envelope<P>> {
        let mut chosen: Vec<usize> = (0..self.in_flight.len())
            .filter(|at| selection.contains(&self.in_flight[*at]))
            .collect();
        if selection.order == Order::Newest {
            chosen.reverse();
        }
        chosen.truncate(selection.count.unwrap_or(usize::MAX));
        let taken = chosen.iter().map(|at| self.in_flight[*at].clone()).collect();
        let mut at = 0;
        self.in_flight.retain(|_| {
            at += 1;
            !chosen.contains(&(at - 1))
        });
        taken
    }

    /// Removes and returns the message at this position, oldest first.
    pub(super) fn take_at(&mut self, at: usize) -> Envelope<P> {
        self.in_flight.remove(at)
    }

    /// Duplicates the selected messages.
    pub(super) fn duplicate(&mut self, selection: &Selection) -> Vec<Envelope<P>> {
        let chosen = self.in_flight.iter().filter(|envelope| selection.contains(envelope));
        let copies: Vec<Envelope<P>> =
            chosen.take(selection.count.unwrap_or(usize::MAX)).cloned().collect();
        self.in_flight.extend(copies.iter().cloned());
        copies
    }
}
