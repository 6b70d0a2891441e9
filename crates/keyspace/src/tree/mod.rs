//! The map from keys to their histories: a copy-on-write B+ tree that counts its keys.
//!
//! Every range read reports how many keys its range has, whatever its limit. Each subtree therefore
//! carries a [`Summary`], and a count adds up summaries instead of visiting keys. The persistent
//! maps of other crates keep no such counts.

mod leaf;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub(crate) use self::leaf::{DeletedKeys, Edit, StoredKey};
use self::leaf::{Leaf, RangeDelete};
use crate::Key;
use crate::history::{History, Version};

/// Maximum number of keys in a leaf, and of children of a branch.
pub(crate) const NODE_SIZE_MAX: usize = 32;
/// Minimum size of every node but the root.
const NODE_SIZE_MIN: usize = NODE_SIZE_MAX / 4;

/// All keys with their histories, in key order.
///
/// A clone takes constant time. A write copies the nodes on its path that a clone still shares.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyTree {
    root: Subtree,
}

/// A half-open interval of keys. `None` means unbounded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span<'a> {
    start: Option<&'a Key>,
    end: Option<&'a Key>,
}

/// The order in which a scan returns keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

/// The totals of a subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// Number of keys, including deleted ones that are not swept yet.
    pub(crate) stored: usize,
    /// Number of keys whose latest version is not a tombstone.
    pub(crate) live: usize,
    /// No key was written after this revision. A rollback or a sweep does not lower it.
    pub(crate) revision: i64,
}

#[derive(Clone, Debug, Default)]
struct Subtree {
    /// All keys of this subtree are at least this key, and those of its left siblings are smaller.
    /// It has no meaning in a first child.
    separator: Key,
    summary: Summary,
    node: Node,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Leaf),
    Branch(Arc<Vec<Subtree>>),
}

impl KeyTree {
    /// Returns the totals of all keys.
    pub(crate) const fn summary(&self) -> Summary {
        self.root.summary
    }

    pub(crate) fn get(&self, key: &Key) -> Option<StoredKey<'_>> {
        let mut subtree = &self.root;
        loop {
            match &subtree.node {
                Node::Leaf(leaf) => return leaf.get(key),
                Node::Branch(children) => subtree = &children[child_for(children, key)],
            }
        }
    }

    /// Returns all stored keys in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = StoredKey<'_>> {
        self.scan(Span::ALL, Direction::Ascending, |_| true)
    }

    /// Returns the stored keys of `span`, without the subtrees that `is_relevant` rejects.
    pub(crate) fn scan<'a>(
        &'a self,
        span: Span<'a>,
        direction: Direction,
        is_relevant: impl Fn(&Summary) -> bool,
    ) -> impl Iterator<Item = StoredKey<'a>> {
        let mut stack = vec![(&self.root, span)];
        let next_leaf = move || loop {
            let (subtree, span) = stack.pop()?;
            match &subtree.node {
                _ if !is_relevant(&subtree.summary) => {}
                Node::Leaf(leaf) => return Some((leaf, span)),
                Node::Branch(children) => {
                    let parts = span.split(children).map(|(at, part)| (&children[at], part));
                    match direction {
                        Direction::Ascending => stack.extend(parts.rev()),
                        Direction::Descending => stack.extend(parts),
                    }
                }
            }
        };
        std::iter::from_fn(next_leaf).flat_map(move |(leaf, span)| {
            let mut keys = leaf.keys(span);
            std::iter::from_fn(move || match direction {
                Direction::Ascending => keys.next(),
                Direction::Descending => keys.next_back(),
            })
        })
    }

    /// Returns the keys of `span` that exist now, with their versions, in ascending order.
    pub(crate) fn live<'a>(
        &'a self,
        span: Span<'a>,
    ) -> impl Iterator<Item = (&'a Key, &'a Version)> {
        let keys = self.scan(span, Direction::Ascending, |summary| summary.live > 0);
        keys.filter_map(|stored| Some((stored.key(), stored.live()?)))
    }

    /// Counts the stored keys of `span`, in logarithmic time.
    pub(crate) fn count_stored(&self, span: Span<'_>) -> usize {
        self.root.count(span, &|summary| Some(summary.stored), &|_| true)
    }

    /// Counts the keys of `span` that exist at `revision`. Beyond a logarithmic search, it visits
    /// only the leaves that were written after that revision.
    pub(crate) fn count_at(&self, span: Span<'_>, revision: i64) -> usize {
        let total = |summary: &Summary| (summary.revision <= revision).then_some(summary.live);
        self.root.count(span, &total, &|stored| stored.at(revision).is_some())
    }

    /// Changes, inserts or removes `key` with one search. `edit` receives the stored key and its
    /// history, if there are any.
    pub(crate) fn edit(
        &mut self,
        key: &Key,
        edit: impl FnOnce(Option<(&Key, &mut History)>) -> Edit,
    ) {
        let mut edit = Some(edit);
        // A trait object keeps the recursion from being compiled once per caller.
        self.root.edit(key, &mut |found| edit.take().expect("a key is in one leaf")(found));
        self.balance_root();
    }

    /// Deletes the live keys of `span` at `revision`, with sub-revisions from `first_sub` on. Calls
    /// `on_delete` for each affected leaf in ascending order.
    pub(crate) fn delete(
        &mut self,
        span: Span<'_>,
        (revision, first_sub): (i64, u32),
        on_delete: &mut dyn FnMut(DeletedKeys),
    ) {
        self.root.delete(span, RangeDelete { revision, first_sub }, on_delete);
    }

    fn balance_root(&mut self) {
        if self.root.node.len() > NODE_SIZE_MAX {
            let right = self.root.split();
            let left = std::mem::take(&mut self.root);
            self.root = Subtree::new(Key::default(), Node::Branch(Arc::new(vec![left, right])));
        } else if let Node::Branch(children) = &self.root.node
            && let [only] = &children[..]
        {
            self.root = only.clone();
        }
    }
}

impl<'a> Span<'a> {
    pub(crate) const ALL: Self = Self { start: None, end: None };

    /// Converts etcd's form of a range, in which one zero byte is an unbounded end. Returns `None`
    /// if the range is empty. The caller must handle an empty `range_end`, which means one key.
    pub(crate) fn new(key: &'a Key, range_end: &'a Key) -> Option<Self> {
        let end = (range_end.as_bytes() != [0]).then_some(range_end);
        end.is_none_or(|end| key < end).then_some(Self { start: Some(key), end })
    }

    /// Returns the positions of the children that overlap the span, each with the bounds that can
    /// fall inside it.
    fn split(
        self,
        children: &[Subtree],
    ) -> impl DoubleEndedIterator<Item = (usize, Self)> + use<'a> {
        let first = self.start.map_or(0, |start| child_for(children, start));
        let last = self.end.map_or(children.len() - 1, |end| child_for(children, end));
        (first..=last).map(move |at| {
            let start = self.start.filter(|_| at == first);
            (at, Self { start, end: self.end.filter(|_| at == last) })
        })
    }
}

impl Summary {
    fn add(self, other: Self) -> Self {
        Self {
            stored: self.stored + other.stored,
            live: self.live + other.live,
            revision: self.revision.max(other.revision),
        }
    }

    /// Accounts for a part of the subtree whose totals changed from `before` to `after`.
    fn replace(&mut self, before: Self, after: Self) {
        *self = self.add(after);
        self.stored -= before.stored;
        self.live -= before.live;
    }
}

/// An edit of one key. See [`KeyTree::edit`].
type EditFn<'a> = dyn FnMut(Option<(&Key, &mut History)>) -> Edit + 'a;

impl Subtree {
    fn new(separator: Key, node: Node) -> Self {
        Self { separator, summary: node.summarize(), node }
    }

    /// `total` gives the count of a whole subtree if its summary suffices.
    fn count(
        &self,
        span: Span<'_>,
        total: &dyn Fn(&Summary) -> Option<usize>,
        is_counted: &dyn Fn(&StoredKey<'_>) -> bool,
    ) -> usize {
        if let (None, None, Some(total)) = (span.start, span.end, total(&self.summary)) {
            return total;
        }
        match &self.node {
            Node::Leaf(leaf) => leaf.keys(span).filter(is_counted).count(),
            Node::Branch(children) => {
                let parts = span.split(children);
                parts.map(|(at, part)| children[at].count(part, total, is_counted)).sum()
            }
        }
    }

    /// Returns the totals of the key before and after the edit.
    fn edit(&mut self, key: &Key, edit: &mut EditFn<'_>) -> (Summary, Summary) {
        let (before, after) = match &mut self.node {
            Node::Leaf(leaf) => leaf.edit(key, edit),
            Node::Branch(children) => {
                let children = Arc::make_mut(children);
                let at = child_for(children, key);
                let totals = children[at].edit(key, edit);
                balance_child(children, at);
                totals
            }
        };
        self.summary.replace(before, after);
        (before, after)
    }

    /// Returns the number of deleted keys.
    fn delete(
        &mut self,
        span: Span<'_>,
        delete: RangeDelete,
        on_delete: &mut dyn FnMut(DeletedKeys),
    ) -> u32 {
        if self.summary.live == 0 {
            return 0;
        }
        let deleted = match &mut self.node {
            Node::Leaf(leaf) => leaf.delete(span, delete, on_delete),
            Node::Branch(children) => {
                let children = Arc::make_mut(children);
                span.split(children).fold(0, |deleted, (at, part)| {
                    let rest = RangeDelete { first_sub: delete.first_sub + deleted, ..delete };
                    deleted + children[at].delete(part, rest, on_delete)
                })
            }
        };
        if deleted > 0 {
            self.summary.live -= deleted as usize;
            self.summary.revision = self.summary.revision.max(delete.revision);
        }
        deleted
    }

    /// Removes and returns the upper half.
    fn split(&mut self) -> Self {
        let (separator, right) = match &mut self.node {
            Node::Leaf(leaf) => {
                let (separator, right) = leaf.split();
                (separator, Node::Leaf(right))
            }
            Node::Branch(children) => {
                let right = split_in_half(Arc::make_mut(children));
                (right[0].separator.clone(), Node::Branch(Arc::new(right)))
            }
        };
        self.summary = self.node.summarize();
        Self::new(separator, right)
    }

    /// Appends the right sibling.
    fn merge(&mut self, right: Self) {
        self.summary = self.summary.add(right.summary);
        match (&mut self.node, right.node) {
            (Node::Leaf(left), Node::Leaf(right)) => left.merge(right),
            (Node::Branch(left), Node::Branch(children)) => {
                let mut children = Arc::unwrap_or_clone(children);
                children[0].separator = right.separator;
                Arc::make_mut(left).append(&mut children);
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len(),
            Self::Branch(children) => children.len(),
        }
    }

    fn summarize(&self) -> Summary {
        let none = Summary::default();
        match self {
            Self::Leaf(leaf) => leaf.keys(Span::ALL).fold(none, |sum, it| sum.add(it.summary())),
            Self::Branch(children) => children.iter().fold(none, |sum, it| sum.add(it.summary)),
        }
    }
}

/// Returns the position of the child that `key` belongs to.
fn child_for(children: &[Subtree], key: &Key) -> usize {
    count_leading(&children[1..], |child| child.separator <= *key)
}

/// Like `partition_point`, but with two linear scans. In a large tree each probe misses the cache.
/// The probes of a scan overlap in time, and those of a binary search wait for each other.
fn count_leading<T>(items: &[T], holds: impl Fn(&T) -> bool) -> usize {
    const STRIDE: usize = 6;
    let (groups, _) = items.as_chunks::<STRIDE>();
    let start = groups.iter().take_while(|[.., last]| holds(last)).count() * STRIDE;
    start + items[start..].iter().take(STRIDE - 1).take_while(|item| holds(item)).count()
}

/// Restores the size limits of the child at `at`.
fn balance_child(children: &mut Vec<Subtree>, mut at: usize) {
    if children[at].node.len() < NODE_SIZE_MIN {
        at = at.saturating_sub(1);
        let right = children.remove(at + 1);
        children[at].merge(right);
    }
    if children[at].node.len() > NODE_SIZE_MAX {
        let right = children[at].split();
        children.insert(at + 1, right);
    }
}

/// Removes and returns the upper half. The lower half gives up its spare capacity, which it would
/// never use if keys arrive in ascending order.
fn split_in_half<T>(items: &mut Vec<T>) -> Vec<T> {
    let right = items.split_off(items.len() / 2);
    // An allocator can answer `shrink_to_fit` by keeping the whole block.
    let mut left = Vec::with_capacity(items.len());
    left.append(items);
    *items = left;
    right
}
