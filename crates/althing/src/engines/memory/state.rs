//! The state machine of the `mem:` engine. The caller supplies the time.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::engine::{
    Claim, ClaimId, Condition, Entry, Lease, Member, QueuePosition, Resource, Token, Write, Written,
};
use crate::{Error, ErrorKind};

/// Returns a new token, revision or lease ID. One counter serves all stores, so numbers keep
/// increasing after an empty queue or a closed store is dropped.
fn next() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

/// The leases, wait queues and entries of one store.
#[derive(Debug, Default)]
pub(super) struct State {
    now: Duration,
    /// No lease or entry expires before this time.
    next_end: Duration,
    /// The expiry time of each lease.
    leases: BTreeMap<Arc<str>, Duration>,
    lines: BTreeMap<Resource, BTreeMap<Token, Occupied>>,
    entries: BTreeMap<String, Kept>,
    /// Notifies the watchers of each resource.
    line_watchers: BTreeMap<Resource, watch::Sender<()>>,
    /// Notifies watchers of a change to any entry.
    entry_watchers: watch::Sender<()>,
}

/// A holder or waiter, as stored in its queue.
#[derive(Debug)]
struct Occupied {
    claim: ClaimId,
    lease: Arc<str>,
    is_shared: bool,
    payload: Vec<u8>,
    since: Duration,
    /// Dropped with the member, which wakes the tasks that wait for its removal.
    departure: watch::Sender<()>,
}

#[derive(Debug)]
struct Kept {
    value: Vec<u8>,
    revision: u64,
    ends: Option<Duration>,
}

impl State {
    /// Advances the time to `now` and removes expired leases and entries.
    pub(super) fn advance(&mut self, now: Duration) {
        self.now = now;
        if now < self.next_end {
            return;
        }
        let ended: Vec<Arc<str>> =
            self.leases.iter().filter(|(_, end)| **end <= now).map(|(id, _)| id.clone()).collect();
        for lease in ended {
            self.end(&lease);
        }
        let before = self.entries.len();
        self.entries.retain(|_, entry| entry.ends.is_none_or(|end| end > now));
        if self.entries.len() < before {
            self.entry_watchers.send_replace(());
        }
        let entries = self.entries.values().filter_map(|entry| entry.ends);
        let ends = self.leases.values().copied().chain(entries);
        self.next_end = ends.min().unwrap_or(Duration::MAX);
    }

    /// Returns a time before which no lease or entry expires.
    pub(super) fn next_end(&self) -> Duration {
        self.next_end
    }

    pub(super) fn grant(&mut self, ttl: Duration) -> Lease {
        let id: Arc<str> = next().to_string().into();
        let end = self.end_after(ttl);
        self.leases.insert(id.clone(), end);
        Lease { id, ttl }
    }

    pub(super) fn renew(&mut self, lease: &Lease) -> bool {
        let end = self.end_after(lease.ttl);
        self.leases.get_mut(&lease.id).map(|ends| *ends = end).is_some()
    }

    pub(super) fn revoke(&mut self, lease: &Lease) {
        self.end(&lease.id);
    }

    pub(super) fn enter(&mut self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        if !self.leases.contains_key(&claim.lease.id) {
            return Err(Error::new(ErrorKind::Lost, "the lease has expired"));
        }
        if let Some(standing) = self.look(claim) {
            return Ok(Some(standing));
        }
        let token = Token::new(next()).expect("the counter stays below 2^63");
        let standing = self.standing(claim, token);
        if !claim.waits && !standing.is_admitted(claim.access) {
            return Ok(None);
        }
        let place = Occupied {
            claim: claim.id,
            lease: claim.lease.id.clone(),
            is_shared: claim.access.is_shared(),
            payload: claim.payload.to_vec(),
            since: self.now,
            departure: watch::Sender::new(()),
        };
        self.lines.entry(claim.line.clone()).or_default().insert(token, place);
        self.tell(&claim.line);
        Ok(Some(standing))
    }

    pub(super) fn look(&self, claim: &Claim) -> Option<QueuePosition> {
        self.find(claim).map(|token| self.standing(claim, token))
    }

    pub(super) fn leave(&mut self, claim: &Claim) -> bool {
        let Some(token) = self.find(claim) else { return false };
        self.vacate(&claim.line, |places| drop(places.remove(&token)));
        true
    }

    pub(super) fn say(&mut self, claim: &Claim, payload: &[u8]) -> bool {
        let Some(token) = self.find(claim) else { return false };
        let place = self.lines.get_mut(&claim.line).and_then(|places| places.get_mut(&token));
        place.expect("the member was just found").payload = payload.to_vec();
        self.tell(&claim.line);
        true
    }

    pub(super) fn places(&self, line: &Resource) -> Vec<Member> {
        let places = self.lines.get(line).into_iter().flatten();
        let show = |(token, place): (&Token, &Occupied)| Member {
            token: *token,
            is_shared: place.is_shared,
            payload: place.payload.clone(),
            age: Some(self.now.saturating_sub(place.since)),
        };
        places.map(show).collect()
    }

    pub(super) fn lines(&self) -> Vec<Resource> {
        self.lines.keys().cloned().collect()
    }

    /// Subscribes to the removal of each of these members that still exists.
    pub(super) fn departures(&self, line: &Resource, places: &[Token]) -> Vec<watch::Receiver<()>> {
        let Some(there) = self.lines.get(line) else { return Vec::new() };
        let there = places.iter().filter_map(|token| there.get(token));
        there.map(|place| place.departure.subscribe()).collect()
    }

    /// Subscribes to changes of a resource's members.
    pub(super) fn changes(&mut self, line: &Resource) -> watch::Receiver<()> {
        self.line_watchers.retain(|_, watchers| watchers.receiver_count() > 0);
        self.line_watchers.entry(line.clone()).or_default().subscribe()
    }

    pub(super) fn read(&self, key: &str) -> Option<Entry> {
        self.entries.get(key).map(|kept| entry(key, kept))
    }

    pub(super) fn list(&self, prefix: &str) -> Vec<Entry> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let under = self.entries.range::<str, _>(from);
        under
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, kept)| entry(key, kept))
            .collect()
    }

    pub(super) fn write(&mut self, write: &Write) -> Written {
        let revision = self.entries.get(&write.key).map(|kept| kept.revision);
        let holds = match write.condition {
            Condition::Any => true,
            Condition::Absent => revision.is_none(),
            Condition::Revision(expected) => revision == Some(expected),
        };
        if !holds {
            return Written::Refused;
        }
        let revision = next();
        match &write.value {
            None => drop(self.entries.remove(&write.key)),
            Some(value) => {
                let ends = write.ttl.map(|ttl| self.end_after(ttl));
                let kept = Kept { value: value.clone(), revision, ends };
                self.entries.insert(write.key.clone(), kept);
            }
        }
        self.entry_watchers.send_replace(());
        Written::Done(revision)
    }

    /// Subscribes to changes of any entry.
    pub(super) fn entry_changes(&self) -> watch::Receiver<()> {
        self.entry_watchers.subscribe()
    }

    /// Returns the expiry time for `ttl` and includes it in `next_expiry`.
    fn end_after(&mut self, ttl: Duration) -> Duration {
        let end = self.now.saturating_add(ttl);
        self.next_end = self.next_end.min(end);
        end
    }

    fn find(&self, claim: &Claim) -> Option<Token> {
        let mut places = self.lines.get(&claim.line)?.iter();
        places.find(|(_, place)| place.claim == claim.id).map(|(token, _)| *token)
    }

    fn standing(&self, claim: &Claim, token: Token) -> QueuePosition {
        let before =
            self.lines.get(&claim.line).into_iter().flat_map(|places| places.range(..token).rev());
        let ahead = claim.access.ahead(before.map(|(token, place)| (*token, place.is_shared)));
        QueuePosition { token, ahead }
    }

    /// Removes a lease and its members.
    fn end(&mut self, lease: &Arc<str>) {
        if self.leases.remove(lease).is_none() {
            return;
        }
        let lines: Vec<Resource> = self.lines.keys().cloned().collect();
        for line in lines {
            self.vacate(&line, |places| places.retain(|_, place| place.lease != *lease));
        }
    }

    /// Removes members from a queue, and notifies watchers if there were any.
    fn vacate(&mut self, line: &Resource, take: impl FnOnce(&mut BTreeMap<Token, Occupied>)) {
        let Some(places) = self.lines.get_mut(line) else { return };
        let before = places.len();
        take(places);
        if places.len() == before {
            return;
        }
        if places.is_empty() {
            self.lines.remove(line);
        }
        self.tell(line);
    }

    fn tell(&self, line: &Resource) {
        if let Some(watchers) = self.line_watchers.get(line) {
            watchers.send_replace(());
        }
    }
}

fn entry(key: &str, kept: &Kept) -> Entry {
    Entry { key: key.to_owned(), value: kept.value.clone(), revision: kept.revision }
}
