//! Spreads files from one source to many receivers, each of which serves what it has.
//!
//! A [`Manifest`] lists the files and the digest of each piece. A receiver pulls on [`LANES`]
//! connections, whose peers [`Neighbours`] chooses. On each, it repeats these [`Message`]s:
//!
//! ```text
//! receiver                              server
//!    | Want(what it has or awaits) ------> |  Pieces::offer: the one that it has sent least
//!    | <------------------------ Offer(i)  |
//!    | Accept, unless another lane has i > |
//!    | <----------------------------- Data |
//! ```
//!
//! The source so sends each piece once before it repeats any. The crate does no I/O, reads no clock
//! and computes no digest.

mod layout;
mod manifest;
mod message;
mod modes;
mod neighbours;
mod pieces;

pub use layout::{Entry, InvalidLayout, Kind, Layout, Part};
pub use manifest::{Digest, Manifest};
pub use message::Message;
pub use modes::Modes;
pub use neighbours::{LANES, Neighbours, Trouble};
pub use pieces::{PieceSet, Pieces};

use std::time::Duration;

/// How long a server without a piece to offer waits before it says so.
pub const OFFER_WAIT: Duration = Duration::from_secs(2);
/// How long a connection may be silent.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Returns the interval at which a peer reads the list of members. It keeps the tracker's load at
/// 100 requests a second.
pub fn refresh_interval(members: usize) -> Duration {
    Duration::from_millis((10 * members as u64).clamp(250, 10_000))
}
