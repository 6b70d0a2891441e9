//! The key layout of wait queues.
//!
//! A member of a lock or an election has the key `NAME/LEASE.KIND.CLAIM`. `etcdctl lock`, `etcdctl
//! elect` and etcd's own services write `NAME/LEASE` and wait for all older keys under
//! `NAME/`, so both share one queue. Other kinds use the same layout under `\u{1}KIND/NAME/`. These
//! keys cannot collide, because resource names and entry keys contain no control characters.

use althing_engine_api::EngineUrl;
use althing_engine_api::Error;
use althing_engine_api::engine::{Claim, Kind, Lease, Resource, Token};
use althing_engine_api::support::stored_claim::stored_claim;
use althing_etcd_api::mvccpb::KeyValue;

/// The first character of the keys of all kinds except locks and elections.
const HIDDEN_PREFIX: char = '\u{1}';
/// Replaces the kind in the key of a member with shared access.
const SHARED_LABEL: &str = "shared";

/// Takes the URL option `prefix`, which precedes every key. Appends a slash so that `app` does not
/// include the keys of `app2`.
pub(super) fn take_prefix(url: &mut EngineUrl) -> String {
    let mut prefix = url.take("prefix").unwrap_or_default();
    if !prefix.is_empty() && !prefix.ends_with('/') {
        prefix.push('/');
    }
    prefix
}

/// The key range of one resource's wait queue.
#[derive(Clone, Debug)]
pub(super) struct QueueKeys {
    kind: Kind,
    /// The common prefix of the queue's keys. Keys of other resources can have it too, because
    /// names may contain a slash.
    pub(super) prefix: String,
}

/// The data of a member that is available without reading its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemberMetadata {
    pub(super) token: Token,
    pub(super) is_shared: bool,
}

impl QueueKeys {
    /// Creates the key range of `resource` under the engine's `prefix`.
    pub(super) fn new(prefix: &str, resource: &Resource) -> Self {
        let kind = resource.kind();
        let name = resource.name();
        let prefix = match kind {
            Kind::Lock | Kind::Election => format!("{prefix}{name}/"),
            _ => format!("{prefix}{HIDDEN_PREFIX}{kind}/{name}/"),
        };
        Self { kind, prefix }
    }

    /// Returns the key that represents a claim in the queue.
    pub(super) fn key(&self, claim: &Claim) -> String {
        let label = if claim.access.is_shared() { SHARED_LABEL } else { self.kind.word() };
        format!("{}{}.{label}.{}", self.prefix, claim.lease.id, claim.id)
    }

    /// Parses a key. Returns `None` if it has the prefix but is not a member of this queue.
    pub(super) fn parse_member(&self, pair: &KeyValue) -> Option<MemberMetadata> {
        let key = std::str::from_utf8(&pair.key).ok()?;
        let label = kind_label(key.strip_prefix(&self.prefix)?, pair.lease)?;
        let is_shared = label == Some(SHARED_LABEL);
        let is_in_queue = is_shared || label.is_none_or(|label| label == self.kind.word());
        let token = u64::try_from(pair.create_revision).ok().and_then(Token::new)?;
        is_in_queue.then_some(MemberMetadata { token, is_shared })
    }
}

/// Returns the resource of which `key` is a member, given the engine's prefix and the key's lease.
///
/// Keys of etcd's own clients do not distinguish locks from elections, and count as locks.
pub(super) fn resource_of(prefix: &str, key: &[u8], lease: i64) -> Option<Resource> {
    let key = std::str::from_utf8(key).ok()?.strip_prefix(prefix)?;
    let (path, segment) = key.rsplit_once('/')?;
    let label = kind_label(segment, lease)?;
    let resource: Result<Resource, Error> = match path.strip_prefix(HIDDEN_PREFIX) {
        Some(hidden) => {
            let (kind, name) = hidden.split_once('/')?;
            kind.parse().and_then(|kind| Resource::new(kind, name))
        }
        None => {
            label.unwrap_or(Kind::Lock.word()).parse().and_then(|kind| Resource::new(kind, path))
        }
    };
    resource.ok()
}

/// Returns the claim that a key of `lease` represents, if it represents one.
pub(super) fn claim_of(prefix: &str, key: &[u8], lease: &Lease, lease_id: i64) -> Option<Claim> {
    let resource = resource_of(prefix, key, lease_id)?;
    let (start, id) = std::str::from_utf8(key).ok()?.rsplit_once('.')?;
    stored_claim(lease, resource, id, start.ends_with(SHARED_LABEL))
}

/// Extracts `KIND` from the last segment of a member's key, `LEASE.KIND.CLAIM`. Returns
/// `Some(None)` for a bare `LEASE`, and `None` if the segment is not a member's.
fn kind_label(segment: &str, lease: i64) -> Option<Option<&str>> {
    let (id, label) = match segment.split_once('.') {
        None => (segment, None),
        Some((id, rest)) => (id, Some(rest.split_once('.')?.0)),
    };
    (lease != 0 && id == format!("{lease:x}")).then_some(label)
}

/// Returns the exclusive end of the range of keys that start with `prefix`.
pub(super) fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    match end.last_mut() {
        // This cannot overflow, because UTF-8 never contains 0xff.
        Some(last) => *last += 1,
        None => end.push(0),
    }
    end
}

/// Returns the first key of the range of keys that start with `prefix`.
pub(super) fn prefix_start(prefix: &str) -> Vec<u8> {
    if prefix.is_empty() { vec![0] } else { prefix.as_bytes().to_vec() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use althing_engine_api::engine::{Access, ClaimId};

    fn pair(key: &str) -> KeyValue {
        let key = key.as_bytes().to_vec().into();
        KeyValue { key, lease: 0xa1, create_revision: 7, ..KeyValue::default() }
    }

    fn claim(resource: &Resource, access: Access) -> Claim {
        let lease = Lease { id: "a1".into(), ttl: Duration::from_secs(1) };
        let id = ClaimId::new(3);
        Claim { line: resource.clone(), id, lease, access, waits: true, payload: Arc::default() }
    }

    #[test]
    fn a_key_belongs_to_its_own_resource_only() {
        let names = ["a", "a/b", "a/", "a.lock", "/"];
        let resources: Vec<Resource> = Kind::ALL
            .iter()
            .flat_map(|kind| names.map(|name| Resource::new(*kind, name).expect(name)))
            .collect();
        for own in &resources {
            let key = QueueKeys::new("p", own).key(&claim(own, Access::Exclusive));
            assert_eq!(resource_of("p", key.as_bytes(), 0xa1).as_ref(), Some(own), "{key}");
            for other in &resources {
                let member = QueueKeys::new("p", other).parse_member(&pair(&key));
                assert_eq!(member.is_some(), own == other, "{key} in {other}");
            }
        }
    }

    #[test]
    fn a_prefix_ends_with_a_slash() {
        for (option, expected) in [("", ""), ("?prefix=app", "app/"), ("?prefix=/app/", "/app/")] {
            let mut url = format!("etcd://host{option}").parse().expect(option);
            assert_eq!(take_prefix(&mut url), expected);
        }
    }

    #[test]
    fn keys_of_etcd_clients_are_members_of_locks_and_elections() {
        for kind in Kind::ALL {
            let resource = Resource::new(kind, "a").expect("a valid name");
            let member = QueueKeys::new("", &resource).parse_member(&pair("a/a1"));
            assert_eq!(member.is_some(), matches!(kind, Kind::Lock | Kind::Election));
        }
        for entry in ["a/a2", "a/config", "a/a1.lock", "a/a1/b"] {
            let resource = Resource::new(Kind::Lock, "a").expect("a valid name");
            assert_eq!(QueueKeys::new("", &resource).parse_member(&pair(entry)), None, "{entry}");
        }
    }

    #[test]
    fn the_key_shows_shared_access() {
        let resource = Resource::new(Kind::ReadWriteLock, "a").expect("a valid name");
        let queue = QueueKeys::new("", &resource);
        for access in [Access::Shared, Access::Exclusive] {
            let seen = queue.parse_member(&pair(&queue.key(&claim(&resource, access))));
            assert_eq!(seen.map(|seen| seen.is_shared), Some(access.is_shared()));
        }
    }
}
