//! The error type for building and changing a set of nodes.

use core::fmt;

/// An invalid set of nodes, or an invalid change to one. A failed change leaves the set unchanged.
///
/// ```
/// use althing_ring::{Ring, RingError};
///
/// assert_eq!(Ring::new(["a", "b", "a"]).unwrap_err(), RingError::DuplicateNode);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RingError {
    /// Two nodes have the same id.
    DuplicateNode,
    /// No node has the given id.
    UnknownNode,
    /// [`Settings::points_per_weight`](crate::Settings::points_per_weight) is 0.
    NoPointsPerWeight,
    /// The number of nodes exceeds the maximum.
    TooManyNodes {
        /// Maximum number of nodes.
        max: usize,
    },
    /// The number of points exceeds the maximum. The limit keeps a large weight from exhausting
    /// memory.
    TooManyPoints {
        /// Number of points that the nodes need.
        needed: u64,
        /// Maximum number of points.
        max: usize,
    },
}

impl fmt::Display for RingError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DuplicateNode => write!(formatter, "duplicate node id"),
            Self::UnknownNode => write!(formatter, "node not found"),
            Self::NoPointsPerWeight => write!(formatter, "points per weight must be at least 1"),
            Self::TooManyNodes { max } => write!(formatter, "too many nodes: the maximum is {max}"),
            Self::TooManyPoints { needed, max } => {
                write!(formatter, "too many points: {needed} needed, the maximum is {max}")
            }
        }
    }
}

impl core::error::Error for RingError {}
