//! Packs a point into one `u64` *entry*: 44 bits of position above 20 bits of slot (node number).
//! One load reads both, and sorting points is sorting integers.

/// Number of low bits of an entry that hold the slot.
const SLOT_BITS: u32 = 20;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;

/// Mask of the upper 44 bits of an entry or hash, which hold the position.
pub(crate) const POINT_MASK: u64 = !SLOT_MASK;

/// Maximum number of slots: 1,048,576.
pub(crate) const SLOTS_MAX: usize = 1 << SLOT_BITS;

#[inline]
pub(crate) fn word(point: u64, slot: u32) -> u64 {
    debug_assert!(u64::from(slot) <= SLOT_MASK);
    point & POINT_MASK | u64::from(slot)
}

#[inline]
pub(crate) fn point_of(word: u64) -> u64 {
    word & POINT_MASK
}

#[inline]
pub(crate) fn slot_of(word: u64) -> u32 {
    (word & SLOT_MASK) as u32
}

/// Returns the bucket of a hash or entry among `count` equal ranges, and its 15-bit offset within
/// that bucket.
#[inline]
pub(crate) fn stretch(hash: u64, count: usize) -> (usize, u16) {
    let place = (hash >> 32) * count as u64;
    ((place >> 32) as usize, (place as u32 >> 17) as u16)
}
