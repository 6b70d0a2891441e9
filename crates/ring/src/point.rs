//! Packs a point into one `u64` *entry*: 44 bits of position above 20 bits of slot (node number).
//! One load reads both, and sorting points is sorting integers.

/// Number of low bits of an entry that hold the slot.
const SLOT_BITS: u32 = 20;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;

/// Mask of the upper 44 bits of an entry or hash, which hold the position.
pub(crate) const POSITION_MASK: u64 = !SLOT_MASK;

/// Maximum number of slots: 1,048,576.
pub(crate) const SLOTS_MAX: usize = 1 << SLOT_BITS;

#[inline]
pub(crate) fn pack(point: u64, slot: u32) -> u64 {
    assert!(u64::from(slot) <= SLOT_MASK);
    point & POSITION_MASK | u64::from(slot)
}

#[inline]
pub(crate) fn position_of(entry: u64) -> u64 {
    entry & POSITION_MASK
}

#[inline]
pub(crate) fn slot_of(entry: u64) -> u32 {
    (entry & SLOT_MASK) as u32
}

/// Returns the bucket of a hash or entry among `count` equal ranges, and its 15-bit offset within
/// that bucket.
#[inline]
pub(crate) fn locate_bucket(hash: u64, count: usize) -> (usize, u16) {
    let scaled = (hash >> 32) * count as u64;
    ((scaled >> 32) as usize, (scaled as u32 >> 17) as u16)
}
