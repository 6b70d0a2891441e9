//! Ring-wide settings: number, width and limit of points.

use crate::circle::Circle;

/// The number, width and limit of a ring's points. Programs that must agree on owners need the same
/// settings, except for `points_max`.
///
/// ```
/// use althing_ring::{PointBits, RapidHash, Ring, Settings};
///
/// let settings = Settings::default().points_per_weight(40).point_bits(PointBits::ThirtyTwo);
/// let ring = Ring::with_hasher(settings, RapidHash, ["a", "b"])?;
/// assert_eq!(ring.points().len(), 80);
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Settings {
    /// Points (virtual nodes) per unit of weight, at least 1. More points give a more even
    /// distribution: the relative standard deviation of a node's share is about `1 / sqrt(points)`.
    /// Each point uses about 20 bytes.
    pub points_per_weight: u32,
    /// Number of hash bits that determine a position.
    pub point_bits: PointBits,
    /// Maximum total number of points, which keeps a large weight from exhausting memory. Capped at
    /// [`Circle::POINTS_MAX`].
    #[cfg_attr(feature = "serde", serde(skip, default = "points_max"))]
    pub points_max: usize,
}

/// The number of upper hash bits that determine a position on the ring.
///
/// ```
/// use althing_ring::{Placement, PointBits, RapidHash, Ring, Settings};
///
/// let settings = Settings::default().point_bits(PointBits::ThirtyTwo);
/// let ring = Ring::with_hasher(settings, RapidHash, ["a", "b"])?;
/// for (point, id) in ring.points() {
///     assert_eq!(ring.owner_of(point | 0xffff_ffff), Some(id));
/// }
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum PointBits {
    /// The upper 32 bits, for hashes such as CRC-32.
    ThirtyTwo,
    /// The upper **44** bits of a 64-bit hash, which is all that a [`Circle`] keeps. Among a
    /// million points, the chance of any collision is about 1 in 30, and id order resolves it.
    #[default]
    #[cfg_attr(feature = "serde", serde(alias = "SixtyFour"))]
    FortyFour,
}

impl PointBits {
    /// Returns the mask of the significant hash bits.
    #[inline]
    pub(crate) fn mask(self) -> u64 {
        match self {
            Self::ThirtyTwo => !0 << 32,
            Self::FortyFour => crate::point::POSITION_MASK,
        }
    }
}

impl Default for Settings {
    /// Returns 160 points per unit of weight, 44-bit positions, and a limit of 16,777,216 points
    /// (about 340 MB).
    fn default() -> Self {
        Self { points_per_weight: 160, point_bits: PointBits::default(), points_max: points_max() }
    }
}

fn points_max() -> usize {
    1 << 24
}

impl Settings {
    /// Sets the number of points per unit of weight.
    ///
    /// ```
    /// use althing_ring::{RapidHash, Ring, RingError, Settings};
    ///
    /// let settings = |points| Settings::default().points_per_weight(points);
    /// let ring = Ring::with_hasher(settings(1_000), RapidHash, ["a", "b"])?;
    /// assert_eq!(ring.points().len(), 2_000);
    /// let refused = Err(RingError::NoPointsPerWeight);
    /// assert_eq!(Ring::with_hasher(settings(0), RapidHash, ["a", "b"]), refused);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn points_per_weight(self, points_per_weight: u32) -> Self {
        Self { points_per_weight, ..self }
    }

    /// Sets the number of hash bits that determine a position.
    ///
    /// ```
    /// use althing_ring::{PointBits, RapidHash, Ring, Settings};
    ///
    /// let settings = Settings::default().point_bits(PointBits::ThirtyTwo);
    /// let ring = Ring::with_hasher(settings, RapidHash, ["a", "b"])?;
    /// assert!(ring.points().all(|(point, _)| point << 32 == 0));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn point_bits(self, point_bits: PointBits) -> Self {
        Self { point_bits, ..self }
    }

    /// Sets the maximum total number of points, capped at [`Circle::POINTS_MAX`].
    ///
    /// ```
    /// use althing_ring::{RapidHash, Ring, RingError, Settings};
    ///
    /// let ring = Ring::with_hasher(Settings::default().points_max(319), RapidHash, ["a", "b"]);
    /// assert_eq!(ring, Err(RingError::TooManyPoints { needed: 320, max: 319 }));
    /// ```
    #[must_use]
    pub fn points_max(self, points_max: usize) -> Self {
        Self { points_max: points_max.min(Circle::POINTS_MAX), ..self }
    }
}
