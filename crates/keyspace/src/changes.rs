//! The index from revision to written keys, used by watches and compaction.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::Key;
use crate::tree::{DeletedKeys, NODE_SIZE_MAX};

/// The revision and key of one write. The value is in the key's history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<K = Key> {
    pub(crate) revision: i64,
    pub(crate) sub: u32,
    pub(crate) key: K,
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
    /// No block is empty.
    blocks: VecDeque<Block>,
    /// [`Self::next_unswept_at`] continues at this revision and sub-revision.
    unswept: (i64, u32),
}

#[derive(Clone, Debug)]
enum Block {
    Listed(Arc<VecDeque<Change>>),
    /// A part of a large range delete. Listing its keys would take longer than the delete.
    Deleted(Arc<Vec<DeletedKeys>>),
}

const BLOCK_CHANGES_MAX: usize = 1024;

impl Changes {
    pub(crate) fn push(&mut self, change: Change) {
        self.unswept = self.unswept.min(change.position());
        match self.blocks.back_mut() {
            Some(Block::Listed(block)) if block.len() < BLOCK_CHANGES_MAX => {
                Arc::make_mut(block).push_back(change);
            }
            _ => {
                let mut block = VecDeque::with_capacity(BLOCK_CHANGES_MAX);
                block.push_back(change);
                self.blocks.push_back(Block::Listed(Arc::new(block)));
            }
        }
    }

    /// Adds one change for each of `keys`.
    pub(crate) fn push_deleted(&mut self, keys: DeletedKeys) {
        // Only a large delete may leave a listed block unfilled.
        if (keys.first().1 as usize) < BLOCK_CHANGES_MAX {
            return changes_of(&keys).for_each(|change| self.push(change.cloned()));
        }
        match self.blocks.back_mut() {
            Some(Block::Deleted(block)) if block.len() < BLOCK_CHANGES_MAX / NODE_SIZE_MAX => {
                Arc::make_mut(block).push(keys);
            }
            _ => self.blocks.push_back(Block::Deleted(Arc::new(vec![keys]))),
        }
    }

    /// Removes and returns the newest change.
    pub(crate) fn pop_latest(&mut self) -> Option<Change> {
        let block = self.blocks.back_mut()?.list_mut();
        let change = block.pop_back();
        if block.is_empty() {
            self.blocks.pop_back();
        }
        change
    }

    /// Removes and returns the oldest change if its revision is below `revision`.
    pub(crate) fn pop_before(&mut self, revision: i64) -> Option<Change> {
        let block = self.blocks.front_mut().filter(|block| block.first().0 < revision)?.list_mut();
        let change = block.pop_front();
        if block.is_empty() {
            self.blocks.pop_front();
        }
        change
    }

    /// Returns each change of `revision` once, without removing it.
    pub(crate) fn next_unswept_at(&mut self, revision: i64) -> Option<Change> {
        let next = self.starting_at(self.unswept.max((revision, 0))).next();
        let change = next.filter(|change| change.revision == revision).map(Change::cloned);
        self.unswept = change.as_ref().map_or((revision + 1, 0), |it| (revision, it.sub + 1));
        change
    }

    /// Returns whether sweeping up to `revision` may have changes left to visit.
    pub(crate) fn has_garbage(&self, revision: i64) -> bool {
        let Some((oldest, _)) = self.blocks.front().map(Block::first) else { return false };
        oldest < revision || (oldest == revision && self.unswept.0 <= revision)
    }

    /// Returns all changes from `revision` on, in order.
    pub(crate) fn since(&self, revision: i64) -> impl Iterator<Item = Change<&Key>> {
        self.starting_at((revision, 0))
    }

    fn starting_at(&self, start: (i64, u32)) -> impl Iterator<Item = Change<&Key>> {
        let first = self.blocks.partition_point(|block| block.first() < start).saturating_sub(1);
        self.blocks.range(first..).flat_map(move |block| block.starting_at(start))
    }
}

impl Block {
    fn first(&self) -> (i64, u32) {
        match self {
            Self::Listed(changes) => changes[0].position(),
            Self::Deleted(leaves) => leaves[0].first(),
        }
    }

    fn starting_at(&self, start: (i64, u32)) -> impl Iterator<Item = Change<&Key>> {
        let (listed, leaves) = match self {
            Self::Listed(changes) => {
                let first = changes.partition_point(|change| change.position() < start);
                (Some(changes.range(first..)), &[][..])
            }
            Self::Deleted(leaves) => {
                let first = leaves.partition_point(|keys| keys.first() < start).saturating_sub(1);
                (None, &leaves[first..])
            }
        };
        let deleted =
            leaves.iter().flat_map(changes_of).skip_while(move |it| it.position() < start);
        listed.into_iter().flatten().map(Change::as_ref).chain(deleted)
    }

    fn list_mut(&mut self) -> &mut VecDeque<Change> {
        if let Self::Deleted(leaves) = self {
            let changes = leaves.iter().flat_map(changes_of).map(Change::cloned).collect();
            *self = Self::Listed(Arc::new(changes));
        }
        let Self::Listed(changes) = self else { unreachable!("the block was just listed") };
        Arc::make_mut(changes)
    }
}

impl<K> Change<K> {
    const fn position(&self) -> (i64, u32) {
        (self.revision, self.sub)
    }

    const fn as_ref(&self) -> Change<&K> {
        Change { revision: self.revision, sub: self.sub, key: &self.key }
    }
}

impl Change<&Key> {
    fn cloned(self) -> Change {
        Change { revision: self.revision, sub: self.sub, key: self.key.clone() }
    }
}

fn changes_of(keys: &DeletedKeys) -> impl Iterator<Item = Change<&Key>> {
    let (revision, _) = keys.first();
    keys.iter().map(move |(key, _, sub)| Change { revision, sub, key })
}
