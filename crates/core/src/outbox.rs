//! Delays outgoing messages until the writes that they depend on are durable.

use alloc::collections::VecDeque;
use core::fmt;

use crate::NodeId;

/// The sequence number of a disk write. Writes are issued and become durable in this order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Op(pub u64);

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "op{}", self.0)
    }
}

debug_as_display!(Op);

/// A message that may have to wait for a write.
///
/// Only an [`Outbox`] can extract the message, and it does so once the write is durable. So the
/// type system enforces "durable before send".
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct GatedMessage<M> {
    to: NodeId,
    after: Option<Op>,
    message: M,
}

impl<M> GatedMessage<M> {
    /// Creates a message to `to` that is sent once `after` is durable, or immediately if `after` is
    /// `None`.
    pub const fn new(to: NodeId, after: Option<Op>, message: M) -> Self {
        Self { to, after, message }
    }

    /// Returns the destination.
    pub const fn to(&self) -> NodeId {
        self.to
    }

    /// Returns the write that the message waits for.
    pub const fn after(&self) -> Option<Op> {
        self.after
    }
}

impl<M: fmt::Display> fmt::Display for GatedMessage<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "→ {} {}", self.to, self.message)?;
        match self.after {
            Some(op) => write!(f, " after {op}"),
            None => Ok(()),
        }
    }
}

/// Holds messages back until the writes they depend on are durable.
///
/// # Invariants
/// - A message is released only after [`Outbox::persisted`] has covered its write.
/// - Waiting messages are released in the order in which they were pushed.
#[derive(Clone, Debug)]
pub struct Outbox<M> {
    durable: Option<Op>,
    ready: VecDeque<(NodeId, M)>,
    waiting: VecDeque<GatedMessage<M>>,
}

impl<M> Default for Outbox<M> {
    fn default() -> Self {
        Self { durable: None, ready: VecDeque::new(), waiting: VecDeque::new() }
    }
}

impl<M> Outbox<M> {
    /// Queues a message.
    pub fn push(&mut self, gated: GatedMessage<M>) {
        if gated.after <= self.durable {
            self.ready.push_back((gated.to, gated.message));
        } else {
            self.waiting.push_back(gated);
        }
    }

    /// Releases the messages that wait for writes up to `op`.
    pub fn persisted(&mut self, op: Op) {
        self.durable = self.durable.max(Some(op));
        while let Some(first) = self.waiting.pop_front_if(|gated| gated.after <= self.durable) {
            self.ready.push_back((first.to, first.message));
        }
    }

    /// Returns the next message that may be sent, with its destination.
    pub fn pop(&mut self) -> Option<(NodeId, M)> {
        self.ready.pop_front()
    }

    /// Returns the number of messages that still wait for a write.
    pub fn waiting_count(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_waits_for_its_write_and_no_longer() {
        let peer = NodeId::new(2).expect("not zero");
        let mut outbox = Outbox::default();
        outbox.push(GatedMessage::new(peer, Some(Op(2)), "after two"));
        outbox.push(GatedMessage::new(peer, None, "immediately"));
        outbox.push(GatedMessage::new(peer, Some(Op(3)), "after three"));
        assert_eq!(outbox.pop(), Some((peer, "immediately")));
        assert_eq!(outbox.pop(), None);
        outbox.persisted(Op(1));
        assert_eq!(outbox.pop(), None);
        outbox.persisted(Op(2));
        assert_eq!(outbox.pop(), Some((peer, "after two")));
        assert_eq!(outbox.pop(), None);
        outbox.push(GatedMessage::new(peer, Some(Op(2)), "already durable"));
        assert_eq!(outbox.pop(), Some((peer, "already durable")));
        assert_eq!(outbox.waiting_count(), 1);
    }
}
