//! The sorted points of a ring, and the search for the first point at or after a hash.
//!
//! This is the lowest layer: it stores node numbers, not names. [`Ring`](crate::Ring) derives
//! points from names and weights, and each compatibility format uses its program's rules.

use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::bucket_index::BucketIndex;
use crate::direct_table::DirectTable;
use crate::error::RingError;
use crate::point::{POSITION_MASK, SLOTS_MAX, pack, position_of, slot_of};

/// A sorted list of points (virtual nodes). Each point has a position in the hash space and a
/// *slot*: a caller-defined node number below [`Circle::SLOTS_MAX`].
///
/// Positions are 64-bit hashes, of which the upper 44 bits are kept. A 32-bit position goes into
/// the upper half and loses no bits. Points at the same position stay in insertion order, and a
/// lookup finds the first of them.
///
/// ```
/// use althing_ring::{Circle, hash_of_u32};
///
/// let points = [(300, 7), (100, 4), (200, 5)];
/// let circle = Circle::new(points.map(|(point, slot)| (hash_of_u32(point), slot)))?;
/// assert_eq!(circle.owner(hash_of_u32(150)), Some(5));
/// assert_eq!(circle.owner(hash_of_u32(200)), Some(5));
/// assert_eq!(circle.owner(hash_of_u32(301)), Some(4));
/// # Ok::<(), althing_ring::RingError>(())
/// ```
///
/// **Invariant**: `entries` is sorted by position.
#[derive(Clone, Debug, Default)]
pub struct Circle {
    entries: Vec<u64>,
    bucket_index: BucketIndex,
    direct_table: DirectTable,
}

impl Circle {
    /// Maximum number of slots: 1,048,576.
    ///
    /// ```
    /// use althing_ring::{Circle, RingError};
    ///
    /// let slot = Circle::SLOTS_MAX as u32;
    /// let refused = RingError::TooManyNodes { max: 1_048_576 };
    /// assert_eq!(Circle::new([(0, slot)]), Err(refused));
    /// assert_eq!(Circle::new([(0, slot - 1)])?.owner(7), Some(slot - 1));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub const SLOTS_MAX: usize = SLOTS_MAX;

    /// Maximum number of points: 2,147,483,648. A circle uses about 20 bytes per point, plus up to
    /// 512 KiB.
    ///
    /// ```
    /// use althing_ring::{Circle, Settings};
    ///
    /// let settings = Settings::default().points_max(usize::MAX);
    /// assert_eq!(settings.points_max, Circle::POINTS_MAX);
    /// ```
    pub const POINTS_MAX: usize = 1 << 31;

    /// Creates a circle from `(position, slot)` pairs in any order. Pairs with equal positions keep
    /// their order.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new([(2 << 60, 3), (1 << 60, 5), (1 << 60, 4)])?;
    /// assert!(circle.points().eq([(1 << 60, 5), (1 << 60, 4), (2 << 60, 3)]));
    /// assert_eq!(circle.owner(0), Some(5));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails if a slot or the number of points exceeds its maximum.
    pub fn new(points: impl IntoIterator<Item = (u64, u32)>) -> Result<Self, RingError> {
        let mut entries = Vec::new();
        for (point, slot) in points {
            if slot as usize >= SLOTS_MAX {
                return Err(RingError::TooManyNodes { max: SLOTS_MAX });
            }
            if entries.len() >= Self::POINTS_MAX {
                let needed = entries.len() as u64 + 1;
                return Err(RingError::TooManyPoints { needed, max: Self::POINTS_MAX });
            }
            entries.push(pack(point, slot));
        }
        Ok(Self::from_entries(entries))
    }

    /// Drops the direct table to save memory, for callers that never use [`Self::owner`]. The next
    /// change rebuilds it.
    pub(crate) fn without_direct_table(self) -> Self {
        Self { direct_table: DirectTable::default(), ..self }
    }

    /// Returns the capacity to allocate for `points` points. The headroom lets the next node be
    /// added without a reallocation.
    pub(crate) fn initial_capacity(points: usize) -> usize {
        points + points / 16
    }

    /// Creates a circle from unsorted entries. Entries with equal positions keep their order.
    pub(crate) fn from_entries(mut entries: Vec<u64>) -> Self {
        entries.shrink_to(Self::initial_capacity(entries.len()));
        let bucket_index = BucketIndex::sort_and_build(&mut entries);
        let mut direct_table = DirectTable::default();
        direct_table.rebuild(&entries);
        Self { entries, bucket_index, direct_table }
    }

    /// Returns the number of points.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new([(1 << 60, 0), (1 << 60, 1)])?;
    /// assert_eq!(circle.len(), 2, "colliding points count separately");
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns `true` if the circle has no points.
    ///
    /// ```
    /// assert!(althing_ring::Circle::default().is_empty());
    /// ```
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the slot of the first point at or after `hash`, wrapping around at the end. Returns
    /// `None` if the circle is empty.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new([(1 << 60, 0), (2 << 60, 1)])?;
    /// assert_eq!(circle.owner((1 << 60) + 0xf_ffff), Some(0)); // The low 20 bits are ignored.
    /// assert_eq!(circle.owner((1 << 60) + 0x10_0000), Some(1));
    /// assert_eq!(circle.owner(u64::MAX), Some(0));
    /// assert_eq!(Circle::default().owner(7), None);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[inline]
    pub fn owner(&self, hash: u64) -> Option<u32> {
        self.owner_fast(hash).or_else(|| self.owner_slow(hash))
    }

    /// Fast path of [`Self::owner`], which resolves almost all hashes. `None` means that
    /// [`Self::owner_slow`] is needed. Uses at most the upper 32 bits of `hash`.
    #[inline]
    pub(crate) fn owner_fast(&self, hash: u64) -> Option<u32> {
        if self.direct_table.is_empty() {
            return self.bucket_index.next_slots(hash).map(|[slot]| slot);
        }
        self.direct_table.owner(hash)
    }

    /// Slow path of [`Self::owner`]: tries the bucket index, then the sorted entries.
    #[inline]
    pub(crate) fn owner_slow(&self, hash: u64) -> Option<u32> {
        self.bucket_index
            .next_slots(hash)
            .map(|[slot]| slot)
            .or_else(|| self.owner_from_entries(hash))
    }

    /// Looks up the owner in the sorted entries. About one hash in several thousand needs this.
    #[cold]
    fn owner_from_entries(&self, hash: u64) -> Option<u32> {
        self.successor(hash).map(|index| slot_of(self.entries[index]))
    }

    /// Returns the slots of the next `COUNT` points at or after `hash`, or `None` if the bucket
    /// index cannot resolve them. Repeated slots may be omitted.
    #[inline]
    pub(crate) fn next_slots<const COUNT: usize>(&self, hash: u64) -> Option<[u32; COUNT]> {
        self.bucket_index.next_slots(hash)
    }

    /// Returns the index of the first point at or after `hash`, wrapping around at the end. Returns
    /// `None` if the circle is empty.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new([(1 << 60, 0), (2 << 60, 1)])?;
    /// assert_eq!(circle.successor(1 << 60), Some(0));
    /// assert_eq!(circle.successor(3 << 60), Some(0));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[inline]
    pub fn successor(&self, hash: u64) -> Option<usize> {
        let index = self.lower_bound(position_of(hash));
        (!self.is_empty()).then_some(if index == self.len() { 0 } else { index })
    }

    /// Returns the index of the last point at or before `hash`, wrapping around at the start. If
    /// several points share that position, returns the first. Returns `None` if the circle is
    /// empty.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new([(1 << 60, 0), (2 << 60, 1), (2 << 60, 2)])?;
    /// assert_eq!(circle.predecessor(1 << 60), Some(0));
    /// assert_eq!(circle.predecessor(0), Some(1));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn predecessor(&self, hash: u64) -> Option<usize> {
        let end = match position_of(hash).checked_add(!POSITION_MASK + 1) {
            Some(next) => self.lower_bound(next),
            None => self.len(),
        };
        let last = end.checked_sub(1).or_else(|| self.len().checked_sub(1))?;
        Some(self.lower_bound(position_of(self.entries[last])))
    }

    /// Returns the position and slot of the point at `index`, or `None` if it is out of range.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new([(2 << 60, 1), (1 << 60, 0)])?;
    /// assert_eq!(circle.point(1), Some((2 << 60, 1)));
    /// assert_eq!(circle.point(2), None);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[inline]
    pub fn point(&self, index: usize) -> Option<(u64, u32)> {
        self.entries.get(index).map(|&entry| (position_of(entry), slot_of(entry)))
    }

    /// Returns the position and slot of every point, in ascending order of position.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new([(2 << 60, 1), (1 << 60, 0)])?;
    /// assert!(circle.points().eq([(1 << 60, 0), (2 << 60, 1)]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn points(&self) -> impl ExactSizeIterator<Item = (u64, u32)> + '_ {
        self.entries.iter().map(|&entry| (position_of(entry), slot_of(entry)))
    }

    /// Returns the slots of all points, going once around the circle from the first point at or
    /// after `hash`.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new([(1 << 60, 0), (2 << 60, 1), (3 << 60, 0)])?;
    /// assert!(circle.walk(2 << 60).eq([1, 0, 0]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[inline]
    pub fn walk(&self, hash: u64) -> Walk<'_> {
        let (before, after) = self.entries.split_at(self.lower_bound(position_of(hash)));
        Walk { current: after.iter(), wrapped: before }
    }

    /// Returns the heap memory used, in bytes.
    ///
    /// ```
    /// use althing_ring::Circle;
    ///
    /// let circle = Circle::new((0..160_000).map(|point| (point << 44, 0)))?;
    /// assert!(circle.heap_bytes() < 21 * circle.len() + (1 << 19));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn heap_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<u64>()
            + self.bucket_index.heap_bytes()
            + self.direct_table.heap_bytes()
    }

    /// Returns the number of points with a position below `target`.
    #[inline]
    fn lower_bound(&self, target: u64) -> usize {
        self.bucket_index.lower_bound(target, &self.entries)
    }

    /// Merges the sorted entries `added` into the circle. `order` compares the slots of points at
    /// the same position.
    pub(crate) fn insert(&mut self, added: &[u64], order: impl Fn(u32, u32) -> Ordering) {
        if added.is_empty() {
            return;
        }
        let indexes: Vec<usize> = added
            .iter()
            .map(|&entry| self.rank(entry, |slot| order(slot, slot_of(entry)).is_le()))
            .collect();
        let mut end = self.entries.len();
        self.entries.resize(end + added.len(), 0);
        for (before, (&entry, &index)) in added.iter().zip(&indexes).enumerate().rev() {
            self.entries.copy_within(index..end, index + before + 1);
            self.entries[index + before] = entry;
            end = index;
        }
        self.bucket_index.update(&self.entries, added);
        self.direct_table.rebuild(&self.entries);
    }

    /// Removes the entries `removed`, which must be sorted and present. `order` must be the one
    /// given to [`Self::insert`].
    pub(crate) fn remove(&mut self, removed: &[u64], order: impl Fn(u32, u32) -> Ordering) {
        let Some(&first) = removed.first() else { return };
        let mut index = 0;
        let mut indexes = Vec::with_capacity(removed.len());
        let mut previous = !first;
        for &entry in removed {
            index = if entry == previous {
                index + 1
            } else {
                self.rank(entry, |slot| order(slot, slot_of(entry)).is_lt())
            };
            assert_eq!(self.entries[index], entry, "a removed point must be present");
            indexes.push(index);
            previous = entry;
        }
        let mut to = indexes[0];
        for (number, &index) in indexes.iter().enumerate() {
            let end = indexes.get(number + 1).copied().unwrap_or(self.entries.len());
            self.entries.copy_within(index + 1..end, to);
            to += end - index - 1;
        }
        self.entries.truncate(to);
        self.bucket_index.update(&self.entries, removed);
        self.direct_table.rebuild(&self.entries);
    }

    /// Returns the number of points that sort before `entry`: those at lower positions, and those
    /// at the same position whose slot satisfies `before`.
    fn rank(&self, entry: u64, before: impl Fn(u32) -> bool) -> usize {
        let start = self.lower_bound(position_of(entry));
        let rest = &self.entries[start..];
        if rest.first().is_none_or(|&next| position_of(next) != position_of(entry)) {
            return start;
        }
        start
            + rest.partition_point(|&next| {
                position_of(next) == position_of(entry) && before(slot_of(next))
            })
    }
}

/// Circles are equal if they have the same points.
impl PartialEq for Circle {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Eq for Circle {}

/// An iterator over the slots of all points, once around a circle. Created by [`Circle::walk`].
///
/// ```
/// use althing_ring::Circle;
///
/// let circle = Circle::new([(1 << 60, 0), (2 << 60, 1), (3 << 60, 0)])?;
/// let mut walk = circle.walk(2 << 60);
/// assert_eq!((walk.next(), walk.len()), (Some(1), 2));
/// assert!(walk.eq([0, 0]), "a slot appears once per point");
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Walk<'a> {
    current: core::slice::Iter<'a, u64>,
    wrapped: &'a [u64],
}

impl Iterator for Walk<'_> {
    type Item = u32;

    #[inline]
    fn next(&mut self) -> Option<u32> {
        if let Some(&entry) = self.current.next() {
            return Some(slot_of(entry));
        }
        self.current = core::mem::take(&mut self.wrapped).iter();
        self.current.next().map(|&entry| slot_of(entry))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.current.len() + self.wrapped.len();
        (left, Some(left))
    }
}

impl ExactSizeIterator for Walk<'_> {}

/// Widens a 32-bit hash or position to 64 bits by shifting it into the upper half.
///
/// ```
/// assert_eq!(althing_ring::hash_of_u32(0x1234_5678), 0x1234_5678_0000_0000);
/// ```
#[inline]
pub const fn hash_of_u32(hash: u32) -> u64 {
    (hash as u64) << 32
}
