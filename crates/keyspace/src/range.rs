//! Range reads with filters, sorting and limits.

use std::cmp::Ordering;

use crate::history::Version;
use crate::keyspace::Keyspace;
use crate::tree::{Direction, NODE_SIZE_MAX, Span, Summary};
use crate::{Key, KeyValue, RangeReply, Rejection, Snapshot, Value, prefix_end};

/// A read of a key or a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// The key, or the first key of the range. Must not be empty.
    pub key: Key,
    /// The exclusive end of the range. Empty means the single key, and one zero byte means all keys
    /// from `key` on. [`prefix_end`] computes the end for a prefix.
    pub range_end: Key,
    /// Maximum number of keys in the reply. Zero or less means no limit.
    pub limit: i64,
    /// The revision to read at. Zero or less means the current revision.
    pub revision: i64,
    /// The sort direction of the reply.
    pub sort_order: SortOrder,
    /// The field to sort by. For a field other than the key, `SortOrder::None` means ascending. As
    /// in etcd, the limit then applies before sorting unless there is a filter.
    pub sort_target: SortTarget,
    /// Whether the node may serve the read from its local state, which can be stale. Only the
    /// server uses this flag.
    pub serializable: bool,
    /// Omits the values from the reply.
    pub keys_only: bool,
    /// Returns only the count.
    pub count_only: bool,
    /// Omits keys last written before this revision. Zero disables the filter.
    pub min_mod_revision: i64,
    /// Omits keys last written after this revision. Zero disables the filter.
    pub max_mod_revision: i64,
    /// Omits keys created before this revision. Zero disables the filter.
    pub min_create_revision: i64,
    /// Omits keys created after this revision. Zero disables the filter.
    pub max_create_revision: i64,
}

/// The sort direction of a range reply. Ties stay in ascending key order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// Unspecified. See [`Range::sort_target`].
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// The field that a range reply is sorted by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The number of writes since the key was created.
    Version,
    /// The revision that created the key.
    CreateRevision,
    /// The revision that last wrote the key.
    ModRevision,
    /// The value.
    Value,
}

impl Range {
    /// Creates a read of a single key.
    pub fn key(key: impl Into<Key>) -> Self {
        Self { key: key.into(), ..Self::default() }
    }

    /// Creates a read of all keys that start with `prefix`.
    pub fn prefix(prefix: impl Into<Key>) -> Self {
        let mut key = prefix.into();
        let range_end = prefix_end(key.as_bytes());
        if key.is_empty() {
            key = [0_u8].as_slice().into();
        }
        Self { key, range_end, ..Self::default() }
    }

    /// Creates a read of all keys.
    pub fn all() -> Self {
        Self::prefix("")
    }

    fn has_filter(&self) -> bool {
        self.min_mod_revision != 0
            || self.max_mod_revision != 0
            || self.min_create_revision != 0
            || self.max_create_revision != 0
    }

    fn matches_revision_filters(&self, version: &Version) -> bool {
        let within = |revision: i64, min: i64, max: i64| {
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        within(version.mod_revision, self.min_mod_revision, self.max_mod_revision)
            && within(version.create_revision, self.min_create_revision, self.max_create_revision)
    }

    /// Returns how many matches the scan must collect: the limit plus one, to detect more results,
    /// or all if they must be sorted first.
    fn collect_limit(&self) -> usize {
        if self.count_only {
            return 0;
        }
        let is_scan_order = match (self.sort_target, self.sort_order) {
            (SortTarget::Key, _) => true,
            // etcd fetches the first keys up to the limit, and then sorts those.
            (_, SortOrder::None) => !self.has_filter(),
            (_, SortOrder::Ascend | SortOrder::Descend) => false,
        };
        match usize::try_from(self.limit) {
            Ok(limit) if limit > 0 && is_scan_order => limit.saturating_add(1),
            _ => usize::MAX,
        }
    }

    fn compare(&self, left: &KeyValue, right: &KeyValue) -> Ordering {
        let ordering = match self.sort_target {
            SortTarget::Key => Ordering::Equal,
            SortTarget::Version => left.version.cmp(&right.version),
            SortTarget::CreateRevision => left.create_revision.cmp(&right.create_revision),
            SortTarget::ModRevision => left.mod_revision.cmp(&right.mod_revision),
            SortTarget::Value => left.value.cmp(&right.value),
        };
        match self.sort_order {
            SortOrder::None | SortOrder::Ascend => ordering,
            SortOrder::Descend => ordering.reverse(),
        }
    }
}

impl Keyspace {
    /// Reads a key range. The reply shares its keys and values with the store.
    ///
    /// # Errors
    /// The key is empty, or the revision is compacted or in the future.
    pub fn range(&self, request: &Range) -> Result<RangeReply, Rejection> {
        self.state.range(request)
    }

    /// Returns how many keys a scan from `key` to `range_end` visits, counting up to `max`.
    pub fn count_keys(&self, key: &Key, range_end: &Key, max: usize) -> usize {
        if range_end.is_empty() {
            return max.min(1);
        }
        Span::new(key, range_end).map_or(0, |span| self.state.keys.count_stored(span).min(max))
    }

    /// Estimates how many keys [`Self::range`] visits, counting up to `max`. Unless the read has a
    /// filter or must be sorted, this depends on its limit and not on the size of its range.
    pub fn read_cost(&self, request: &Range, max: usize) -> usize {
        let stored = self.count_keys(&request.key, &request.range_end, max);
        if stored <= 1 || request.has_filter() {
            return stored;
        }
        // The count visits one leaf for each write after the requested revision.
        let after = if request.revision > 0 { request.revision } else { self.revision() };
        let writes = self.changes.since(after.saturating_add(1)).take(stored / NODE_SIZE_MAX + 1);
        stored.min(request.collect_limit().saturating_add(writes.count() * NODE_SIZE_MAX))
    }
}

impl Snapshot {
    /// Like [`Keyspace::range`], but reads the snapshot. A server reads large ranges this way on
    /// another thread, so that they do not block it.
    ///
    /// # Errors
    /// See [`Keyspace::range`].
    pub fn range(&self, request: &Range) -> Result<RangeReply, Rejection> {
        crate::validate_range(request)?;
        self.range_at(request, self.revision)
    }

    /// Reads with `current` as the current revision. In a transaction that has written, this is the
    /// revision being written.
    pub(crate) fn range_at(&self, request: &Range, current: i64) -> Result<RangeReply, Rejection> {
        let revision = self.resolve_revision(request.revision, current)?;
        if request.range_end.is_empty() {
            return Ok(self.read_single_key(request, revision, current));
        }
        let mut reply = RangeReply { revision: current, ..RangeReply::default() };
        let Some(span) = Span::new(&request.key, &request.range_end) else { return Ok(reply) };
        reply.count = self.keys.count_at(span, revision) as i64;
        reply.kvs = self.collect(request, span, revision);
        sort_and_limit(request, &mut reply);
        Ok(reply)
    }

    fn read_single_key(&self, request: &Range, revision: i64, current: i64) -> RangeReply {
        let mut reply = RangeReply { revision: current, ..RangeReply::default() };
        let Some(stored) = self.keys.get(&request.key) else { return reply };
        if let Some(version) = stored.at(revision) {
            reply.count = 1;
            if !request.count_only && request.matches_revision_filters(version) {
                reply.kvs.push(key_value(stored.key(), version, request.keys_only));
            }
        }
        reply
    }

    fn collect(&self, request: &Range, span: Span<'_>, revision: i64) -> Vec<KeyValue> {
        let direction = match (request.sort_target, request.sort_order) {
            (SortTarget::Key, SortOrder::Descend) => Direction::Descending,
            _ => Direction::Ascending,
        };
        // A key that is deleted now can have existed at an earlier revision.
        let can_match = |keys: &Summary| keys.live > 0 || keys.revision > revision;
        let matches = self.keys.scan(span, direction, can_match).filter_map(|stored| {
            let version = stored.at(revision).filter(|it| request.matches_revision_filters(it))?;
            Some(key_value(stored.key(), version, false))
        });
        matches.take(request.collect_limit()).collect()
    }

    /// Resolves a requested revision, and rejects it if it is compacted or in the future.
    pub(crate) fn resolve_revision(&self, revision: i64, current: i64) -> Result<i64, Rejection> {
        if revision > current {
            return Err(Rejection::FutureRevision);
        }
        let revision = if revision > 0 { revision } else { current };
        if revision < self.compacted {
            return Err(Rejection::Compacted);
        }
        Ok(revision)
    }
}

/// Sorts the reply and applies the limit. Drops the values last, because they can be the sort key.
fn sort_and_limit(request: &Range, reply: &mut RangeReply) {
    if request.sort_target != SortTarget::Key {
        reply.kvs.sort_by(|left, right| request.compare(left, right));
    }
    if let Ok(limit) = usize::try_from(request.limit)
        && limit > 0
        && reply.kvs.len() > limit
    {
        reply.kvs.truncate(limit);
        reply.more = true;
    }
    if request.keys_only {
        for kv in &mut reply.kvs {
            kv.value = Value::default();
        }
    }
}

pub(crate) fn key_value(key: &Key, version: &Version, key_only: bool) -> KeyValue {
    let value = if key_only { None } else { version.value.clone() };
    KeyValue {
        key: key.clone(),
        create_revision: version.create_revision,
        mod_revision: version.mod_revision,
        version: version.version,
        value: value.unwrap_or_default(),
        lease: version.lease,
    }
}
