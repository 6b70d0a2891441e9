//! The state machine of the `mem:` engine. The caller supplies the time.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use althing_engine_api::engine::{
    Access, Claim, ClaimId, Condition, Entry, Lease, ListedKey, Member, Page, QueuePosition,
    Resource, Token, Write, Written,
};
use althing_engine_api::{Error, ErrorKind};
use tokio::sync::watch;

/// Returns a new token, revision or lease ID. One counter serves all stores, so numbers keep
/// increasing after an empty queue or a closed store is dropped.
fn next_global_id() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

/// The leases, wait queues and entries of one store.
#[derive(Debug, Default)]
#[cfg_attr(feature = "simulation", derive(Clone))]
pub(super) struct State {
    now: Duration,
    /// No lease or entry expires before this time.
    next_expiry: Duration,
    /// The expiry time of each lease.
    leases: BTreeMap<Arc<str>, Duration>,
    resources: BTreeMap<Resource, BTreeMap<Token, StoredMember>>,
    entries: BTreeMap<String, StoredEntry>,
    /// Notifies the watchers of each resource.
    resource_watchers: BTreeMap<Resource, watch::Sender<()>>,
    /// Notifies watchers of a change to any entry.
    entry_watchers: watch::Sender<()>,
}

/// A holder or waiter, as stored in its queue.
#[derive(Debug)]
struct StoredMember {
    claim: ClaimId,
    lease: Arc<str>,
    is_shared: bool,
    payload: Vec<u8>,
    since: Duration,
    /// Dropped with the member, which wakes the tasks that wait for its removal.
    removal: watch::Sender<()>,
}

/// A shared sender would keep the tasks that wait for the original asleep.
#[cfg(feature = "simulation")]
impl Clone for StoredMember {
    fn clone(&self) -> Self {
        let (lease, payload) = (self.lease.clone(), self.payload.clone());
        Self { lease, payload, removal: watch::Sender::new(()), ..*self }
    }
}

#[derive(Clone, Debug)]
struct StoredEntry {
    value: Vec<u8>,
    revision: u64,
    ends: Option<Duration>,
}

impl State {
    /// Advances the time to `now` and removes expired leases and entries.
    pub(super) fn advance_time(&mut self, now: Duration) {
        self.now = now;
        if now < self.next_expiry {
            return;
        }
        let ended: Vec<Arc<str>> =
            self.leases.iter().filter(|(_, end)| **end <= now).map(|(id, _)| id.clone()).collect();
        for lease in ended {
            self.remove_lease(&lease);
        }
        let before = self.entries.len();
        self.entries.retain(|_, entry| entry.ends.is_none_or(|end| end > now));
        if self.entries.len() < before {
            self.entry_watchers.send_replace(());
        }
        let entries = self.entries.values().filter_map(|entry| entry.ends);
        let ends = self.leases.values().copied().chain(entries);
        self.next_expiry = ends.min().unwrap_or(Duration::MAX);
    }

    /// Returns a time before which no lease or entry expires.
    pub(super) fn next_expiry(&self) -> Duration {
        self.next_expiry
    }

    pub(super) fn grant(&mut self, ttl: Duration) -> Lease {
        let id: Arc<str> = next_global_id().to_string().into();
        let end = self.schedule_expiry(ttl);
        self.leases.insert(id.clone(), end);
        Lease { id, ttl }
    }

    pub(super) fn renew(&mut self, lease: &Lease) -> bool {
        let end = self.schedule_expiry(lease.ttl);
        self.leases.get_mut(&lease.id).map(|ends| *ends = end).is_some()
    }

    pub(super) fn claims_of_lease(&self, lease: &Lease) -> Vec<Claim> {
        let mut claims = Vec::new();
        for (resource, members) in &self.resources {
            let own = members.values().filter(|member| member.lease == lease.id);
            claims.extend(own.map(|member| Claim {
                line: resource.clone(),
                id: member.claim,
                lease: lease.clone(),
                access: if member.is_shared { Access::Shared } else { Access::Exclusive },
                waits: true,
                payload: Arc::default(),
            }));
        }
        claims
    }

    pub(super) fn revoke(&mut self, lease: &Lease) {
        self.remove_lease(&lease.id);
    }

    pub(super) fn enqueue_claim(&mut self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        if !self.leases.contains_key(&claim.lease.id) {
            return Err(Error::new(ErrorKind::Lost, "the lease has expired"));
        }
        if let Some(position) = self.current_position(claim) {
            return Ok(Some(position));
        }
        let token = Token::new(next_global_id()).expect("the counter stays below 2^63");
        let position = self.position(claim, token);
        if !claim.waits && !position.is_admitted(claim.access) {
            return Ok(None);
        }
        let member = StoredMember {
            claim: claim.id,
            lease: claim.lease.id.clone(),
            is_shared: claim.access.is_shared(),
            payload: claim.payload.to_vec(),
            since: self.now,
            removal: watch::Sender::new(()),
        };
        self.resources.entry(claim.line.clone()).or_default().insert(token, member);
        self.notify(&claim.line);
        Ok(Some(position))
    }

    pub(super) fn current_position(&self, claim: &Claim) -> Option<QueuePosition> {
        self.find_token(claim).map(|token| self.position(claim, token))
    }

    pub(super) fn leave(&mut self, claim: &Claim) -> bool {
        let Some(token) = self.find_token(claim) else { return false };
        self.remove_members(&claim.line, |members| drop(members.remove(&token)));
        true
    }

    pub(super) fn set_payload(&mut self, claim: &Claim, payload: &[u8]) -> bool {
        let Some(token) = self.find_token(claim) else { return false };
        let member =
            self.resources.get_mut(&claim.line).and_then(|members| members.get_mut(&token));
        member.expect("the member was just found").payload = payload.to_vec();
        self.notify(&claim.line);
        true
    }

    pub(super) fn list_members(&self, resource: &Resource) -> Vec<Member> {
        let members = self.resources.get(resource).into_iter().flatten();
        let show = |(token, member): (&Token, &StoredMember)| Member {
            token: *token,
            is_shared: member.is_shared,
            payload: member.payload.clone(),
            age: Some(self.now.saturating_sub(member.since)),
        };
        members.map(show).collect()
    }

    pub(super) fn list_resources(&self) -> Vec<Resource> {
        self.resources.keys().cloned().collect()
    }

    /// Subscribes to the removal of each of these members that still exists.
    pub(super) fn subscribe_to_removals(
        &self,
        resource: &Resource,
        members: &[Token],
    ) -> Vec<watch::Receiver<()>> {
        let Some(there) = self.resources.get(resource) else { return Vec::new() };
        let there = members.iter().filter_map(|token| there.get(token));
        there.map(|member| member.removal.subscribe()).collect()
    }

    /// Subscribes to changes of a resource's members.
    pub(super) fn subscribe_to_resource(&mut self, resource: &Resource) -> watch::Receiver<()> {
        self.resource_watchers.retain(|_, watchers| watchers.receiver_count() > 0);
        self.resource_watchers.entry(resource.clone()).or_default().subscribe()
    }

    pub(super) fn read(&self, key: &str) -> Option<Entry> {
        self.entries.get(key).map(|stored| to_entry(key, stored))
    }

    pub(super) fn list(&self, prefix: &str) -> Vec<Entry> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let under = self.entries.range::<str, _>(from);
        under
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, stored)| to_entry(key, stored))
            .collect()
    }

    pub(super) fn list_keys(&self, page: &Page) -> Vec<ListedKey> {
        let under = self.entries.range(page.first()..);
        let listed = |(key, stored): (&String, &StoredEntry)| ListedKey {
            key: key.clone(),
            revision: stored.revision,
            expires: stored.ends.is_some(),
        };
        under
            .take_while(|it| it.0.starts_with(page.prefix()))
            .take(page.limit())
            .map(listed)
            .collect()
    }

    pub(super) fn write(&mut self, write: &Write) -> Written {
        let revision = self.entries.get(&write.key).map(|stored| stored.revision);
        let holds = match write.condition {
            Condition::Any => true,
            Condition::Absent => revision.is_none(),
            Condition::Revision(expected) => revision == Some(expected),
        };
        if !holds {
            return Written::Refused;
        }
        let revision = next_global_id();
        match &write.value {
            None => drop(self.entries.remove(&write.key)),
            Some(value) => {
                let ends = write.ttl.map(|ttl| self.schedule_expiry(ttl));
                let stored = StoredEntry { value: value.clone(), revision, ends };
                self.entries.insert(write.key.clone(), stored);
            }
        }
        self.entry_watchers.send_replace(());
        Written::Done(revision)
    }

    /// Subscribes to changes of any entry.
    pub(super) fn subscribe_to_entries(&self) -> watch::Receiver<()> {
        self.entry_watchers.subscribe()
    }

    /// Returns the expiry time for `ttl` and includes it in `next_expiry`.
    fn schedule_expiry(&mut self, ttl: Duration) -> Duration {
        let end = self.now.saturating_add(ttl);
        self.next_expiry = self.next_expiry.min(end);
        end
    }

    fn find_token(&self, claim: &Claim) -> Option<Token> {
        let mut members = self.resources.get(&claim.line)?.iter();
        members.find(|(_, member)| member.claim == claim.id).map(|(token, _)| *token)
    }

    fn position(&self, claim: &Claim, token: Token) -> QueuePosition {
        let before = self
            .resources
            .get(&claim.line)
            .into_iter()
            .flat_map(|members| members.range(..token).rev());
        let ahead = claim.access.ahead(before.map(|(token, member)| (*token, member.is_shared)));
        QueuePosition { token, ahead }
    }

    /// Removes a lease and its members.
    fn remove_lease(&mut self, lease: &Arc<str>) {
        if self.leases.remove(lease).is_none() {
            return;
        }
        let resources: Vec<Resource> = self.resources.keys().cloned().collect();
        for resource in resources {
            self.remove_members(&resource, |members| {
                members.retain(|_, member| member.lease != *lease)
            });
        }
    }

    /// Removes members from a queue, and notifies watchers if there were any.
    fn remove_members(
        &mut self,
        resource: &Resource,
        take: impl FnOnce(&mut BTreeMap<Token, StoredMember>),
    ) {
        let Some(members) = self.resources.get_mut(resource) else { return };
        let before = members.len();
        take(members);
        if members.len() == before {
            return;
        }
        if members.is_empty() {
            self.resources.remove(resource);
        }
        self.notify(resource);
    }

    fn notify(&self, resource: &Resource) {
        if let Some(watchers) = self.resource_watchers.get(resource) {
            watchers.send_replace(());
        }
    }
}

fn to_entry(key: &str, stored: &StoredEntry) -> Entry {
    Entry { key: key.to_owned(), value: stored.value.clone(), revision: stored.revision }
}
