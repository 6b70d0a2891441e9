//! The version history (MVCC) of a single key.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::Value;

/// One version of a key: the result of a put, or the tombstone of a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// The revision of the write.
    pub(crate) mod_revision: i64,
    /// The revision that created the key; zero in a tombstone.
    pub(crate) create_revision: i64,
    /// Writes since the key was created; zero in a tombstone.
    pub(crate) version: i64,
    /// The ID of the attached lease, or zero for none.
    pub(crate) lease: i64,
    /// The value, or `None` in a tombstone.
    pub(crate) value: Option<Value>,
    /// The sub-revision: the zero-based position among the writes of the same revision.
    pub(crate) sub: u32,
}

impl Version {
    pub(crate) const fn tombstone(mod_revision: i64, sub: u32) -> Self {
        Self { mod_revision, create_revision: 0, version: 0, lease: 0, value: None, sub }
    }

    pub(crate) const fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    pub(crate) fn unless_tombstone(&self) -> Option<&Self> {
        (!self.is_tombstone()).then_some(self)
    }

    /// Returns the revision and sub-revision of the write.
    pub(crate) const fn revision_and_sub(&self) -> (i64, u32) {
        (self.mod_revision, self.sub)
    }
}

/// The versions of one key, from the oldest that is kept to the latest.
///
/// **Invariants**: versions are in strictly ascending order of `(mod_revision, sub)`; there is
/// always one.
#[derive(Clone, Debug)]
pub(crate) struct History {
    /// Stored separately, because most reads need it and most keys have no other version.
    latest: Version,
    older: Option<Arc<OlderVersions>>,
}

/// The superseded versions of a key.
#[derive(Clone, Debug)]
enum OlderVersions {
    /// Needs one allocation instead of four. A large delete creates one of these for every key.
    One(Version),
    Many(VersionBlocks),
}

/// Superseded versions in blocks. If a snapshot shares them, the next write copies one block
/// instead of the whole history.
#[derive(Clone, Debug)]
struct VersionBlocks {
    /// Never empty, and contains no empty block.
    blocks: VecDeque<Arc<VecDeque<Version>>>,
}

const BLOCK_VERSIONS_MAX: usize = 64;

/// Selects the versions that a write makes obsolete.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SweepBound {
    /// All versions before the write at this revision and sub-revision.
    By((i64, u32)),
    /// Like `By`, plus the write's own version if it is a tombstone.
    ByOrDelete((i64, u32)),
}

impl History {
    pub(crate) const fn new(first: Version) -> Self {
        Self { latest: first, older: None }
    }

    pub(crate) const fn latest(&self) -> &Version {
        &self.latest
    }

    /// Removes the lease ID from the latest version.
    pub(crate) const fn detach_lease(&mut self) {
        self.latest.lease = 0;
    }

    /// Returns the version visible at `revision`, or `None` if the key did not exist then.
    pub(crate) fn at(&self, revision: i64) -> Option<&Version> {
        if self.latest.mod_revision <= revision {
            return self.latest.unless_tombstone();
        }
        self.older.as_ref()?.at(revision)?.unless_tombstone()
    }

    pub(crate) fn push(&mut self, version: Version) {
        assert!(
            version.revision_and_sub() > self.latest.revision_and_sub(),
            "versions are pushed in ascending order"
        );
        let superseded = std::mem::replace(&mut self.latest, version);
        match &mut self.older {
            Some(older) => Arc::make_mut(older).push(superseded),
            None => self.older = Some(Arc::new(OlderVersions::One(superseded))),
        }
    }

    /// Removes and returns the latest version. Returns `None` if it is the only one, and the caller
    /// must then remove the key.
    pub(crate) fn pop_latest(&mut self) -> Option<Version> {
        let older = Arc::make_mut(self.older.as_mut()?);
        let (version, is_empty) = older.pop(VersionBlocks::pop_back);
        if is_empty {
            self.older = None;
        }
        Some(std::mem::replace(&mut self.latest, version))
    }

    /// Returns the version written at exactly this revision and sub-revision.
    pub(crate) fn written_at(&self, at: (i64, u32)) -> Option<&Version> {
        if self.latest.revision_and_sub() == at {
            return Some(&self.latest);
        }
        self.older.as_ref()?.written_at(at)
    }

    /// Returns whether [`Self::pop_superseded`] would drop a version.
    pub(crate) fn has_superseded(&self, by: SweepBound) -> bool {
        let Some(older) = &self.older else { return false };
        let oldest = older.oldest();
        match by {
            SweepBound::By(at) => oldest.revision_and_sub() < at,
            SweepBound::ByOrDelete(at) => {
                oldest.revision_and_sub() < at
                    || (oldest.is_tombstone() && oldest.revision_and_sub() == at)
            }
        }
    }

    /// Drops the oldest version if it is superseded. The latest version stays; see
    /// [`Self::is_only_tombstone`].
    pub(crate) fn pop_superseded(&mut self, by: SweepBound) -> Option<Version> {
        if !self.has_superseded(by) {
            return None;
        }
        let older = Arc::make_mut(self.older.as_mut()?);
        let (version, is_empty) = older.pop(VersionBlocks::pop_front);
        if is_empty {
            self.older = None;
        }
        Some(version)
    }

    /// Returns the oldest version.
    pub(crate) fn oldest(&self) -> &Version {
        self.older.as_deref().map_or(&self.latest, OlderVersions::oldest)
    }

    /// Copies the oldest version's value out of its buffer, and returns its size.
    pub(crate) fn detach_oldest_value(&mut self) -> usize {
        let oldest = match self.older.as_mut().map(Arc::make_mut) {
            None => &mut self.latest,
            Some(OlderVersions::One(only)) => only,
            Some(OlderVersions::Many(many)) => &mut Arc::make_mut(&mut many.blocks[0])[0],
        };
        let Some(value) = &mut oldest.value else { return 0 };
        value.detach();
        value.len()
    }

    /// Returns whether only a tombstone written at or before `at` remains.
    pub(crate) fn is_only_tombstone(&self, at: (i64, u32)) -> bool {
        self.older.is_none() && self.latest.is_tombstone() && self.latest.revision_and_sub() <= at
    }

    /// Returns all stored versions, oldest first.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &Version> {
        let (one, many) = match self.older.as_deref() {
            None => (None, None),
            Some(OlderVersions::One(version)) => (Some(version), None),
            Some(OlderVersions::Many(many)) => (None, Some(&many.blocks)),
        };
        let many = many.into_iter().flatten().flat_map(|block| block.iter());
        one.into_iter().chain(many).chain(std::iter::once(&self.latest))
    }
}

impl OlderVersions {
    fn oldest(&self) -> &Version {
        match self {
            Self::One(only) => only,
            Self::Many(many) => &many.blocks[0][0],
        }
    }

    fn at(&self, revision: i64) -> Option<&Version> {
        match self {
            Self::One(only) => (only.mod_revision <= revision).then_some(only),
            Self::Many(many) => many.at(revision),
        }
    }

    fn written_at(&self, at: (i64, u32)) -> Option<&Version> {
        match self {
            Self::One(only) => (only.revision_and_sub() == at).then_some(only),
            Self::Many(many) => many.written_at(at),
        }
    }

    fn push(&mut self, version: Version) {
        match self {
            Self::One(only) => {
                let mut many = VersionBlocks::new(only.clone());
                many.push(version);
                *self = Self::Many(many);
            }
            Self::Many(many) => many.push(version),
        }
    }

    /// Removes the version at one end. If the returned flag is set, the caller must drop `self`.
    fn pop(&mut self, end: fn(&mut VersionBlocks) -> (Version, bool)) -> (Version, bool) {
        match self {
            Self::One(only) => (only.clone(), true),
            Self::Many(many) => end(many),
        }
    }
}

impl VersionBlocks {
    fn new(version: Version) -> Self {
        Self { blocks: VecDeque::from([new_block_with(version)]) }
    }

    fn at(&self, revision: i64) -> Option<&Version> {
        let after = self.blocks.partition_point(|block| block[0].mod_revision <= revision);
        let block = &self.blocks[after.checked_sub(1)?];
        let after = block.partition_point(|version| version.mod_revision <= revision);
        Some(&block[after - 1])
    }

    fn written_at(&self, at: (i64, u32)) -> Option<&Version> {
        let after = self.blocks.partition_point(|block| block[0].revision_and_sub() <= at);
        let block = &self.blocks[after.checked_sub(1)?];
        block.binary_search_by_key(&at, Version::revision_and_sub).ok().map(|found| &block[found])
    }

    fn push(&mut self, version: Version) {
        match self.blocks.back_mut() {
            Some(block) if block.len() < BLOCK_VERSIONS_MAX => {
                Arc::make_mut(block).push_back(version);
            }
            _ => self.blocks.push_back(new_block_with(version)),
        }
    }

    /// Removes the newest version. The flag is set if none remains.
    fn pop_back(&mut self) -> (Version, bool) {
        let block = Arc::make_mut(self.blocks.back_mut().expect("there is always a block"));
        let version = block.pop_back().expect("no block is empty");
        if block.is_empty() {
            self.blocks.pop_back();
        }
        (version, self.blocks.is_empty())
    }

    /// Removes the oldest version. The flag is set if none remains.
    fn pop_front(&mut self) -> (Version, bool) {
        let block = Arc::make_mut(self.blocks.front_mut().expect("there is always a block"));
        let version = block.pop_front().expect("no block is empty");
        if block.is_empty() {
            self.blocks.pop_front();
        }
        (version, self.blocks.is_empty())
    }
}

fn new_block_with(version: Version) -> Arc<VecDeque<Version>> {
    Arc::new(VecDeque::from([version]))
}
