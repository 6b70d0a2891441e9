//! The key layout of wait queues.
//!
//! A member of a lock or an election has the key `NAME/LEASE.KIND.CLAIM`. `etcdctl lock`, `etcdctl
//! elect` and etcd's own services write `NAME/LEASE` and wait for all older keys under `NAME/`, so
//! both share one queue. Other kinds use the same layout under `\u{1}KIND/NAME/`. These keys cannot
//! collide, because resource names and entry keys contain no control characters.

use althing_etcd_api::mvccpb::KeyValue;

use crate::Error;
use crate::engine::{Claim, Kind, Resource, Token};
use crate::url::EngineUrl;

/// The first character of the keys of all kinds except locks and elections.
const HIDDEN: char = '\u{1}';
/// Replaces the kind in the key of a member with shared access.
const SHARED: &str = "shared";

/// Takes the URL option `prefix`, which precedes every key. Appends a slash so that `app` does not
/// include the keys of `app2`.
pub(super) fn prefix(url: &mut EngineUrl) -> String {
    let mut prefix = url.take("prefix").unwrap_or_default();
    if !prefix.is_empty() && !prefix.ends_with('/') {
        prefix.push('/');
    }
    prefix
}

/// The key range of one resource's wait queue.
#[derive(Clone, Debug)]
pub(super) struct Home {
    kind: Kind,
    /// The common prefix of the queue's keys. Keys of other resources can have it too, because
    /// names may contain a slash.
    pub(super) prefix: String,
}

/// The data of a member that is available without reading its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) token: Token,
    pub(super) is_shared: bool,
}

impl Home {
    /// Creates the key range of `resource` under the engine's `prefix`.
    pub(super) fn new(prefix: &str, line: &Resource) -> Self {
        let (kind, name) = (line.kind(), line.name());
        let prefix = match kind {
            Kind::Lock | Kind::Election => format!("{prefix}{name}/"),
            _ => format!("{prefix}{HIDDEN}{kind}/{name}/"),
        };
        Self { kind, prefix }
    }

    /// Returns the key that represents a claim in the queue.
    pub(super) fn key(&self, claim: &Claim) -> String {
        let mark = if claim.access.is_shared() { SHARED } else { self.kind.word() };
        format!("{}{}.{mark}.{}", self.prefix, claim.lease.id, claim.id)
    }

    /// Parses a key. Returns `None` if it has the prefix but is not a member of this queue.
    pub(super) fn place(&self, pair: &KeyValue) -> Option<Seen> {
        let key = std::str::from_utf8(&pair.key).ok()?;
        let mark = mark(key.strip_prefix(&self.prefix)?, pair.lease)?;
        let is_shared = mark == Some(SHARED);
        let is_ours = is_shared || mark.is_none_or(|mark| mark == self.kind.word());
        let token = u64::try_from(pair.create_revision).ok().and_then(Token::new)?;
        is_ours.then_some(Seen { token, is_shared })
    }
}

/// Returns the resource of which `key` is a member, given the engine's prefix and the key's lease.
///
/// Keys of etcd's own clients do not distinguish locks from elections, and count as locks.
pub(super) fn line(prefix: &str, key: &[u8], lease: i64) -> Option<Resource> {
    let key = std::str::from_utf8(key).ok()?.strip_prefix(prefix)?;
    let (home, place) = key.rsplit_once('/')?;
    let mark = mark(place, lease)?;
    let line: Result<Resource, Error> = match home.strip_prefix(HIDDEN) {
        Some(hidden) => {
            let (kind, name) = hidden.split_once('/')?;
            kind.parse().and_then(|kind| Resource::new(kind, name))
        }
        None => {
            mark.unwrap_or(Kind::Lock.word()).parse().and_then(|kind| Resource::new(kind, home))
        }
    };
    line.ok()
}

/// Extracts `KIND` from the last segment of a member's key, `LEASE.KIND.CLAIM`. Returns
/// `Some(None)` for a bare `LEASE`, and `None` if the segment is not a member's.
fn mark(place: &str, lease: i64) -> Option<Option<&str>> {
    let (id, mark) = match place.split_once('.') {
        None => (place, None),
        Some((id, rest)) => (id, Some(rest.split_once('.')?.0)),
    };
    (lease != 0 && id == format!("{lease:x}")).then_some(mark)
}

/// Returns the exclusive end of the range of keys that start with `prefix`.
pub(super) fn end_of(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    match end.last_mut() {
        // This cannot overflow, because UTF-8 never contains 0xff.
        Some(last) => *last += 1,
        None => end.push(0),
    }
    end
}

/// Returns the first key of the range of keys that start with `prefix`.
pub(super) fn start_of(prefix: &str) -> Vec<u8> {
    if prefix.is_empty() { vec![0] } else { prefix.as_bytes().to_vec() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::engine::{Access, ClaimId, Lease};

    fn pair(key: &str) -> KeyValue {
        let key = key.as_bytes().to_vec().into();
        KeyValue { key, lease: 0xa1, create_revision: 7, ..KeyValue::default() }
    }

    fn claim(line: &Resource, access: Access) -> Claim {
        let lease = Lease { id: "a1".into(), ttl: Duration::from_secs(1) };
        let id = ClaimId::new(3);
        Claim { line: line.clone(), id, lease, access, waits: true, payload: Arc::default() }
    }

    #[test]
    fn a_place_is_found_again_in_its_own_line_only() {
        let names = ["a", "a/b", "a/", "a.lock", "/"];
        let lines: Vec<Resource> = Kind::ALL
            .iter()
            .flat_map(|kind| names.map(|name| Resource::new(*kind, name).expect(name)))
            .collect();
        for own in &lines {
            let key = Home::new("p", own).key(&claim(own, Access::Exclusive));
            assert_eq!(line("p", key.as_bytes(), 0xa1).as_ref(), Some(own), "{key}");
            for other in &lines {
                let place = Home::new("p", other).place(&pair(&key));
                assert_eq!(place.is_some(), own == other, "{key} in {other}");
            }
        }
    }

    #[test]
    fn no_prefix_has_anything_of_another() {
        for (option, begins) in [("", ""), ("?prefix=app", "app/"), ("?prefix=/app/", "/app/")] {
            let mut url = format!("etcd://host{option}").parse().expect(option);
            assert_eq!(prefix(&mut url), begins);
        }
    }

    #[test]
    fn what_etcds_clients_write_counts_in_locks_and_elections() {
        for kind in Kind::ALL {
            let line = Resource::new(kind, "a").expect("a valid name");
            let place = Home::new("", &line).place(&pair("a/a1"));
            assert_eq!(place.is_some(), matches!(kind, Kind::Lock | Kind::Election));
        }
        for entry in ["a/a2", "a/config", "a/a1.lock", "a/a1/b"] {
            let line = Resource::new(Kind::Lock, "a").expect("a valid name");
            assert_eq!(Home::new("", &line).place(&pair(entry)), None, "{entry}");
        }
    }

    #[test]
    fn a_reader_is_known_by_its_key() {
        let line = Resource::new(Kind::ReadWriteLock, "a").expect("a valid name");
        let home = Home::new("", &line);
        for access in [Access::Shared, Access::Exclusive] {
            let seen = home.place(&pair(&home.key(&claim(&line, access))));
            assert_eq!(seen.map(|seen| seen.is_shared), Some(access.is_shared()));
        }
    }
}
