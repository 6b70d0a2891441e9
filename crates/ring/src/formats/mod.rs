//! Rings compatible with nginx, libmemcached and twemproxy: each key maps to the same server as in
//! the original program.
//!
//! Use these formats to share servers with one of these programs, or to migrate away from it. For a
//! new system, use [`Ring`](crate::Ring), which has longer points and better balance.
//!
//! ```
//! use althing_ring::formats::{Continuum, Format, Server};
//!
//! let servers = ["10.0.0.1:11211", "10.0.0.2:11211=3"].map(|server| server.parse::<Server>());
//! let continuum = Continuum::new(Format::Nginx, servers.into_iter().collect::<Result<_, _>>()?)?;
//! let owner = continuum.owner(b"user:42").expect("the key is not empty");
//! assert_eq!(owner.address(), "10.0.0.2:11211");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Formats
//! | format | points of a server | hash of a key |
//! |---|---|---|
//! | nginx 1.22, `hash KEY consistent` | 160 times its weight, a chain of CRC-32 | CRC-32 |
//! | libmemcached 1.1, `KETAMA` | 100, one-at-a-time hash of `name-number` | one-at-a-time |
//! | `KETAMA` with a weight above 1 | as in the next row | one-at-a-time |
//! | libmemcached 1.1, `KETAMA_WEIGHTED` | about 160 times weight over mean, MD5 | MD5 |
//! | twemproxy 0.5, `ketama` | as in the row above | MD5 or FNV-1a |
//!
//! In every format, the owner is the first point at or after the key's hash, wrapping around at the
//! end.
//!
//! # Quirks
//! - Weights in libmemcached and twemproxy are *relative*. Adding or removing a server changes the
//!   point counts of the others, so 1% to 2% of the keys move between unchanged servers. nginx's
//!   weights are absolute, and no such keys move.
//! - Relative point counts use 32-bit floats. With 25, 47, 50, 55, 61 and many other counts of
//!   equal servers, each gets 156 points instead of 160. This module reproduces that.
//! - Points have 32 bits and can collide. The first server in the configuration wins. In twemproxy
//!   the shorter name wins, then the smaller one.
//! - The one-at-a-time hash and twemproxy's FNV-1a treat bytes from 0x80 as negative, as on x86. On
//!   ARM, where `char` is unsigned, the original programs compute different owners.

mod ketama;
mod libmemcached;
mod nginx;
mod one_at_a_time;
mod server;
mod twemproxy;

mod continuum;

pub use continuum::{Continuum, ContinuumError, POINTS_MAX};
pub use server::{Server, ServerError};

use core::fmt;
use core::str::FromStr;

/// The program and configuration whose ring a [`Continuum`] reproduces.
///
/// ```
/// # use althing_ring::formats::{Continuum, Format, Server};
/// let servers = ["10.0.0.1:11211", "10.0.0.2:11211"].map(Server::new);
/// let owner = |format| {
///     let continuum = Continuum::new(format, servers.to_vec())?;
///     Ok(continuum.owner(b"user:42").map(|server| server.address().to_owned()))
/// };
/// assert_ne!(owner(Format::Nginx)?, owner(Format::LibmemcachedWeighted)?);
/// # Ok::<(), althing_ring::formats::ContinuumError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Format {
    /// nginx: `hash KEY consistent` in an `upstream`.
    Nginx,
    /// libmemcached: `MEMCACHED_DISTRIBUTION_CONSISTENT_KETAMA` with its default hash, which is
    /// what pylibmc calls `ketama`.
    Libmemcached,
    /// libmemcached: `MEMCACHED_BEHAVIOR_KETAMA_WEIGHTED`.
    LibmemcachedWeighted,
    /// twemproxy: `distribution: ketama` with `hash: md5`.
    TwemproxyMd5,
    /// twemproxy: `distribution: ketama` with `hash: fnv1a_64`, its default.
    TwemproxyFnv1a64,
}

impl Format {
    /// All supported formats.
    ///
    /// ```
    /// # use althing_ring::formats::Format;
    /// for format in Format::ALL {
    ///     assert_eq!(format.name().parse(), Ok(format));
    /// }
    /// ```
    pub const ALL: [Self; 5] = [
        Self::Nginx,
        Self::Libmemcached,
        Self::LibmemcachedWeighted,
        Self::TwemproxyMd5,
        Self::TwemproxyFnv1a64,
    ];

    /// Returns the name of the format, as accepted by `FromStr` and on the command line.
    ///
    /// ```
    /// # use althing_ring::formats::Format;
    /// assert_eq!(Format::TwemproxyFnv1a64.name(), "twemproxy-fnv1a_64");
    /// ```
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Libmemcached => "libmemcached",
            Self::LibmemcachedWeighted => "libmemcached-weighted",
            Self::TwemproxyMd5 => "twemproxy-md5",
            Self::TwemproxyFnv1a64 => "twemproxy-fnv1a_64",
        }
    }

    /// Returns the 32-bit hash of a key in this format.
    fn hash(self, key: &[u8]) -> u32 {
        match self {
            Self::Nginx => nginx::hash(key),
            Self::Libmemcached => one_at_a_time::hash(key),
            Self::LibmemcachedWeighted => ketama::hash(key),
            // twemproxy does not hash an empty key.
            Self::TwemproxyMd5 if key.is_empty() => 0,
            Self::TwemproxyMd5 => ketama::hash(key),
            Self::TwemproxyFnv1a64 => twemproxy::fnv1a_64(key),
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error from parsing an unknown [`Format`] name.
///
/// ```
/// # use althing_ring::formats::{Format, UnknownFormat};
/// assert_eq!("ketama".parse::<Format>(), Err(UnknownFormat));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownFormat;

impl fmt::Display for UnknownFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("unknown format; expected one of")?;
        for (position, format) in Format::ALL.into_iter().enumerate() {
            write!(f, "{} {format}", if position == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

impl core::error::Error for UnknownFormat {}

impl FromStr for Format {
    type Err = UnknownFormat;

    fn from_str(text: &str) -> Result<Self, UnknownFormat> {
        Self::ALL.into_iter().find(|format| format.name() == text).ok_or(UnknownFormat)
    }
}
