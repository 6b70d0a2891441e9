//! The interface that an engine implements to support every primitive.
//!
//! An engine keeps a **wait queue** for each [`Resource`]. A [`Claim`] joins the end of the queue
//! as a [`Member`] and gets a [`Token`] greater than that of every earlier member. Each member is
//! attached to a [`Lease`]. It is removed when it leaves, or when the lease expires without
//! renewal.
//!
//! All primitives follow from that. The first member holds the lock or leads the election, the
//! first three hold a semaphore with three permits, and all members form a group. [`Access`] alone
//! decides which members block a claim. A member's token is its fencing token.
//!
//! An engine also stores [`Entries`]: keys with a value and a revision.
//!
//! An engine only answers requests and does not track which claims are admitted. The crate retries
//! requests, renews leases and cleans up after cancelled callers, for all engines.

mod access;
mod claim;
mod entry;
mod guarantees;
mod obstruction;
mod page;
mod resource;

pub use access::{Access, QueuePosition};
pub use claim::{Claim, ClaimId, Lease};
pub use entry::{Condition, Entry, ListedKey, Write, Written};
pub use guarantees::{Durability, Guarantees, Reach, Wakes, Weakness};
pub use obstruction::Obstruction;
pub use page::Page;
#[doc(hidden)]
pub use resource::check_name;
pub use resource::{Kind, Member, Resource, Token};

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;

use crate::queue::MessageQueues;
use crate::support::batch::concurrently;
use crate::{Error, ErrorKind};

/// A backend that stores wait queues and key-value entries: a server, a file or memory.
///
/// The `althing-conformance` suite tests an implementation.
pub trait Engine: WaitQueues + Entries + fmt::Debug + Send + Sync + 'static {
    /// Returns the engine's guarantees, including the weaknesses found when connecting.
    fn guarantees(&self) -> &Guarantees;

    /// Asks why the server takes no writes now, although it responds. It writes nothing itself.
    fn obstruction(&self) -> BoxFuture<'_, Result<Option<Obstruction>, Error>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Opens the engine's message queues, and creates their tables if necessary. The caller keeps
    /// the result.
    fn queues(&self) -> BoxFuture<'_, Result<Arc<dyn MessageQueues>, Error>> {
        let message = format!("{} does not support message queues", self.guarantees().engine);
        let hint = "use a database, Redis, etcd or a message broker";
        Box::pin(std::future::ready(Err(
            Error::new(ErrorKind::Unsupported, message).with_hint(hint)
        )))
    }

    /// Returns how often a connection has broken. After a break, the engine may reach a failover
    /// server that lacks the latest writes.
    fn breaks(&self) -> u64 {
        0
    }

    /// Waits, at most a few seconds, until the engine's in-process server has stopped. That server
    /// stops when the last reference to the engine is dropped.
    fn stopped(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Leases and the wait queues of resources.
///
/// Each call is one request and one response. It fails with
/// [`ErrorKind::Unknown`] if no response arrives in reasonable time.
/// Only [`wait_removed`](Self::wait_removed) and [`changed`](Self::changed) may wait indefinitely.
/// Any call may be cancelled at any point and repeated.
#[async_trait]
pub trait WaitQueues: Send + Sync {
    /// Grants a lease. The engine may adjust `ttl`; the result has the actual duration.
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error>;

    /// Restarts the lease's TTL, from no earlier than this call. Returns `false` if the lease has
    /// expired or was revoked, which is final.
    async fn renew(&self, lease: &Lease) -> Result<bool, Error>;

    /// Returns the claims that the server has under a lease, each with enough detail for
    /// [`leave`](Self::leave). A failover or a restore can keep a lease and change its claims, so
    /// the client compares them with its own at each renewal.
    ///
    /// The default returns `None`. The client then asks for the position of each claim that it
    /// holds, and cannot find a released claim that has returned.
    async fn claims_of_lease(&self, _lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        Ok(None)
    }

    /// Revokes a lease and removes its members. Succeeds if the lease no longer exists.
    async fn revoke(&self, lease: &Lease) -> Result<(), Error>;

    /// Appends the claim to its wait queue. A repeated call returns the same member. Returns
    /// `None`, and leaves no member, if the claim is blocked and does not wait.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the lease no longer exists.
    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error>;

    /// Returns the claim's queue position, or `None` if it is not in the queue.
    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>>;

    /// Waits until one of these members is removed, for any reason. Returns immediately if one is
    /// already missing. May return spuriously, but not in a tight loop.
    fn wait_removed<'a>(
        &'a self,
        resource: &'a Resource,
        members: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Returns whether members of this resource are removed when their connection closes. If so, no
    /// other server knows them, and [`is_gone`](Self::is_gone) reports their removal.
    fn ends_with_connection(&self, _resource: &Resource) -> bool {
        false
    }

    /// Returns whether the claim is known to be removed, without a request to the server.
    fn is_gone(&self, _claim: &Claim) -> bool {
        false
    }

    /// Removes the claim from its queue. Returns `false` if it was not there. The claim does not
    /// enter again, unless the engine [remembers IDs](Self::remembers_names).
    async fn leave(&self, claim: &Claim) -> Result<bool, Error>;

    /// Returns whether the server retains every claim ID and slows down as they accumulate. If so,
    /// new claims reuse the IDs of finished ones.
    fn remembers_names(&self) -> bool {
        false
    }

    /// Stores the [`Member::age`] of a waiter, if the server does not record that itself.
    async fn record_age(&self, _claim: &Claim, _token: Token, _age: Duration) -> Result<(), Error> {
        Ok(())
    }

    /// Replaces the claim's payload. Returns `false` if the claim is not in the queue.
    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>>;

    /// Returns the claim's key or node path on the server, if it has one, for inspection or
    /// conditional writes.
    ///
    /// If the engine [remembers IDs](Self::remembers_names), a later member may have the same key,
    /// so a condition must also compare the token.
    fn key(&self, _claim: &Claim) -> Option<String> {
        None
    }

    /// Returns all members of a resource, in queue order.
    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>>;

    /// Waits until the members or their payloads differ from `known`. May return spuriously, like
    /// [`WaitQueues::wait_removed`].
    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error>;

    /// Returns all resources that have a member, sorted by kind and name.
    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>>;

    /// Like [`Self::resources`], with the number of members of each. The default sends one request
    /// for each resource.
    async fn count_members(&self) -> Result<BTreeMap<Resource, usize>, Error> {
        let mut counts = BTreeMap::new();
        for resource in self.resources().await? {
            let count = self.members(&resource).await?.len();
            counts.extend((count > 0).then_some((resource, count)));
        }
        Ok(counts)
    }
}

/// An engine's key-value store.
#[async_trait]
pub trait Entries: Send + Sync {
    /// Returns the entry of `key`, or `None` if it does not exist.
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error>;

    /// Returns the entries whose keys start with `prefix`, sorted by key bytes.
    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error>;

    /// Returns one page of keys. The default reads all entries under the prefix, and reports no
    /// expiry.
    async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        let first = page.first();
        let entries = self.list(page.prefix()).await?;
        let listed = |it: Entry| ListedKey { key: it.key, revision: it.revision, expires: false };
        Ok(entries
            .into_iter()
            .filter(|it| it.key >= first)
            .take(page.limit())
            .map(listed)
            .collect())
    }

    /// Writes or deletes an entry, if its condition holds.
    async fn write(&self, write: &Write) -> Result<Written, Error>;

    /// Reads several keys, in any order. The default sends one request for each.
    async fn read_each(&self, keys: &[String]) -> Vec<Result<Option<Entry>, Error>> {
        concurrently(keys.iter().map(|key| self.read(key)).collect()).await
    }

    /// Applies several writes, in any order and each under its own condition. The default sends
    /// one request for each.
    async fn write_each(&self, writes: &[Write]) -> Vec<Result<Written, Error>> {
        concurrently(writes.iter().map(|write| self.write(write)).collect()).await
    }

    /// Waits until the entries under `prefix` differ from `known`. May return spuriously, like
    /// [`WaitQueues::wait_removed`].
    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>>;
}
