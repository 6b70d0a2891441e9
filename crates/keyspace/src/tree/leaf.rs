//! The leaves of the key tree, and read access to their keys.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use super::{EditFn, Span, Summary, count_leading, split_in_half};
use crate::Key;
use crate::history::{History, Version};

/// A leaf's capacity grows by this many keys. Doubling would leave a third of the memory unused.
const GROWTH_STEP: usize = 4;

/// Keys and their histories, in ascending order.
#[derive(Clone, Debug, Default)]
pub(super) struct Leaf {
    entries: Arc<Vec<(Key, History)>>,
    /// A delete of all live keys, whose tombstones are not in `entries` yet. A large delete thus
    /// copies and allocates nothing per key. The next change of the leaf stores the tombstones.
    deleted: Option<RangeDelete>,
}

/// The delete of consecutive keys at one revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct RangeDelete {
    pub(super) revision: i64,
    /// The sub-revision of the first key. Each further key gets the next one.
    pub(super) first_sub: u32,
}

/// A stored key and its versions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredKey<'a> {
    leaf: &'a Leaf,
    position: usize,
}

/// The keys that a range delete removes from one leaf. A clone shares them with the leaf.
#[derive(Clone, Debug)]
pub(crate) struct DeletedKeys {
    entries: Arc<Vec<(Key, History)>>,
    positions: Range<usize>,
    delete: RangeDelete,
}

/// What the tree does with a key after an edit.
#[derive(Debug)]
pub(crate) enum Edit {
    /// The key stays stored, or stays missing.
    Keep,
    /// The missing key gets this history.
    Insert(History),
    /// The stored key is removed.
    Remove,
}

impl<'a> StoredKey<'a> {
    pub(crate) fn key(self) -> &'a Key {
        &self.leaf.entries[self.position].0
    }

    /// Returns the latest version, unless the key is deleted.
    pub(crate) fn live(self) -> Option<&'a Version> {
        self.at(i64::MAX)
    }

    /// Returns the version visible at `revision`, or `None` if the key did not exist then.
    pub(crate) fn at(self, revision: i64) -> Option<&'a Version> {
        let is_deleted = self.leaf.deleted.is_some_and(|delete| delete.revision <= revision);
        if is_deleted { None } else { self.history().at(revision) }
    }

    /// Returns the revision of the last put or delete.
    pub(crate) fn last_revision(self) -> i64 {
        self.pending_delete().map_or_else(|| self.history().latest().mod_revision, |it| it.revision)
    }

    /// Returns the version written at exactly this revision and sub-revision.
    pub(crate) fn written_at(self, at: (i64, u32)) -> Option<Cow<'a, Version>> {
        let stored = self.history().written_at(at).map(Cow::Borrowed);
        let pending = || self.pending_tombstone().filter(|it| it.revision_and_sub() == at);
        stored.or_else(|| pending().map(Cow::Owned))
    }

    /// Returns the versions that survive a compaction at `compacted`, oldest first. They include a
    /// tombstone at exactly that revision, which a watch can still read. Sweeping does not change
    /// the result.
    pub(crate) fn surviving_compaction(
        self,
        compacted: i64,
    ) -> impl Iterator<Item = Cow<'a, Version>> {
        let stored = self.history().versions().map(Cow::Borrowed);
        let mut versions = stored.chain(self.pending_tombstone().map(Cow::Owned)).peekable();
        std::iter::from_fn(move || {
            loop {
                let version = versions.next()?;
                let superseded = versions.peek().is_some_and(|next| next.mod_revision <= compacted);
                let dead = version.is_tombstone() && version.mod_revision < compacted;
                if !superseded && !dead {
                    return Some(version);
                }
            }
        })
    }

    /// Returns the history, unless it still lacks the key's last tombstone.
    pub(crate) fn complete_history(self) -> Option<&'a History> {
        self.pending_delete().is_none().then(|| self.history())
    }

    pub(super) fn summary(self) -> Summary {
        let live = usize::from(self.live().is_some());
        Summary { stored: 1, live, revision: self.last_revision() }
    }

    fn history(self) -> &'a History {
        &self.leaf.entries[self.position].1
    }

    fn pending_delete(self) -> Option<RangeDelete> {
        self.leaf.deleted.filter(|_| is_live(&self.leaf.entries[self.position]))
    }

    fn pending_tombstone(self) -> Option<Version> {
        let RangeDelete { revision, first_sub } = self.pending_delete()?;
        let earlier = self.leaf.entries[..self.position].iter().filter(|it| is_live(it)).count();
        Some(Version::tombstone(revision, first_sub + earlier as u32))
    }
}

impl DeletedKeys {
    /// Returns the revision and sub-revision of the first key's delete.
    pub(crate) const fn first(&self) -> (i64, u32) {
        (self.delete.revision, self.delete.first_sub)
    }

    /// Returns each key with its last version and the sub-revision of its delete.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &Version, u32)> {
        let live = self.entries[self.positions.clone()].iter().filter(|entry| is_live(entry));
        live.zip(self.delete.first_sub..).map(|((key, history), sub)| (key, history.latest(), sub))
    }
}

impl Leaf {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn get(&self, key: &Key) -> Option<StoredKey<'_>> {
        self.search(key).ok().map(|position| StoredKey { leaf: self, position })
    }

    pub(super) fn keys<'a>(
        &'a self,
        span: Span<'_>,
    ) -> impl DoubleEndedIterator<Item = StoredKey<'a>> + use<'a> {
        self.positions(span).map(|position| StoredKey { leaf: self, position })
    }

    /// Returns the totals of the key before and after the edit.
    pub(super) fn edit(&mut self, key: &Key, edit: &mut EditFn<'_>) -> (Summary, Summary) {
        let found = self.search(key);
        let (Ok(position) | Err(position)) = found;
        let summary = |leaf: &Self| StoredKey { leaf, position }.summary();
        let before = if found.is_ok() { summary(self) } else { Summary::default() };
        let entries = self.entries_mut();
        let stored = entries.get_mut(position).filter(|_| found.is_ok());
        let is_stored = match (edit(stored.map(|(key, history)| (&*key, history))), found) {
            (Edit::Keep, _) => found.is_ok(),
            (Edit::Insert(history), Err(_)) => {
                if entries.len() == entries.capacity() {
                    entries.reserve_exact(GROWTH_STEP);
                }
                entries.insert(position, (key.clone(), history));
                true
            }
            (Edit::Remove, Ok(_)) => {
                entries.remove(position);
                false
            }
            (edit, _) => unreachable!("{edit:?} does not fit the state of {key:?}"),
        };
        (before, if is_stored { summary(self) } else { Summary::default() })
    }

    /// Deletes the live keys of `span`, and returns their number. The leaf must have a live key.
    pub(super) fn delete(
        &mut self,
        span: Span<'_>,
        delete: RangeDelete,
        on_delete: &mut dyn FnMut(DeletedKeys),
    ) -> u32 {
        assert!(self.deleted.is_none(), "the tree skips a leaf without live keys");
        let entries = Arc::clone(&self.entries);
        let positions = self.positions(span);
        let keys = DeletedKeys { entries, positions: positions.clone(), delete };
        let deleted = keys.iter().count() as u32;
        if deleted > 0 {
            on_delete(keys);
        }
        match deleted {
            0 => {}
            _ if positions.len() == self.len() => self.deleted = Some(delete),
            _ => push_tombstones(&mut self.entries_mut()[positions], delete),
        }
        deleted
    }

    /// Removes the upper half. Returns it with its first key.
    pub(super) fn split(&mut self) -> (Key, Self) {
        let entries = split_in_half(self.entries_mut());
        (entries[0].0.clone(), Self { entries: Arc::new(entries), deleted: None })
    }

    /// Appends the right sibling.
    pub(super) fn merge(&mut self, mut right: Self) {
        let entries = self.entries_mut();
        entries.reserve_exact(right.len());
        entries.append(right.entries_mut());
    }

    /// Returns the entries with all tombstones in place.
    fn entries_mut(&mut self) -> &mut Vec<(Key, History)> {
        let entries = Arc::make_mut(&mut self.entries);
        if let Some(delete) = self.deleted.take() {
            push_tombstones(entries, delete);
        }
        entries
    }

    fn search(&self, key: &Key) -> Result<usize, usize> {
        let position = count_leading(&self.entries, |(stored, _)| stored < key);
        let is_found = self.entries.get(position).is_some_and(|(stored, _)| stored == key);
        if is_found { Ok(position) } else { Err(position) }
    }

    fn positions(&self, span: Span<'_>) -> Range<usize> {
        let first_from = |key| self.search(key).unwrap_or_else(|position| position);
        span.start.map_or(0, first_from)..span.end.map_or(self.len(), first_from)
    }
}

const fn is_live((_, history): &(Key, History)) -> bool {
    !history.latest().is_tombstone()
}

fn push_tombstones(entries: &mut [(Key, History)], delete: RangeDelete) {
    let live = entries.iter_mut().filter(|entry| is_live(entry));
    for (sub, (_, history)) in (delete.first_sub..).zip(live) {
        history.push(Version::tombstone(delete.revision, sub));
    }
}
