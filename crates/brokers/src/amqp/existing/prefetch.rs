//! How many messages a consumer lets the broker send ahead.
//!
//! A quorum queue counts a delivery against each message that a consumer has when it ends, and
//! drops a message at its delivery limit. So the prefetch starts at one, and does not grow behind a
//! message that has used half of the limit. Otherwise the later messages would be redelivered with
//! that message until they reach the limit too.
//!
//! In all other cases, an ordered consumer grows to its maximum prefetch in one step. The queue
//! puts requeued messages behind the messages requeued earlier, so the order holds only if each
//! consumer receives all of them.

use std::collections::HashSet;

#[derive(Debug)]
pub(super) struct Prefetch {
    count: usize,
    count_max: usize,
    is_ordered: bool,
    delivery_limit: Option<u32>,
    unacknowledged: usize,
    /// The delivery tags of the unacknowledged messages that have used half of the delivery limit.
    returning: HashSet<u64>,
    has_had_returning: bool,
}

impl Prefetch {
    pub(super) fn new(count_max: usize, is_ordered: bool, delivery_limit: Option<u32>) -> Self {
        let returning = HashSet::new();
        Self {
            count: 1,
            count_max,
            is_ordered,
            delivery_limit,
            unacknowledged: 0,
            returning,
            has_had_returning: false,
        }
    }

    pub(super) fn receive(&mut self, tag: u64, redeliveries: u32) {
        self.unacknowledged += 1;
        // A classic queue has no limit, and tells only that a message has returned.
        if self.delivery_limit.is_some_and(|limit| redeliveries >= (limit / 2).max(2)) {
            self.returning.insert(tag);
        }
        self.has_had_returning |=
            self.delivery_limit.is_some_and(|limit| redeliveries >= (limit / 2).max(1));
    }

    pub(super) fn finish(&mut self, tag: u64) {
        self.unacknowledged = self.unacknowledged.saturating_sub(1);
        self.returning.remove(&tag);
    }

    /// Returns whether the next message may be on its last delivery.
    pub(super) const fn is_near_limit(&self) -> bool {
        self.has_had_returning
    }

    /// Returns whether the prefetch is used up and may be raised.
    pub(super) fn can_grow(&self) -> bool {
        self.is_full() && self.returning.is_empty()
    }

    /// Returns whether only an often redelivered message keeps the prefetch from growing.
    pub(super) fn is_held_up(&self) -> bool {
        self.is_full() && !self.returning.is_empty()
    }

    /// Returns the new prefetch, if it can grow.
    pub(super) fn grow(&mut self) -> Option<usize> {
        self.can_grow().then(|| {
            let wanted = if self.is_ordered { self.count_max } else { 2 * self.count };
            self.count = self.count_max.min(wanted);
            self.count
        })
    }

    const fn is_full(&self) -> bool {
        self.unacknowledged >= self.count && self.count < self.count_max
    }
}
