//! Lines: places are keys on leases, in the order of the revisions that created them.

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

/// How many places at the front of a line are read beside those that a claim may wait for. Whoever
/// is woken is among them, and then knows with one answer whether it is admitted.
const FRONT: u32 = 16;
/// How many keys are read at once at most, where more must be.
const PAGE_MAX: i64 = 1000;
/// How many leases are asked for their keys at once.
const AT_ONCE: usize = 16;

/// The claim's own key, and the keys among which it is.
struct Seat<'a> {
    claim: &'a Claim,
    home: Home,
    key: String,
}

/// What a read found of a line.
struct Part {
    /// Each with its key.
    places: Vec<(Seen, String)>,
    /// Whether there are no others.
    is_whole: bool,
}

impl Seat<'_> {
    fn front(&self) -> RangeRequest {
        by_age(SortOrder::Ascend, self.few())
    }

    fn back(&self) -> RangeRequest {
        by_age(SortOrder::Descend, self.few())
    }

    /// As many keys of the line as decide, as a rule.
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

    /// Where a claim stands whose line begins like this; `None` where its place is gone.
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

    /// The places in the claim's way among those created before a revision, the nearest first.
    /// Where the claim `has_place`, that must be there still, or else the answer is `None`. What
    /// was read of the line's `back` is not read again.
    ///
    /// Pages are read one after the other, and that is safe: nobody can come in before a place that
    /// is there, so that whoever is before us at the end was seen.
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

    /// What a read finds; `None` where the condition does not hold.
    async fn read_if(
        &self,
        condition: Option<Compare>,
        range: RangeRequest,
    ) -> Result<Option<RangeResponse>, Error> {
        let read = vec![Operation::RequestRange(range)];
        let outcome = self.store.transact(Retry::Safe, condition, read, Vec::new()).await?;
        Ok(outcome.found.into_iter().next().filter(|_| outcome.held))
    }

    /// Keeps the place, unless it would have to wait and does not want to.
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

    /// Whether the claim would be admitted, if it came to a line that begins like this at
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

/// How often a place is tried to be had only if nobody has come in between.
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

    /// One transaction. Who does not want to wait gets a place only if nobody has come since the
    /// line was seen so short that there is nothing to wait for; at first that is the empty line.
    ///
    /// It is sent once only: a second one could succeed, its place be given up, and the first one
    /// arrive after that. Whoever called knows how to end what came of it.
    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let seat = self.seat(claim);
        let lease = number(&claim.lease)?;
        let mut seen_at = 0;
        let mut tries = 0;
        loop {
            // Where others come all the time, be it to lines whose names begin alike, a place is
            // taken as by who waits, and given up if that would have to.
            let condition = match claim.waits || tries >= TRIES_MAX {
                true => created_at(&seat.key, 0),
                false => none_since(&seat.home.prefix, seen_at),
            };
            tries += 1;
            let then =
                vec![put(&seat.key, &claim.payload, lease), Operation::RequestRange(seat.back())];
            // The key is there where an earlier request was not lost after all.
            let otherwise = [seat.front(), mention(&seat.key)].map(Operation::RequestRange);
            let outcome = self
                .store
                .transact(Retry::ByCaller, Some(condition), then, otherwise.into())
                .await?;
            let gone = || Error::new(ErrorKind::Lost, "the place was taken away at once");
            let mut found = outcome.found.into_iter();
            let part = found.next().ok_or_else(|| {
                Error::new(ErrorKind::Server, "the cluster left out a part of its answer")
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

    /// Whoever is before the claim can only go, and nobody else can come in there. So an answer
    /// that is a little old names too many at worst, and the wait for them ends at once.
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
            // The member may stand still, and would answer the next look with what it has.
            self.store.catch_up(&home.prefix).await?;
        }
        Ok(())
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        self.store.delete(&self.seat(claim).key).await
    }

    /// A deleted key stays in etcd's index until somebody compacts it, which may be never, and each
    /// look at a line goes over all that begin like it.
    fn remembers_names(&self) -> bool {
        true
    }

    fn key(&self, claim: &Claim) -> Option<String> {
        Some(Home::new(&self.prefix, &claim.line).key(claim))
    }

    /// Writes over what it has read, and over nothing else: what was said before, and arrives late,
    /// changes nothing any more.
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
        // Keys of other lines may begin alike, and have a slash more.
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
    /// Every place hangs on a lease, and a lease knows its keys: so nothing needs to be written
    /// down about a line, and a store with millions of other keys need not be searched.
    async fn lines_of_leases(&self) -> Result<Vec<Resource>, Error> {
        // A member answers for its leases from what it knows; after this it knows what happened
        // before.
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

    /// The keys that are these places, of those that a read finds. What has happened since is told
    /// by a watch that had begun before.
    async fn keys_of(&self, places: &[Token], among: RangeRequest) -> Result<Vec<String>, Error> {
        let is_one = |pair: &&KeyValue| {
            places.iter().any(|place| signed(place.number()) == pair.create_revision)
        };
        let range = self.store.range_nearby(among).await?;
        let keys = range.kvs.iter().filter(is_one);
        Ok(keys.map(text).collect())
    }

    /// Remembers which keys these places are, whoever will wait for one of them.
    fn note(&self, ahead: &[Token], seen: &[(Seen, String)]) {
        for (place, key) in seen.iter().filter(|(place, _)| ahead.contains(&place.token)) {
            self.names.note(place.token, key);
        }
    }
}

/// A place's key, which is text.
fn text(pair: &KeyValue) -> String {
    String::from_utf8_lossy(&pair.key).into_owned()
}

/// Revisions are signed on the wire. No token is greater than they can be.
fn signed(revision: u64) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX)
}

fn past_counting() -> Error {
    Error::new(ErrorKind::Server, "the cluster's revisions are no numbers above zero")
}
