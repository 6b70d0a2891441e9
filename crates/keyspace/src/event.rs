//! Watch events, read from the key history.

use crate::changes::Change;
use crate::history::Version;
use crate::keyspace::Keyspace;
use crate::planted::{Bug, planted};
use crate::range::key_value;
use crate::tree::{Direction, Span, StoredKey};
use crate::{Key, KeyValue, Rejection, Value};

/// A watch event: a put or a delete of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// `true` for a delete, `false` for a put.
    pub is_delete: bool,
    /// The written key-value pair. For a delete, only the key and the revision are set.
    pub kv: KeyValue,
    /// The previous key-value pair, if it was requested, existed and is not compacted.
    pub previous: Option<KeyValue>,
}

/// A reference to one write. Its revision and key are available without building the [`Event`].
#[derive(Clone, Copy, Debug)]
pub struct EventRef<'a> {
    keyspace: &'a Keyspace,
    change: Change<&'a Key>,
}

/// A key or a non-empty key range of a watch or a permission.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    key: Key,
    /// The exclusive end. Empty means the single key, and one zero byte means unbounded.
    range_end: Key,
}

impl KeyRange {
    /// Creates a range from bounds as in [`Range`](crate::Range). Returns `None` if the range is
    /// empty.
    pub fn new(key: Key, range_end: Key) -> Option<Self> {
        let is_single = range_end.is_empty();
        let is_non_empty = is_single || Span::new(&key, &range_end).is_some();
        is_non_empty.then_some(Self { key, range_end })
    }

    /// Returns the key if this is a single-key range.
    pub fn single(&self) -> Option<&Key> {
        self.range_end.is_empty().then_some(&self.key)
    }

    /// Returns the inclusive start.
    pub const fn start(&self) -> &Key {
        &self.key
    }

    /// Returns the exclusive end, or `None` if unbounded. Meaningless for a [`Self::single`] key.
    pub fn end(&self) -> Option<&Key> {
        (self.range_end.as_bytes() != [0]).then_some(&self.range_end)
    }

    /// Returns whether the range contains `key`.
    pub fn contains(&self, key: &Key) -> bool {
        match self.single() {
            Some(single) => single == key,
            None => *key >= self.key && self.end().is_none_or(|end| key < end),
        }
    }
}

impl Keyspace {
    /// Returns all writes from `revision` on, in order.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if `revision` is below the compacted revision.
    pub fn events_since(
        &self,
        revision: i64,
    ) -> Result<impl Iterator<Item = EventRef<'_>>, Rejection> {
        let is_compacted = revision < self.state.compacted;
        let is_compacted = is_compacted && !planted(Bug::WatchesMissCompaction);
        if is_compacted {
            return Err(Rejection::Compacted);
        }
        let revision = if planted(Bug::WatchesSkip) { revision + 1 } else { revision };
        let changes = self.changes.since(revision);
        Ok(changes.map(|change| EventRef { keyspace: self, change }))
    }

    /// Returns whether a key of `range` was written at or after `revision`, which must not be
    /// compacted. Takes logarithmic time, however many keys were written.
    pub fn is_written_since(&self, range: &KeyRange, revision: i64) -> bool {
        let keys = &self.state.keys;
        let is_written = |stored: StoredKey<'_>| stored.last_revision() >= revision;
        match Span::new(&range.key, &range.range_end) {
            Some(span) => {
                keys.scan(span, Direction::Ascending, |it| it.revision >= revision).any(is_written)
            }
            None => keys.get(&range.key).is_some_and(is_written),
        }
    }
}

impl EventRef<'_> {
    /// Returns the revision of the write.
    pub const fn revision(&self) -> i64 {
        self.change.revision
    }

    /// Returns the written key.
    pub const fn key(&self) -> &Key {
        self.change.key
    }

    /// Builds the event. Returns `None` if a later write of the same revision replaced this one and
    /// compaction has dropped it.
    pub fn event(&self, with_previous: bool) -> Option<Event> {
        let Change { revision, sub, key } = self.change;
        let stored = self.keyspace.state.keys.get(key)?;
        let version = stored.written_at((revision, sub))?;
        let kv = match version.is_tombstone() {
            true => KeyValue {
                key: key.clone(),
                create_revision: 0,
                mod_revision: revision,
                version: 0,
                value: Value::default(),
                lease: 0,
            },
            false => key_value(key, &version, false),
        };
        let previous = with_previous.then(|| self.previous(stored)).flatten();
        let previous = previous.map(|version| key_value(key, version, false));
        Some(Event { is_delete: version.is_tombstone(), kv, previous })
    }

    /// Returns the key's version at the previous revision, unless that is compacted.
    fn previous<'a>(&self, stored: StoredKey<'a>) -> Option<&'a Version> {
        let before = self.change.revision - 1;
        (before >= self.keyspace.state.compacted).then(|| stored.at(before)).flatten()
    }
}
