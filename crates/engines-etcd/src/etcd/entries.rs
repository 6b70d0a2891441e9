//! Implements [`Entries`] with plain etcd keys, which other etcd clients can read and write.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::Error;
use althing_engine_api::engine::{Condition, Entries, Entry, ListedKey, Page, Write, Written};
use althing_engine_api::support::logging;
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_api::etcdserverpb::{RangeRequest, WatchCreateRequest};
use althing_etcd_api::mvccpb::KeyValue;
use althing_etcd_client::Retry;
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;

use super::Etcd;
use super::keys::{self, prefix_end, prefix_start};
use super::leases::parse_lease_id;
use super::store::{
    create_revision_is, delete, get_key, get_prefix, keys_with_leases, mod_revision_is, put,
};
use super::wait_queues::PAGE_KEYS_MAX;

#[async_trait]
#[prove_send_once]
impl Entries for Etcd {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        let key = format!("{}{key}", self.prefix);
        let range = self.store.range(get_key(&key)).await?;
        Ok(range.kvs.first().and_then(|pair| self.to_entry(pair)))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        let range = self.store.range(get_prefix(&format!("{}{prefix}", self.prefix))).await?;
        Ok(range.kvs.iter().filter_map(|pair| self.to_entry(pair)).collect())
    }

    async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        // The range starts after the hidden keys, of which queues can have millions.
        let mut range = RangeRequest {
            key: format!("{}{}", self.prefix, page.first()).into_bytes().into(),
            limit: page.limit() as i64,
            ..get_prefix(&format!("{}{}", self.prefix, page.prefix()))
        };
        let mut listed = Vec::new();
        loop {
            let found = self.store.page_with_leases(range.clone()).await?;
            listed.extend(found.kvs.iter().filter_map(|pair| {
                let Entry { key, revision, .. } = self.to_entry(pair)?;
                Some(ListedKey { key, revision, expires: pair.lease != 0 })
            }));
            let Some(last) = found.kvs.last().filter(|_| found.more && listed.len() < page.limit())
            else {
                listed.truncate(page.limit());
                return Ok(listed);
            };
            // Keys of lock holders and waiters have used up part of the page, so this reads on.
            (range.key, range.limit) = ([&last.key[..], &[0]].concat().into(), PAGE_KEYS_MAX);
        }
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        let key = format!("{}{}", self.prefix, write.key);
        let condition = match write.condition {
            Condition::Any => None,
            Condition::Absent => Some(create_revision_is(&key, 0)),
            Condition::Revision(revision) => {
                Some(mod_revision_is(&key, i64::try_from(revision).unwrap_or(i64::MAX)))
            }
        };
        let lease = match write.ttl.filter(|_| write.value.is_some()) {
            Some(ttl) => self.grant_entry_lease(&key, ttl).await?,
            None => 0,
        };
        let change = match &write.value {
            Some(value) => put(&key, value, lease),
            None => delete(&key),
        };
        let before = Operation::RequestRange(keys_with_leases(get_key(&key)));
        let written =
            self.store.transact(Retry::Never, condition, vec![before, change], Vec::new()).await?;
        if !written.succeeded {
            self.revoke_unused_lease(lease).await;
            return Ok(Written::Refused);
        }
        let before = written.ranges.first().and_then(|range| range.kvs.first());
        let old = before.map_or(0, |pair| pair.lease);
        if old != lease && is_entry_lease(old, &key) {
            self.revoke_unused_lease(old).await;
        }
        Ok(Written::Done(u64::try_from(written.revision).unwrap_or(0)))
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let prefix = format!("{}{prefix}", self.prefix);
            let watched = WatchCreateRequest {
                key: prefix_start(&prefix).into(),
                range_end: prefix_end(&prefix).into(),
                ..Default::default()
            };
            let subscription = self.store.watches.subscribe(&[watched]).await?;
            let range = self.store.range(keys_with_leases(get_prefix(&prefix))).await?;
            let now = range.kvs.iter().filter_map(|pair| self.to_entry(pair));
            let now: BTreeMap<_, _> = now.map(|entry| (entry.key, entry.revision)).collect();
            if !now.into_iter().eq(known.iter().map(|entry| (entry.key.clone(), entry.revision))) {
                return Ok(());
            }
            let is_entry = |pair: &KeyValue| self.to_entry(pair).is_some();
            subscription.wait_for(|event| event.kv.as_ref().is_some_and(is_entry)).await;
            Ok(())
        })
    }
}

impl Etcd {
    /// Converts a key-value pair to an entry. Returns `None` if it is a member of a wait queue, or
    /// if its key is invalid for an entry.
    fn to_entry(&self, pair: &KeyValue) -> Option<Entry> {
        let key = std::str::from_utf8(&pair.key).ok()?.strip_prefix(&*self.prefix)?;
        let revision = u64::try_from(pair.mod_revision).ok()?;
        let is_member = keys::resource_of(&self.prefix, &pair.key, pair.lease).is_some();
        let is_entry = !is_member && !key.chars().any(char::is_control);
        is_entry.then(|| Entry { key: key.to_owned(), value: pair.value.to_vec(), revision })
    }

    /// Grants a lease for a single entry. The lease ID contains the hash of the key.
    async fn grant_entry_lease(&self, key: &str, ttl: Duration) -> Result<i64, Error> {
        loop {
            let id = i64::from(rand::random::<u32>() >> 12) << HASH_BITS | key_hash(key);
            match self.leases.grant(ttl, id).await {
                // With a chance of one in a million, the ID is that of the entry's previous lease.
                Err(error) if error.message().contains("lease already exists") => {}
                granted => return parse_lease_id(&granted?),
            }
        }
    }

    /// Revokes a lease that has no keys left. A failure is harmless, because the lease expires
    /// later.
    async fn revoke_unused_lease(&self, lease: i64) {
        if lease != 0
            && let Err(error) = self.leases.revoke(lease).await
        {
            logging::debug!(%error, "cannot revoke an unused lease; it will expire");
        }
    }
}

/// The number of low bits of a lease ID that hold the hash of its entry's key.
const HASH_BITS: u32 = 43;

/// Returns whether a lease was granted for this entry. Such a lease has no other keys and can be
/// revoked when the entry gets a new one. Otherwise each rewrite would leak a lease until its TTL
/// expires.
fn is_entry_lease(lease: i64, key: &str) -> bool {
    lease > 0 && lease & ((1 << HASH_BITS) - 1) == key_hash(key)
}

/// Returns the low bits of FNV-1a. Every process that writes the key must agree, so this must never
/// change.
fn key_hash(key: &str) -> i64 {
    (althing_engine_api::support::hash::hash(key) & ((1 << HASH_BITS) - 1)) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_id_identifies_its_entry() {
        let lease = 5 << HASH_BITS | key_hash("a");
        assert!(is_entry_lease(lease, "a"));
        assert!(!is_entry_lease(lease, "b"));
        assert!(!is_entry_lease(0, "a"));
    }

    #[test]
    fn the_stored_hash_never_changes() {
        assert_eq!(key_hash("foobar") as u64, 0x8594_4171_f739_67e8 % (1 << HASH_BITS));
    }
}
