//! Implements [`WaitQueues`]: members are keys with leases, ordered by their create revision.

use std::num::NonZeroU32;
use std::time::Duration;

use althing_etcd_api::etcdserverpb::lease_client::LeaseClient;
use althing_etcd_api::etcdserverpb::range_request::SortOrder;
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_api::etcdserverpb::watch_create_request::FilterType;
use althing_etcd_api::etcdserverpb::{
    Compare, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, RangeResponse,
    WatchCreateRequest,
};
use althing_etcd_api::mvccpb::KeyValue;
use althing_etcd_api::mvccpb::event::EventType;
use althing_etcd_client::Retry;
use async_trait::async_trait;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::Etcd;
use super::errors::if_permitted;
use super::keys::{self, Home, Seen, end_of, start_of};
use super::leases::number;
use super::store::{by_age, created_at, mention, none_since, one, put, under, written_at};
use crate::engine::{Claim, Lease, Member, QueuePosition, Resource, Token, WaitQueues};
use crate::{Error, ErrorKind};

/// The number of keys to read at the front of a queue in addition to the permits. A woken waiter is
/// among them, so one response shows whether it is admitted.
const FRONT: u32 = 16;
/// Maximum number of keys per range request.
const PAGE_MAX: i64 = 1000;
/// Maximum number of concurrent requests for the keys of leases.
const AT_ONCE: usize = 16;

/// A claim with its own key and the key range of its queue.
struct Seat<'a> {
    claim: &'a Claim,
    home: Home,
    key: String,
}

/// The members that one range request returned.
struct Part {
    /// Each member with its key.
    places: Vec<(Seen, String)>,
    /// Whether the response covers the whole queue.
    is_whole: bool,
}

impl Seat<'_> {
    fn front(&self) -> RangeRequest {
        by_age(SortOrder::Ascend, self.few())
    }

    fn back(&self) -> RangeRequest {
        by_age(SortOrder::Descend, self.few())
    }

    /// Returns a request for as many keys as usually decide admission.
    fn few(&self) -> RangeRequest {
        let permits = self.claim.access.permits().map_or(0, NonZeroU32::get);
        let limit = i64::from(permits.saturating_add(FRONT)).min(PAGE_MAX);
        RangeRequest { limit, keys_only: true, ..under(&self.home.prefix) }
    }

    fn see(&self, range: &RangeResponse) -> Part {
        let places = range.kvs.iter().filter_map(|pair| Some((self.home.place(pair)?, text(pair))));
        Part { places: places.collect(), is_whole: !range.more }
    }
}

impl Etcd {
    fn seat<'a>(&self, claim: &'a Claim) -> Seat<'a> {
        let home = Home::new(&self.prefix, &claim.line);
        let key = home.key(claim);
        Seat { claim, home, key }
    }

    /// Returns the position of a claim, given the `front` of its queue. Returns `None` if its key
    /// is gone.
    async fn standing(
        &self,
        seat: &Seat<'_>,
        front: &Part,
    ) -> Result<Option<QueuePosition>, Error> {
        let own = front.places.iter().position(|(_, key)| *key == seat.key);
        if let Some(position) = own {
            let token = front.places[position].0.token;
            let before = &front.places[..position];
            let nearest = before.iter().rev().map(|(seen, _)| (seen.token, seen.is_shared));
            let ahead = seat.claim.access.ahead(nearest);
            self.note(&ahead, before);
            return Ok(Some(QueuePosition { token, ahead }));
        }
        if front.is_whole {
            return Ok(None);
        }
        let own = self.store.range(mention(&seat.key)).await?;
        let own = own.kvs.first().and_then(|pair| seat.home.place(pair));
        let Some(Seen { token, .. }) = own else { return Ok(None) };
        let ahead = self.ahead(seat, token.number(), true, None).await?;
        Ok(ahead.map(|ahead| QueuePosition { token, ahead }))
    }

    /// Returns the members created before the revision `before` that block the claim, nearest
    /// first. If `is_queued`, returns `None` when the claim's key is gone. `back` is the last page
    /// of the queue, if that was already read.
    ///
    /// Reading page by page is safe, because no member can be inserted before an existing one.
    /// Every member that is still ahead at the end has been seen.
    async fn ahead(
        &self,
        seat: &Seat<'_>,
        before: u64,
        has_place: bool,
        mut back: Option<RangeResponse>,
    ) -> Result<Option<Vec<Token>>, Error> {
        let access = seat.claim.access;
        let own = has_place.then(|| created_at(&seat.key, signed(before)));
        let mut page = seat.back();
        let (mut seen, mut last) = (Vec::new(), signed(before));
        loop {
            let found = match back.take() {
                None => {
                    page.max_create_revision = last - 1;
                    self.read_if(own.clone(), page.clone()).await?
                }
                known => known,
            };
            let Some(found) = found else { return Ok(None) };
            let mut places = seat.see(&found).places;
            places.retain(|(place, _)| place.token.number() < before);
            seen.extend(places.iter().map(|(place, _)| (place.token, place.is_shared)));
            let ahead = access.ahead(seen.iter().copied());
            self.note(&ahead, &places);
            let is_enough =
                access.permits().is_none_or(|permits| ahead.len() >= permits.get() as usize);
            last = found.kvs.last().map_or(0, |pair| pair.create_revision);
            if is_enough || !found.more || last <= 1 {
                return Ok(Some(ahead));
            }
            page.limit = PAGE_MAX;
        }
    }

    /// Reads a range. Returns `None` if the condition does not hold.
    async fn read_if(
        &self,
        condition: Option<Compare>,
        range: RangeRequest,
    ) -> Result<Option<RangeResponse>, Error> {
        let read = vec![Operation::RequestRange(range)];
        let outcome = self.store.transact(Retry::Safe, condition, read, Vec::new()).await?;
        Ok(outcome.found.into_iter().next().filter(|_| outcome.held))
    }

    /// Removes a claim that is not admitted and does not wait. Otherwise returns its position.
    async fn unless_it_waits(
        &self,
        claim: &Claim,
        standing: QueuePosition,
    ) -> Result<Option<QueuePosition>, Error> {
        if claim.waits || standing.is_admitted(claim.access) {
            return Ok(Some(standing));
        }
        self.leave(claim).await?;
        Ok(None)
    }

    /// Returns whether the claim would be admitted if it joined a queue with this `front` after
    /// `revision`.
    async fn would_hold(
        &self,
        seat: &Seat<'_>,
        front: &Part,
        revision: i64,
    ) -> Result<bool, Error> {
        let access = seat.claim.access;
        let last = u64::try_from(revision).unwrap_or(0).saturating_add(1);
        let ahead = if front.is_whole {
            let before = front.places.iter().rev();
            access.ahead(before.map(|(seen, _)| (seen.token, seen.is_shared)))
        } else {
            self.ahead(seat, last, false, None).await?.unwrap_or_default()
        };
        let token = Token::new(last).ok_or_else(past_counting)?;
        Ok(QueuePosition { token, ahead }.is_admitted(access))
    }
}

/// Maximum number of attempts to enqueue on the condition that no other member has joined.
const TRIES_MAX: u32 = 4;

#[async_trait]
impl WaitQueues for Etcd {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        self.leases.grant(ttl, 0).await
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        self.leases.renew(number(lease)?).await
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.leases.revoke(number(lease)?).await
    }

    /// Enqueues with one transaction. A claim that does not wait is enqueued only if no member has
    /// joined since the queue was seen to have room. The first attempt assumes an empty queue.
    ///
    /// The transaction is not resent: a retry could succeed and be released, and the first request
    /// could arrive after that. The caller cleans up after an unknown outcome.
    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let seat = self.seat(claim);
        let lease = number(&claim.lease)?;
        let mut seen_at = 0;
        let mut tries = 0;
        loop {
            // Under contention, which includes resources with the same prefix, the claim is
            // enqueued unconditionally and removed again if it would have to wait.
            let condition = match claim.waits || tries >= TRIES_MAX {
                true => created_at(&seat.key, 0),
                false => none_since(&seat.home.prefix, seen_at),
            };
            tries += 1;
            let then =
                vec![put(&seat.key, &claim.payload, lease), Operation::RequestRange(seat.back())];
            // The key already exists if an earlier request with an unknown outcome was executed.
            let otherwise = [seat.front(), mention(&seat.key)].map(Operation::RequestRange);
            let outcome = self
                .store
                .transact(Retry::ByCaller, Some(condition), then, otherwise.into())
                .await?;
            let gone = || {
                Error::new(
                    ErrorKind::Lost,
                    "the claim's key was deleted right after it was created",
                )
            };
            let mut found = outcome.found.into_iter();
            let part = found.next().ok_or_else(|| {
                Error::new(ErrorKind::Server, "the cluster sent an incomplete transaction response")
            })?;
            if outcome.held {
                let token = u64::try_from(outcome.revision).ok().and_then(Token::new);
                let token = token.ok_or_else(past_counting)?;
                let ahead = self.ahead(&seat, token.number(), true, Some(part)).await?;
                let standing = QueuePosition { token, ahead: ahead.ok_or_else(gone)? };
                return self.unless_it_waits(claim, standing).await;
            }
            let front = seat.see(&part);
            if found.next().is_some_and(|own| !own.kvs.is_empty()) {
                let standing = self.standing(&seat, &front).await?.ok_or_else(gone)?;
                return self.unless_it_waits(claim, standing).await;
            }
            if !self.would_hold(&seat, &front, outcome.revision).await? {
                return Ok(None);
            }
            seen_at = outcome.revision;
        }
    }

    /// Uses a possibly stale read. Members ahead of the claim can only leave, so at worst the
    /// result names too many, and the wait for those returns immediately.
    async fn look(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let seat = self.seat(claim);
        let front = self.store.range_nearby(seat.front()).await?;
        self.standing(&seat, &seat.see(&front)).await
    }

    async fn gone(&self, line: &Resource, places: &[Token]) -> Result<(), Error> {
        let (Some(first), Some(last)) = (places.iter().min(), places.iter().max()) else {
            return Ok(());
        };
        let home = Home::new(&self.prefix, line);
        let among = RangeRequest {
            keys_only: true,
            min_create_revision: signed(first.number()),
            max_create_revision: signed(last.number()),
            ..under(&home.prefix)
        };
        let known: Option<Vec<String>> = places.iter().map(|it| self.names.of(*it)).collect();
        let keys = match known {
            Some(keys) => keys,
            None => self.keys_of(places, among.clone()).await?,
        };
        if keys.len() < places.len() {
            return Ok(());
        }
        let watched = keys.iter().map(|key| WatchCreateRequest {
            key: key.clone().into_bytes().into(),
            filters: vec![FilterType::Noput.into()],
            ..Default::default()
        });
        let watching = self.store.watches.begin(&watched.collect::<Vec<_>>()).await?;
        let among = if let [only] = &keys[..] { mention(only) } else { among };
        if self.keys_of(places, among).await?.len() < places.len() {
            return Ok(());
        }
        if !watching.told(|event| event.r#type == i32::from(EventType::Delete)).await {
            // The server may be partitioned, and would serve stale data to the next read.
            self.store.catch_up(&home.prefix).await?;
        }
        Ok(())
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        self.store.delete(&self.seat(claim).key).await
    }

    /// A deleted key stays in etcd's index until compaction, which may never run. Each read of a
    /// queue scans all such keys under its prefix.
    fn remembers_names(&self) -> bool {
        true
    }

    fn key(&self, claim: &Claim) -> Option<String> {
        Some(Home::new(&self.prefix, &claim.line).key(claim))
    }

    /// Updates the payload with compare-and-swap, so that a delayed earlier update has no effect.
    async fn say(&self, claim: &Claim, payload: &[u8]) -> Result<bool, Error> {
        let (key, lease) = (self.seat(claim).key, number(&claim.lease)?);
        loop {
            let range = self.store.range(one(&key)).await?;
            let Some(said) = range.kvs.first() else { return Ok(false) };
            if *said.value == *payload {
                return Ok(true);
            }
            let same = Some(written_at(&key, said.mod_revision));
            let write = vec![put(&key, payload, lease)];
            if self.store.transact(Retry::Safe, same, write, Vec::new()).await?.held {
                return Ok(true);
            }
        }
    }

    async fn places(&self, line: &Resource) -> Result<Vec<Member>, Error> {
        let home = Home::new(&self.prefix, line);
        let range = self.store.range(by_age(SortOrder::Ascend, under(&home.prefix))).await?;
        let places = range.kvs.iter().filter_map(|pair| {
            let Seen { token, is_shared } = home.place(pair)?;
            Some(Member { token, is_shared, payload: pair.value.to_vec(), age: None })
        });
        Ok(places.collect())
    }

    async fn changed(&self, line: &Resource, known: &[Member]) -> Result<(), Error> {
        let home = Home::new(&self.prefix, line);
        let watched = WatchCreateRequest {
            key: start_of(&home.prefix).into(),
            range_end: end_of(&home.prefix).into(),
            ..Default::default()
        };
        let watching = self.store.watches.begin(&[watched]).await?;
        if !Member::are_as_known(&self.places(line).await?, known) {
            return Ok(());
        }
        // Keys of other resources can have the same prefix, followed by another slash.
        let is_ours = |pair: &KeyValue| {
            let rest = pair.key.strip_prefix(home.prefix.as_bytes());
            rest.is_some_and(|rest| !rest.contains(&b'/'))
        };
        watching.told(|event| event.kv.as_ref().is_some_and(is_ours)).await;
        Ok(())
    }

    async fn lines(&self) -> Result<Vec<Resource>, Error> {
        let mut lines = match if_permitted(self.lines_of_leases().await)? {
            Some(lines) => lines,
            None => self.lines_under_prefix().await?,
        };
        lines.sort();
        lines.dedup();
        Ok(lines)
    }
}

impl Etcd {
    /// Lists resources through the keys of all leases. Every member has a lease, so this needs
    /// neither an index nor a scan of a store that may have millions of other keys.
    async fn lines_of_leases(&self) -> Result<Vec<Resource>, Error> {
        // A server lists leases from its local state. A linearizable read brings that up to date.
        self.store.catch_up(&self.prefix).await?;
        let list =
            async |channel| LeaseClient::new(channel).lease_leases(LeaseLeasesRequest {}).await;
        let leases = self.store.calls.call(Retry::Safe, list).await?.leases;
        let lines = stream::iter(leases)
            .map(|lease| async move {
                let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
                let ask =
                    async |channel| LeaseClient::new(channel).lease_time_to_live(request).await;
                let keys = self.store.calls.call(Retry::Safe, ask).await?.keys;
                let lines = keys.iter().filter_map(|key| keys::line(&self.prefix, key, lease.id));
                Ok::<Vec<Resource>, Error>(lines.collect())
            })
            .buffer_unordered(AT_ONCE);
        lines.try_concat().await
    }

    /// Scans the prefix page by page, for a user who may not inspect the leases of other users.
    async fn lines_under_prefix(&self) -> Result<Vec<Resource>, Error> {
        let mut page = RangeRequest { limit: PAGE_MAX, keys_only: true, ..under(&self.prefix) };
        let mut lines = Vec::new();
        loop {
            let found = self.store.range(page.clone()).await?;
            let line = |pair: &KeyValue| keys::line(&self.prefix, &pair.key, pair.lease);
            lines.extend(found.kvs.iter().filter_map(line));
            let Some(last) = found.kvs.last().filter(|_| found.more) else { return Ok(lines) };
            page.key = [&last.key[..], &[0]].concat().into();
        }
    }

    /// Returns the keys of `members` that exist in the range `among`. The read may be stale: a
    /// watch that started earlier reports later deletions.
    async fn keys_of(&self, places: &[Token], among: RangeRequest) -> Result<Vec<String>, Error> {
        let is_one = |pair: &&KeyValue| {
            places.iter().any(|place| signed(place.number()) == pair.create_revision)
        };
        let range = self.store.range_nearby(among).await?;
        let keys = range.kvs.iter().filter(is_one);
        Ok(keys.map(text).collect())
    }

    /// Caches the keys of the blocking members, which a wait for their deletion needs.
    fn note(&self, ahead: &[Token], seen: &[(Seen, String)]) {
        for (place, key) in seen.iter().filter(|(place, _)| ahead.contains(&place.token)) {
            self.names.note(place.token, key);
        }
    }
}

/// Returns the key of a member, which is always UTF-8.
fn text(pair: &KeyValue) -> String {
    String::from_utf8_lossy(&pair.key).into_owned()
}

/// Converts a token to a revision, which is signed on the wire. Tokens never exceed that range.
fn signed(revision: u64) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX)
}

fn past_counting() -> Error {
    Error::new(ErrorKind::Server, "the cluster reported a revision that is not positive")
}
