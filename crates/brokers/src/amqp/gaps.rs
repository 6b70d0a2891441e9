//! Finds the deliveries that a channel has made and the client library has not passed on.
//!
//! That library drops a delivery if its consumer is cancelled at that moment. A channel numbers its
//! deliveries from one, so a dropped one leaves a gap.

use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) struct Gaps {
    highest: u64,
    /// The deliveries of two consumers can change places, so these may still arrive.
    open: BTreeSet<u64>,
    dropped: Vec<u64>,
}

impl Gaps {
    pub(super) fn note_arrival(&mut self, tag: u64) {
        self.open.extend(self.highest + 1..tag);
        self.open.remove(&tag);
        self.highest = self.highest.max(tag);
    }

    /// No arrival is waiting, so nothing can fill a gap.
    pub(super) fn note_end_of_arrivals(&mut self) {
        self.dropped.extend(std::mem::take(&mut self.open));
    }

    pub(super) fn take_dropped(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.dropped)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.dropped.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tag_that_never_arrives_is_dropped() {
        let mut gaps = Gaps::default();
        for tag in [2, 5, 3, 6] {
            gaps.note_arrival(tag);
        }
        assert!(gaps.take_dropped().is_empty() && !gaps.is_empty());

        gaps.note_end_of_arrivals();
        assert_eq!(gaps.take_dropped(), [1, 4]);
        assert!(gaps.is_empty());
    }
}
