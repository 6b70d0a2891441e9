//! The sorted points of a ring, and the search for the first point at or after a hash.
//!
//! This is the lowest layer: it stores node numbers, not names. [`Ring`](crate::Ring) derives
//! points from names and weights, and each compatibility format uses its program's rules.

use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::cells::Cells;
use crate::error::RingError;
use crate::lines::Lines;
use crate::word::{POINT_MASK, SLOTS_MAX, point_of, slot_of, word};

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
    words: Vec<u64>,
    lines: Lines,
    cells: Cells,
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
        let mut words = Vec::new();
        for (point, slot) in points {
            if slot as usize >= SLOTS_MAX {
                return Err(RingError::TooManyNodes { max: SLOTS_MAX });
            }
            if words.len() >= Self::POINTS_MAX {
                let needed = words.len() as u64 + 1;
                return Err(RingError::TooManyPoints { needed, max: Self::POINTS_MAX });
            }
            words.push(word(point, slot));
        }
        Ok(Self::from_words(words))
    }

    /// Drops the direct table to save memory, for callers that never use [`Self::owner`]. The next
    /// change rebuilds it.
    pub(crate) fn without_cells(self) -> Self {
        Self { cells: Cells::default(), ..self }
    }

    /// Returns the capacity to allocate for `points` points. The headroom lets the next node be
    /// added without a reallocation.
    pub(crate) fn room(points: usize) -> usize {
        points + points / 16
    }

    /// Creates a circle from unsorted entries. Entries with equal positions keep their order.
    pub(crate) fn from_words(mut words: Vec<u64>) -> Self {
        words.shrink_to(Self::room(words.len()));
        let lines = Lines::sort(&mut words);
        let mut cells = Cells::default();
        cells.follow(&words);
        Self { words, lines, cells }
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
        self.words.len()
    }

    /// Returns `true` if the circle has no points.
    ///
    /// ```
    /// assert!(althing_ring::Circle::default().is_empty());
    /// ```
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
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
        self.quick_owner(hash).or_else(|| self.search_owner(hash))
    }

    /// Fast path of [`Self::owner`], which resolves almost all hashes. `None` means that
    /// [`Self::search_owner`] is needed. Uses at most the upper 32 bits of `hash`.
    #[inline]
    pub(crate) fn quick_owner(&self, hash: u64) -> Option<u32> {
        if self.cells.is_empty() {
            return self.lines.next(hash).map(|[slot]| slot);
        }
        self.cells.owner(hash)
    }

    /// Slow path of [`Self::owner`]: tries the bucket index, then the sorted entries.
    #[inline]
    pub(crate) fn search_owner(&self, hash: u64) -> Option<u32> {
        self.lines.next(hash).map(|[slot]| slot).or_else(|| self.seek_owner(hash))
    }

    /// Looks up the owner in the sorted entries. About one hash in several thousand needs this.
    #[cold]
    fn seek_owner(&self, hash: u64) -> Option<u32> {
        self.successor(hash).map(|position| slot_of(self.words[position]))
    }

    /// Returns the slots of the next `COUNT` points at or after `hash`, or `None` if the bucket
    /// index cannot resolve them. Repeated slots may be omitted.
    #[inline]
    pub(crate) fn quick_next<const COUNT: usize>(&self, hash: u64) -> Option<[u32; COUNT]> {
        self.lines.next(hash)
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
        let position = self.lower_bound(point_of(hash));
        (!self.is_empty()).then_some(if position == self.len() { 0 } else { position })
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
        let behind = match point_of(hash).checked_add(!POINT_MASK + 1) {
            Some(next) => self.lower_bound(next),
            None => self.len(),
        };
        let last = behind.checked_sub(1).or_else(|| self.len().checked_sub(1))?;
        Some(self.lower_bound(point_of(self.words[last])))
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
    pub fn point(&self, position: usize) -> Option<(u64, u32)> {
        self.words.get(position).map(|&word| (point_of(word), slot_of(word)))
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
        self.words.iter().map(|&word| (point_of(word), slot_of(word)))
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
        let (before, after) = self.words.split_at(self.lower_bound(point_of(hash)));
        Walk { now: after.iter(), later: before }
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
        self.words.capacity() * size_of::<u64>() + self.lines.bytes() + self.cells.bytes()
    }

    /// Returns the number of points with a position below `target`.
    #[inline]
    fn lower_bound(&self, target: u64) -> usize {
        self.lines.position(target, &self.words)
    }

    /// Merges the sorted entries `added` into the circle. `order` compares the slots of points at
    /// the same position.
    pub(crate) fn insert(&mut self, added: &[u64], order: impl Fn(u32, u32) -> Ordering) {
        if added.is_empty() {
            return;
        }
        let positions: Vec<usize> = added
            .iter()
            .map(|&word| self.rank(word, |slot| order(slot, slot_of(word)).is_le()))
            .collect();
        let mut end = self.words.len();
        self.words.resize(end + added.len(), 0);
        for (before, (&word, &position)) in added.iter().zip(&positions).enumerate().rev() {
            self.words.copy_within(position..end, position + before + 1);
            self.words[position + before] = word;
            end = position;
        }
        self.lines.update(&self.words, added);
        self.cells.follow(&self.words);
    }

    /// Removes the entries `removed`, which must be sorted and present. `order` must be the one
    /// given to [`Self::insert`].
    pub(crate) fn remove(&mut self, removed: &[u64], order: impl Fn(u32, u32) -> Ordering) {
        let Some(&first) = removed.first() else { return };
        let mut position = 0;
        let mut positions = Vec::with_capacity(removed.len());
        let mut previous = !first;
        for &word in removed {
            position = if word == previous {
                position + 1
            } else {
                self.rank(word, |slot| order(slot, slot_of(word)).is_lt())
            };
            assert_eq!(self.words[position], word, "a removed point must be present");
            positions.push(position);
            previous = word;
        }
        let mut to = positions[0];
        for (number, &position) in positions.iter().enumerate() {
            let end = positions.get(number + 1).copied().unwrap_or(self.words.len());
            self.words.copy_within(position + 1..end, to);
            to += end - position - 1;
        }
        self.words.truncate(to);
        self.lines.update(&self.words, removed);
        self.cells.follow(&self.words);
    }

    /// Returns the number of points that sort before `entry`: those at lower positions, and those
    /// at the same position whose slot satisfies `before`.
    fn rank(&self, word: u64, before: impl Fn(u32) -> bool) -> usize {
        let start = self.lower_bound(point_of(word));
        let rest = &self.words[start..];
        if rest.first().is_none_or(|&next| point_of(next) != point_of(word)) {
            return start;
        }
        start
            + rest
                .partition_point(|&next| point_of(next) == point_of(word) && before(slot_of(next)))
    }
}

/// Circles are equal if they have the same points.
impl PartialEq for Circle {
    fn eq(&self, other: &Self) -> bool {
        self.words == other.words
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
    now: core::slice::Iter<'a, u64>,
    later: &'a [u64],
}

impl Iterator for Walk<'_> {
    type Item = u32;

    #[inline]
    fn next(&mut self) -> Option<u32> {
        if let Some(&word) = self.now.next() {
            return Some(slot_of(word));
        }
        self.now = core::mem::take(&mut self.later).iter();
        self.now.next().map(|&word| slot_of(word))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.now.len() + self.later.len();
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
