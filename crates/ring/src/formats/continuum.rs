//! Builds the ring of another program from its server list.

use alloc::borrow::ToOwned as _;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use super::{Format, Server, ketama, libmemcached, nginx, twemproxy};
use crate::circle::{Circle, hash_of_u32};

/// Maximum number of points in a continuum, enough for 104,857 servers of weight 1. The limit keeps
/// a large weight from exhausting memory.
///
/// ```
/// # use althing_ring::formats::{Continuum, ContinuumError, Format, Server};
/// let heavy = Server::new("10.0.0.1:11211").weighted(104_858);
/// let refused = ContinuumError::TooManyPoints(16_777_280);
/// assert_eq!(Continuum::new(Format::Nginx, vec![heavy]).unwrap_err(), refused);
/// ```
pub const POINTS_MAX: u64 = 1 << 24;

/// A hash ring that maps keys to the same servers as nginx, libmemcached or twemproxy.
///
/// Servers are in configuration order. If two share a point, the earlier one owns it; twemproxy's
/// formats decide by name instead.
///
/// ```
/// # use althing_ring::formats::{Continuum, Format, Server};
/// let servers = vec![Server::new("10.0.0.1:11211"), Server::new("10.0.0.2:11211")];
/// let continuum = Continuum::new(Format::LibmemcachedWeighted, servers)?;
/// assert_eq!(continuum.owner(b"user:42").map(Server::address), Some("10.0.0.1:11211"));
/// # Ok::<(), althing_ring::formats::ContinuumError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Continuum {
    format: Format,
    servers: Vec<Server>,
    circle: Circle,
}

/// An invalid server list. The original program would also reject it, or would behave in a way that
/// cannot be reproduced.
///
/// ```
/// # use althing_ring::formats::{Continuum, ContinuumError, Format, Server};
/// let servers = ["10.0.0.1:11211", "10.0.0.2:11211"].map(|at| Server::new(at).named("cache"));
/// let error = Continuum::new(Format::TwemproxyMd5, servers.into()).unwrap_err();
/// assert_eq!(error, ContinuumError::Duplicate("cache".to_owned()));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ContinuumError {
    /// The server list is empty.
    NoServers,
    /// A server has no host or path, or has an empty name.
    NoAddress,
    /// The server with this label has weight 0.
    ZeroWeight(String),
    /// The server with this label has the same label or hash input as another server.
    Duplicate(String),
    /// An IPv6 address has no brackets, so its port is ambiguous.
    Ambiguous(String),
    /// The port of this server is missing, or invalid for the format.
    Port(String),
    /// The server name and point number exceed the 85 bytes that twemproxy hashes reproducibly.
    TooLong(String),
    /// The total weight overflows twemproxy's 32-bit sum.
    TooHeavy,
    /// The servers need this number of points, which exceeds [`POINTS_MAX`].
    TooManyPoints(u64),
}

impl Continuum {
    /// Computes the points of `servers`, which must be in configuration order.
    ///
    /// # Errors
    /// Fails if the list is empty or too large, or has invalid or duplicate servers.
    ///
    /// ```
    /// # use althing_ring::formats::{Continuum, ContinuumError, Format};
    /// assert_eq!(Continuum::new(Format::Nginx, vec![]).unwrap_err(), ContinuumError::NoServers);
    /// ```
    pub fn new(format: Format, servers: Vec<Server>) -> Result<Self, ContinuumError> {
        validate(&servers)?;
        let names = distinct_hash_inputs(format, &servers)?;
        let mut points = match format {
            Format::Nginx => nginx_points(&servers, &names)?,
            Format::Libmemcached if servers.iter().all(|server| server.weight() == 1) => {
                unweighted_points(&names)?
            }
            Format::Libmemcached | Format::LibmemcachedWeighted => ketama_points(&servers, &names)?,
            Format::TwemproxyMd5 | Format::TwemproxyFnv1a64 => twemproxy_points(&servers, &names)?,
        };
        // The sort is stable, so colliding points stay in server order.
        points.sort_by_key(|(point, _)| *point);
        if format == Format::Nginx {
            points.dedup_by_key(|(point, _)| *point);
        }
        let points = points.into_iter().map(|(point, position)| (hash_of_u32(point), position));
        let circle = Circle::new(points).expect("the limits were checked above");
        Ok(Self { format, servers, circle })
    }

    /// Returns the server that owns `key`. Returns `None` for an empty key in the nginx format,
    /// because nginx routes those round-robin.
    ///
    /// ```
    /// # use althing_ring::formats::{Continuum, Format, Server};
    /// let one = Continuum::new(Format::Nginx, vec![Server::new("10.0.0.1:80")])?;
    /// assert_eq!(one.owner(b"any").map(Server::address), Some("10.0.0.1:80"));
    /// assert_eq!(one.owner(b""), None);
    /// # Ok::<(), althing_ring::formats::ContinuumError>(())
    /// ```
    #[must_use]
    pub fn owner(&self, key: &[u8]) -> Option<&Server> {
        self.owner_position(key).map(|position| &self.servers[position])
    }

    /// Like [`Self::owner`], but returns the index of the server in the configuration.
    ///
    /// ```
    /// # use althing_ring::formats::{Continuum, Format, Server};
    /// let one = Continuum::new(Format::Nginx, vec![Server::new("10.0.0.1:80")])?;
    /// assert_eq!(one.owner_position(b"any"), Some(0));
    /// # Ok::<(), althing_ring::formats::ContinuumError>(())
    /// ```
    #[must_use]
    pub fn owner_position(&self, key: &[u8]) -> Option<usize> {
        let slot = self.circle.owner(self.hash(key)?)?;
        Some(slot as usize)
    }

    /// Returns the server of every point, going once around the ring from the owner of `key`. A
    /// server appears once per point.
    ///
    /// nginx skips servers that are down or failed in this order, and falls back to round-robin
    /// after 21 points. libmemcached and twemproxy recompute all points when they eject a server;
    /// build a new continuum to match that.
    ///
    /// ```
    /// # use althing_ring::formats::{Continuum, Format, Server};
    /// let servers = ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"].map(Server::new);
    /// let continuum = Continuum::new(Format::Nginx, servers.to_vec())?;
    /// let is_up = |server: &&Server| server.address() != "10.0.0.1:80";
    /// let owner = continuum.walk(b"user:42").take(21).find(is_up);
    /// assert_eq!(owner.map(Server::address), Some("10.0.0.2:80"));
    /// # Ok::<(), althing_ring::formats::ContinuumError>(())
    /// ```
    pub fn walk(&self, key: &[u8]) -> impl Iterator<Item = &Server> {
        let walk = self.hash(key).map(|hash| self.circle.walk(hash));
        walk.into_iter().flatten().map(|position| &self.servers[position as usize])
    }

    /// Returns the hash of a key, or `None` for an empty key in the nginx format.
    fn hash(&self, key: &[u8]) -> Option<u64> {
        let has_hash = self.format != Format::Nginx || !key.is_empty();
        has_hash.then(|| hash_of_u32(self.format.hash(key)))
    }

    /// Returns the format that this continuum reproduces.
    ///
    /// ```
    /// # use althing_ring::formats::{Continuum, Format, Server};
    /// let one = Continuum::new(Format::Nginx, vec![Server::new("10.0.0.1:80")])?;
    /// assert_eq!(one.format(), Format::Nginx);
    /// # Ok::<(), althing_ring::formats::ContinuumError>(())
    /// ```
    #[must_use]
    pub fn format(&self) -> Format {
        self.format
    }

    /// Returns the servers in configuration order.
    ///
    /// ```
    /// # use althing_ring::formats::{Continuum, Format, Server};
    /// let one = Continuum::new(Format::Nginx, vec![Server::new("10.0.0.1:80")])?;
    /// assert_eq!(one.servers(), [Server::new("10.0.0.1:80")]);
    /// # Ok::<(), althing_ring::formats::ContinuumError>(())
    /// ```
    #[must_use]
    pub fn servers(&self) -> &[Server] {
        &self.servers
    }

    /// Returns all points in ascending order, each with the index of its server.
    ///
    /// ```
    /// # use althing_ring::formats::{Continuum, Format, Server};
    /// let one = Continuum::new(Format::Nginx, vec![Server::new("10.0.0.1:80").weighted(2)])?;
    /// assert_eq!(one.points().len(), 320);
    /// # Ok::<(), althing_ring::formats::ContinuumError>(())
    /// ```
    pub fn points(&self) -> impl ExactSizeIterator<Item = (u32, usize)> + '_ {
        self.circle.points().map(|(hash, slot)| ((hash >> 32) as u32, slot as usize))
    }
}

/// Pairs of a 32-bit position and a server index.
type Points = Vec<(u32, u32)>;

/// Rejects server lists that are invalid in every format.
fn validate(servers: &[Server]) -> Result<(), ContinuumError> {
    if servers.is_empty() {
        return Err(ContinuumError::NoServers);
    }
    for server in servers {
        let label = || server.label().to_owned();
        if server.has_no_host() || server.name() == Some("") {
            return Err(ContinuumError::NoAddress);
        }
        if server.weight() == 0 {
            return Err(ContinuumError::ZeroWeight(label()));
        }
        if server.is_unbracketed_ipv6() {
            return Err(ContinuumError::Ambiguous(label()));
        }
    }
    // A longer list would exceed the point limit anyway, so reject it before sorting.
    check_point_limit(servers.len() as u64)?;
    let mut labels: Vec<&str> = servers.iter().map(Server::label).collect();
    labels.sort_unstable();
    match labels.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(ContinuumError::Duplicate(pair[0].to_owned())),
        None => Ok(()),
    }
}

fn check_point_limit(points: u64) -> Result<(), ContinuumError> {
    if points <= POINTS_MAX { Ok(()) } else { Err(ContinuumError::TooManyPoints(points)) }
}

/// Returns the hash input of each server. Rejects duplicates, which would get identical points.
fn distinct_hash_inputs(format: Format, servers: &[Server]) -> Result<Vec<String>, ContinuumError> {
    let mut names = Vec::with_capacity(servers.len());
    for server in servers {
        let name = match format {
            Format::Nginx => Some(nginx::hash_input(server)),
            Format::Libmemcached | Format::LibmemcachedWeighted => libmemcached::hash_input(server),
            Format::TwemproxyMd5 | Format::TwemproxyFnv1a64 => twemproxy::hash_input(server),
        };
        names.push(name.ok_or_else(|| ContinuumError::Port(server.label().to_owned()))?);
    }
    let mut order: Vec<usize> = (0..names.len()).collect();
    order.sort_unstable_by(|a, b| (&names[*a], a).cmp(&(&names[*b], b)));
    match order.windows(2).find(|pair| names[pair[0]] == names[pair[1]]) {
        Some(pair) => Err(ContinuumError::Duplicate(servers[pair[1]].label().to_owned())),
        None => Ok(names),
    }
}

fn nginx_points(servers: &[Server], names: &[String]) -> Result<Points, ContinuumError> {
    let weights = servers.iter().map(|server| u64::from(server.weight()));
    check_point_limit(weights.map(|weight| weight * nginx::POINTS_PER_WEIGHT).sum())?;
    let points = |position: usize| nginx::points(&names[position], servers[position].weight());
    Ok(collect_points(names.len(), points))
}

fn unweighted_points(names: &[String]) -> Result<Points, ContinuumError> {
    check_point_limit(libmemcached::POINTS_UNWEIGHTED * names.len() as u64)?;
    Ok(collect_points(names.len(), |position| libmemcached::points_unweighted(&names[position])))
}

fn ketama_points(servers: &[Server], names: &[String]) -> Result<Points, ContinuumError> {
    let total = servers.iter().map(|server| u64::from(server.weight())).sum();
    let count = u32::try_from(names.len()).expect("there are at most POINTS_MAX servers");
    let digest_count =
        |position: usize| ketama::digest_count(servers[position].weight(), total, count);
    check_point_limit(
        (0..names.len()).map(|at| ketama::POINTS_PER_DIGEST * u64::from(digest_count(at))).sum(),
    )?;
    Ok(collect_points(names.len(), |position| {
        ketama::points(&names[position], digest_count(position))
    }))
}

fn twemproxy_points(servers: &[Server], names: &[String]) -> Result<Points, ContinuumError> {
    let total: u64 = servers.iter().map(|server| u64::from(server.weight())).sum();
    if total > u64::from(u32::MAX) {
        return Err(ContinuumError::TooHeavy);
    }
    let count = u32::try_from(names.len()).expect("there are at most POINTS_MAX servers");
    for (server, name) in servers.iter().zip(names) {
        let last = ketama::digest_count(server.weight(), total, count).saturating_sub(1);
        if name.len() + 1 + last.to_string().len() > twemproxy::HASHED_LENGTH_MAX {
            return Err(ContinuumError::TooLong(server.label().to_owned()));
        }
    }
    // twemproxy sorts servers by name length, then by name.
    let mut order: Vec<usize> = (0..names.len()).collect();
    order.sort_unstable_by_key(|position| (names[*position].len(), &names[*position]));
    let sorted_servers: Vec<Server> = order.iter().map(|at| servers[*at].clone()).collect();
    let sorted_names: Vec<String> = order.iter().map(|at| names[*at].clone()).collect();
    let mut points = ketama_points(&sorted_servers, &sorted_names)?;
    for (_, position) in &mut points {
        *position = order[*position as usize] as u32;
    }
    Ok(points)
}

/// Collects the points of `count` servers, each paired with its server index.
fn collect_points<I: Iterator<Item = u32>>(count: usize, points: impl Fn(usize) -> I) -> Points {
    let of = |position| points(position).map(move |point| (point, position as u32));
    (0..count).flat_map(of).collect()
}

impl fmt::Display for ContinuumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoServers => f.write_str("the server list is empty"),
            Self::NoAddress => f.write_str("a server has an empty address or an empty name"),
            Self::ZeroWeight(label) => write!(f, "server {label} has weight 0; the minimum is 1"),
            Self::Duplicate(label) => write!(f, "duplicate server {label}"),
            Self::Ambiguous(label) => {
                write!(f, "{label} looks like an IPv6 address; put it in brackets, as in [::1]:80")
            }
            Self::Port(label) => write!(f, "server {label} has a missing or invalid port"),
            Self::TooLong(label) => {
                write!(
                    f,
                    "server name {label} is too long: twemproxy hashes at most 85 bytes, \
                     including the point number"
                )
            }
            Self::TooHeavy => {
                write!(f, "total weight exceeds twemproxy's maximum of {}", u32::MAX)
            }
            Self::TooManyPoints(points) => {
                write!(f, "too many points: {points} needed, the maximum is {POINTS_MAX}")
            }
        }
    }
}

impl core::error::Error for ContinuumError {}

#[cfg(test)]
mod tests;
