//! Which keys the places of a line are.
//!
//! A place of a lock or an election is `NAME/LEASE.KIND.CLAIM`. `etcdctl lock`, `etcdctl elect` and
//! etcd's own services write `NAME/LEASE` and wait for all before them under `NAME/`, so that both
//! stand in one line. Places of other kinds are under `\u{1}KIND/NAME/` in the same way; nobody
//! else can have such a key, for neither a name nor the key of an entry has a control character.

use althing_etcd_api::mvccpb::KeyValue;

use crate::Error;
use crate::engine::{Claim, Kind, Resource, Token};
use crate::url::EngineUrl;

/// What the keys of other kinds than locks and elections begin with.
const HIDDEN: char = '\u{1}';
/// What stands in place of the kind where a place lets others in that are shared.
const SHARED: &str = "shared";

/// What all keys begin with: the option `prefix` of the URL. It ends with a slash, so that `app`
/// has nothing of `app2`.
pub(super) fn prefix(url: &mut EngineUrl) -> String {
    let mut prefix = url.take("prefix").unwrap_or_default();
    if !prefix.is_empty() && !prefix.ends_with('/') {
        prefix.push('/');
    }
    prefix
}

/// The keys of one line.
#[derive(Clone, Debug)]
pub(super) struct Home {
    kind: Kind,
    /// What all of them begin with, and, since names may have a slash, those of other lines too.
    pub(super) prefix: String,
}

/// A place as its key tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) token: Token,
    pub(super) is_shared: bool,
}

impl Home {
    /// The keys of `line`, after what all keys begin with.
    pub(super) fn new(prefix: &str, line: &Resource) -> Self {
        let (kind, name) = (line.kind(), line.name());
        let prefix = match kind {
            Kind::Lock | Kind::Election => format!("{prefix}{name}/"),
            _ => format!("{prefix}{HIDDEN}{kind}/{name}/"),
        };
        Self { kind, prefix }
    }

    /// The key that is the place of a claim.
    pub(super) fn key(&self, claim: &Claim) -> String {
        let mark = if claim.access.is_shared() { SHARED } else { self.kind.word() };
        format!("{}{}.{mark}.{}", self.prefix, claim.lease.id, claim.id)
    }

    /// The place that a key is; `None` where it is something else that begins alike.
    pub(super) fn place(&self, pair: &KeyValue) -> Option<Seen> {
        let key = std::str::from_utf8(&pair.key).ok()?;
        let mark = mark(key.strip_prefix(&self.prefix)?, pair.lease)?;
        let is_shared = mark == Some(SHARED);
        let is_ours = is_shared || mark.is_none_or(|mark| mark == self.kind.word());
        let token = u64::try_from(pair.create_revision).ok().and_then(Token::new)?;
        is_ours.then_some(Seen { token, is_shared })
    }
}

/// The line in which a key is a place, given what all keys begin with and the lease it hangs on.
///
/// A key of etcd's own clients does not tell a lock from an election, and counts as a lock.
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

/// What stands between the lease and the claim in the last part of a place's key, or nothing where
/// it is the lease alone; `None` where that is no place.
fn mark(place: &str, lease: i64) -> Option<Option<&str>> {
    let (id, mark) = match place.split_once('.') {
        None => (place, None),
        Some((id, rest)) => (id, Some(rest.split_once('.')?.0)),
    };
    (lease != 0 && id == format!("{lease:x}")).then_some(mark)
}

/// The end of the range of all keys that begin with `prefix`.
pub(super) fn end_of(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    match end.last_mut() {
        // No byte of UTF-8 is the greatest one.
        Some(last) => *last += 1,
        None => end.push(0),
    }
    end
}

/// The beginning of that range.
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
            let line = Resource::new(kind, "a").expect("a name");
            let place = Home::new("", &line).place(&pair("a/a1"));
            assert_eq!(place.is_some(), matches!(kind, Kind::Lock | Kind::Election));
        }
        for entry in ["a/a2", "a/config", "a/a1.lock", "a/a1/b"] {
            let line = Resource::new(Kind::Lock, "a").expect("a name");
            assert_eq!(Home::new("", &line).place(&pair(entry)), None, "{entry}");
        }
    }

    #[test]
    fn a_reader_is_known_by_its_key() {
        let line = Resource::new(Kind::ReadWriteLock, "a").expect("a name");
        let home = Home::new("", &line);
        for access in [Access::Shared, Access::Exclusive] {
            let seen = home.place(&pair(&home.key(&claim(&line, access))));
            assert_eq!(seen.map(|seen| seen.is_shared), Some(access.is_shared()));
        }
    }
}
