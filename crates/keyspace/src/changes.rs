//! The index from revision to written keys, used by watches and compaction.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::Key;

/// The revision and key of one write. The value is in the key's history.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) revision: i64,
    pub(crate) sub: u32,
    pub(crate) key: Key,
}

/// All writes that have not been swept yet, in revision order.
///
/// Compaction finds superseded versions from these writes, so its cost depends on the writes since
/// the last compaction and not on the number of keys. A watch iterates from its start revision. A
/// change is removed only after its revision is below the compacted revision.
///
/// The changes are stored in blocks, so growth never moves them. Clones share the blocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    /// No block is empty, and all but the first and the last are full.
    blocks: VecDeque<Arc<VecDeque<Change>>>,
    /// Number of oldest changes that [`Self::next_unswept_at`] has already returned.
    seen: usize,
}

const BLOCK_CHANGES_MAX: usize = 1024;

impl Changes {
    pub(crate) fn push(&mut self, change: Change) {
        match self.blocks.back_mut() {
            Some(block) if block.len() < BLOCK_CHANGES_MAX => {
                Arc::make_mut(block).push_back(change)
            }
            _ => {
                let mut block = VecDeque::with_capacity(BLOCK_CHANGES_MAX);
                block.push_back(change);
                self.blocks.push_back(Arc::new(block));
            }
        }
    }

    /// Removes and returns the newest change.
    pub(crate) fn pop_latest(&mut self) -> Option<Change> {
        let block = self.blocks.back_mut()?;
        let change = Arc::make_mut(block).pop_back();
        if block.is_empty() {
            self.blocks.pop_back();
        }
        change
    }

    /// Removes and returns the oldest change if its revision is below `revision`.
    pub(crate) fn pop_before(&mut self, revision: i64) -> Option<Change> {
        let block = self.blocks.front_mut()?;
        if block.front()?.revision >= revision {
            return None;
        }
        let change = Arc::make_mut(block).pop_front();
        if block.is_empty() {
            self.blocks.pop_front();
        }
        self.seen = self.seen.saturating_sub(1);
        change
    }

    /// Returns each change of `revision` once, without removing it. `revision` must be the oldest
    /// stored revision.
    pub(crate) fn next_unswept_at(&mut self, revision: i64) -> Option<Change> {
        let change = self.get(self.seen).filter(|change| change.revision == revision)?.clone();
        self.seen += 1;
        Some(change)
    }

    /// Returns whether sweeping up to `revision` has changes left to visit.
    pub(crate) fn has_garbage(&self, revision: i64) -> bool {
        let oldest = self.blocks.front().and_then(|block| block.front());
        oldest.is_some_and(|change| change.revision < revision)
            || self.get(self.seen).is_some_and(|change| change.revision <= revision)
    }

    /// Returns all changes from `revision` on, in order.
    pub(crate) fn since(&self, revision: i64) -> impl Iterator<Item = &Change> {
        let is_before = |change: &Change| change.revision < revision;
        let skipped = self.blocks.partition_point(|block| block.back().is_some_and(is_before));
        let inside = self.blocks.get(skipped).map_or(0, |block| block.partition_point(is_before));
        let blocks = self.blocks.range(skipped..).enumerate();
        blocks.flat_map(move |(at, block)| block.range(if at == 0 { inside } else { 0 }..))
    }

    fn get(&self, at: usize) -> Option<&Change> {
        let first = self.blocks.front()?;
        match at.checked_sub(first.len()) {
            None => first.get(at),
            Some(rest) => {
                self.blocks.get(1 + rest / BLOCK_CHANGES_MAX)?.get(rest % BLOCK_CHANGES_MAX)
            }
        }
    }
}
