//! Implements [`WaitQueues`]: members are keys with leases, ordered by their create revision.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use althing_engine_api::engine::{
    Claim, Kind, Lease, Member, QueuePosition, Resource, Token, WaitQueues,
};
use althing_engine_api::{Error, ErrorKind};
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
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::Etcd;
use super::errors::none_if_denied;
use super::keys::{self, MemberMetadata, QueueKeys, prefix_end, prefix_start};
use super::leases::parse_lease_id;
use super::store::{
    create_revision_is, get_key, get_key_only, get_prefix, mod_revision_is, none_created_since,
    put, sort_by_creation,
};

/// The number of keys to read at the front of a queue in addition to the permits. A woken waiter is
/// among them, so one response shows whether it is admitted.
const EXTRA_FRONT_KEYS: u32 = 16;
/// Maximum number of keys per range request.
pub(super) const PAGE_KEYS_MAX: i64 = 1000;
/// Maximum number of concurrent requests for the keys of leases.
const CONCURRENT_REQUESTS_MAX: usize = 16;

/// The candidates of an election wait on purpose.
const fn has_ages(resource: &Resource) -> bool {
    matches!(resource.kind(), Kind::Lock | Kind::ReadWriteLock | Kind::Barrier)
}

/// A claim with its own key and the key range of its queue.
struct ClaimKeys<'a> {
    claim: &'a Claim,
    queue: QueueKeys,
    key: String,
}

/// The members that one range request returned.
struct QueuePage {
    /// Each member with its key.
    members: Vec<(MemberMetadata, String)>,
    /// Whether the response covers the whole queue.
    is_complete: bool,
}

impl ClaimKeys<'_> {
    fn front_request(&self) -> RangeRequest {
        sort_by_creation(SortOrder::Ascend, self.page_request())
    }

    fn back_request(&self) -> RangeRequest {
        sort_by_creation(SortOrder::Descend, self.page_request())
    }

    /// Returns a request for as many keys as usually decide admission. It avoids `keys_only`, with
    /// which etcd 3.7 omits the lease that identifies a member.
    fn page_request(&self) -> RangeRequest {
        let permits = self.claim.access.permits().map_or(0, NonZeroU32::get);
        let limit = i64::from(permits.saturating_add(EXTRA_FRONT_KEYS)).min(PAGE_KEYS_MAX);
        RangeRequest { limit, ..get_prefix(&self.queue.prefix) }
    }

    fn parse_page(&self, range: &RangeResponse) -> QueuePage {
        let members = range
            .kvs
            .iter()
            .filter_map(|pair| Some((self.queue.parse_member(pair)?, key_text(pair))));
        QueuePage { members: members.collect(), is_complete: !range.more }
    }
}

impl Etcd {
    fn claim_keys<'a>(&self, claim: &'a Claim) -> ClaimKeys<'a> {
        let queue = QueueKeys::new(&self.prefix, &claim.line);
        let key = queue.key(claim);
        ClaimKeys { claim, queue, key }
    }

    /// Returns the position of a claim, given the `front` of its queue. Returns `None` if its key
    /// is gone.
    async fn find_position(
        &self,
        claim_keys: &ClaimKeys<'_>,
        front: &QueuePage,
    ) -> Result<Option<QueuePosition>, Error> {
        let own = front.members.iter().position(|(_, key)| *key == claim_keys.key);
        if let Some(index) = own {
            let token = front.members[index].0.token;
            let before = &front.members[..index];
            let nearest = before.iter().rev().map(|(seen, _)| (seen.token, seen.is_shared));
            let ahead = claim_keys.claim.access.ahead(nearest);
            self.cache_blocker_keys(&ahead, before);
            return Ok(Some(QueuePosition { token, ahead }));
        }
        if front.is_complete {
            return Ok(None);
        }
        let own = self.store.range(get_key(&claim_keys.key)).await?;
        let own = own.kvs.first().and_then(|pair| claim_keys.queue.parse_member(pair));
        let Some(MemberMetadata { token, .. }) = own else { return Ok(None) };
        let ahead = self.blockers(claim_keys, token.number(), true, None).await?;
        Ok(ahead.map(|ahead| QueuePosition { token, ahead }))
    }

    /// Returns the members created before the revision `before` that block the claim, nearest
    /// first. If `is_queued`, returns `None` when the claim's key is gone. `back` is the last page
    /// of the queue, if that was already read.
    ///
    /// Reading page by page is safe, because no member can be inserted before an existing one.
    /// Every member that is still ahead at the end has been seen.
    async fn blockers(
        &self,
        claim_keys: &ClaimKeys<'_>,
        before: u64,
        is_queued: bool,
        mut back: Option<RangeResponse>,
    ) -> Result<Option<Vec<Token>>, Error> {
        let access = claim_keys.claim.access;
        let own = is_queued.then(|| create_revision_is(&claim_keys.key, to_revision(before)));
        let mut page = claim_keys.back_request();
        let mut seen = Vec::new();
        let mut last = to_revision(before);
        loop {
            let found = match back.take() {
                None => {
                    page.max_create_revision = last - 1;
                    self.read_if(own.clone(), page.clone()).await?
                }
                known => known,
            };
            let Some(found) = found else { return Ok(None) };
            let mut members = claim_keys.parse_page(&found).members;
            members.retain(|(member, _)| member.token.number() < before);
            seen.extend(members.iter().map(|(member, _)| (member.token, member.is_shared)));
            let ahead = access.ahead(seen.iter().copied());
            self.cache_blocker_keys(&ahead, &members);
            let is_enough =
                access.permits().is_none_or(|permits| ahead.len() >= permits.get() as usize);
            last = found.kvs.last().map_or(0, |pair| pair.create_revision);
            if is_enough || !found.more || last <= 1 {
                return Ok(Some(ahead));
            }
            page.limit = PAGE_KEYS_MAX;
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
        Ok(outcome.ranges.into_iter().next().filter(|_| outcome.succeeded))
    }

    /// Removes a claim that is not admitted and does not wait. Otherwise returns its position.
    async fn leave_if_refused(
        &self,
        claim: &Claim,
        position: QueuePosition,
    ) -> Result<Option<QueuePosition>, Error> {
        if claim.waits || position.is_admitted(claim.access) {
            return Ok(Some(position));
        }
        self.leave(claim).await?;
        Ok(None)
    }

    /// Returns whether the claim would be admitted if it joined a queue with this `front` after
    /// `revision`.
    async fn would_be_admitted(
        &self,
        claim_keys: &ClaimKeys<'_>,
        front: &QueuePage,
        revision: i64,
    ) -> Result<bool, Error> {
        let access = claim_keys.claim.access;
        let last = u64::try_from(revision).unwrap_or(0).saturating_add(1);
        let ahead = if front.is_complete {
            let before = front.members.iter().rev();
            access.ahead(before.map(|(seen, _)| (seen.token, seen.is_shared)))
        } else {
            self.blockers(claim_keys, last, false, None).await?.unwrap_or_default()
        };
        let token = Token::new(last).ok_or_else(invalid_revision_error)?;
        Ok(QueuePosition { token, ahead }.is_admitted(access))
    }
}

/// Maximum number of attempts to enqueue on the condition that no other member has joined.
const CONDITIONAL_ATTEMPTS_MAX: u32 = 4;

#[async_trait]
#[prove_send_once]
impl WaitQueues for Etcd {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        self.leases.grant(ttl, 0).await
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        self.leases.renew(parse_lease_id(lease)?, lease.ttl).await
    }

    async fn claims_of_lease(&self, lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        let id = parse_lease_id(lease)?;
        let attached = self.leases.attached_keys(id).await?;
        let claims = attached.iter().filter_map(|key| keys::claim_of(&self.prefix, key, lease, id));
        Ok(Some(claims.collect()))
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.leases.revoke(parse_lease_id(lease)?).await
    }

    /// Enqueues with one transaction. A claim that does not wait is enqueued only if no member has
    /// joined since the queue was seen to have room. The first attempt assumes an empty queue.
    ///
    /// The transaction is not resent: a retry could succeed and be released, and the first request
    /// could arrive after that. The caller cleans up after an unknown outcome.
    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let claim_keys = self.claim_keys(claim);
        let lease = parse_lease_id(&claim.lease)?;
        let mut seen_at = 0;
        let mut tries = 0;
        loop {
            // Under contention, which includes resources with the same prefix, the claim is
            // enqueued unconditionally and removed again if it would have to wait.
            let condition = match claim.waits || tries >= CONDITIONAL_ATTEMPTS_MAX {
                true => create_revision_is(&claim_keys.key, 0),
                false => none_created_since(&claim_keys.queue.prefix, seen_at),
            };
            tries += 1;
            let then = vec![
                put(&claim_keys.key, &claim.payload, lease),
                Operation::RequestRange(claim_keys.back_request()),
            ];
            // The key already exists if an earlier request with an unknown outcome was executed.
            let otherwise = [claim_keys.front_request(), get_key_only(&claim_keys.key)]
                .map(Operation::RequestRange);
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
            let mut found = outcome.ranges.into_iter();
            let first_range = found.next().ok_or_else(|| {
                Error::new(ErrorKind::Server, "the cluster sent an incomplete transaction response")
            })?;
            if outcome.succeeded {
                let token = u64::try_from(outcome.revision).ok().and_then(Token::new);
                let token = token.ok_or_else(invalid_revision_error)?;
                let ahead =
                    self.blockers(&claim_keys, token.number(), true, Some(first_range)).await?;
                let position = QueuePosition { token, ahead: ahead.ok_or_else(gone)? };
                return self.leave_if_refused(claim, position).await;
            }
            let front = claim_keys.parse_page(&first_range);
            if found.next().is_some_and(|own| !own.kvs.is_empty()) {
                let position = self.find_position(&claim_keys, &front).await?.ok_or_else(gone)?;
                return self.leave_if_refused(claim, position).await;
            }
            if !self.would_be_admitted(&claim_keys, &front, outcome.revision).await? {
                return Ok(None);
            }
            seen_at = outcome.revision;
        }
    }

    /// Uses a possibly stale read. Members ahead of the claim can only leave, so at worst the
    /// result names too many, and the wait for those returns immediately.
    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move {
            let claim_keys = self.claim_keys(claim);
            let front = self.store.range_local(claim_keys.front_request()).await?;
            self.find_position(&claim_keys, &claim_keys.parse_page(&front)).await
        })
    }

    fn wait_removed<'a>(
        &'a self,
        resource: &'a Resource,
        members: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (Some(first), Some(last)) = (members.iter().min(), members.iter().max()) else {
                return Ok(());
            };
            let queue = QueueKeys::new(&self.prefix, resource);
            let among = RangeRequest {
                keys_only: true,
                min_create_revision: to_revision(first.number()),
                max_create_revision: to_revision(last.number()),
                ..get_prefix(&queue.prefix)
            };
            let known: Option<Vec<String>> = members.iter().map(|it| self.names.get(*it)).collect();
            let keys = match known {
                Some(keys) => keys,
                None => self.existing_member_keys(members, among.clone()).await?,
            };
            if keys.len() < members.len() {
                return Ok(());
            }
            let watched = keys.iter().map(|key| WatchCreateRequest {
                key: key.clone().into_bytes().into(),
                filters: vec![FilterType::Noput.into()],
                ..Default::default()
            });
            let subscription = self.store.watches.subscribe(&watched.collect::<Vec<_>>()).await?;
            let among = if let [only] = &keys[..] { get_key_only(only) } else { among };
            if self.existing_member_keys(members, among).await?.len() < members.len() {
                return Ok(());
            }
            if !subscription.wait_for(|event| event.r#type == i32::from(EventType::Delete)).await {
                // The server may be partitioned, and would serve stale data to the next read.
                self.store.refresh_latest_revision(&queue.prefix).await?;
            }
            Ok(())
        })
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        self.store.delete(&self.claim_keys(claim).key).await
    }

    /// A deleted key stays in etcd's index until compaction, which may never run. Each read of a
    /// queue scans all such keys under its prefix.
    fn remembers_names(&self) -> bool {
        true
    }

    fn key(&self, claim: &Claim) -> Option<String> {
        Some(QueueKeys::new(&self.prefix, &claim.line).key(claim))
    }

    /// Updates the payload with compare-and-swap, so that a delayed earlier update has no effect.
    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let key = self.claim_keys(claim).key;
            let lease = parse_lease_id(&claim.lease)?;
            loop {
                let range = self.store.range(get_key(&key)).await?;
                let Some(current) = range.kvs.first() else { return Ok(false) };
                if *current.value == *payload {
                    return Ok(true);
                }
                let same = Some(mod_revision_is(&key, current.mod_revision));
                let write = vec![put(&key, payload, lease)];
                if self.store.transact(Retry::Safe, same, write, Vec::new()).await?.succeeded {
                    return Ok(true);
                }
            }
        })
    }

    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move {
            let queue = QueueKeys::new(&self.prefix, resource);
            let range = self
                .store
                .range(sort_by_creation(SortOrder::Ascend, get_prefix(&queue.prefix)))
                .await?;
            let members = range.kvs.iter().filter_map(|pair| {
                let MemberMetadata { token, is_shared } = queue.parse_member(pair)?;
                let member = Member { token, is_shared, payload: pair.value.to_vec(), age: None };
                Some((member, String::from_utf8_lossy(&pair.key).into_owned()))
            });
            let (mut members, keys): (Vec<_>, Vec<_>) = members.unzip();
            if has_ages(resource) && resource.kind().holders(&members) != Some(members.len()) {
                self.read_ages(&mut members, &keys).await?;
            }
            Ok(members)
        })
    }

    async fn record_age(&self, claim: &Claim, token: Token, age: Duration) -> Result<(), Error> {
        if !has_ages(&claim.line) {
            return Ok(());
        }
        self.write_age(&self.claim_keys(claim).key, parse_lease_id(&claim.lease)?, token, age).await
    }

    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error> {
        let queue = QueueKeys::new(&self.prefix, resource);
        let watched = WatchCreateRequest {
            key: prefix_start(&queue.prefix).into(),
            range_end: prefix_end(&queue.prefix).into(),
            ..Default::default()
        };
        let subscription = self.store.watches.subscribe(&[watched]).await?;
        if !Member::are_as_known(&self.members(resource).await?, known) {
            return Ok(());
        }
        // Keys of other resources can have the same prefix, followed by another slash.
        let is_in_queue = |pair: &KeyValue| {
            let rest = pair.key.strip_prefix(queue.prefix.as_bytes());
            rest.is_some_and(|rest| !rest.contains(&b'/'))
        };
        subscription.wait_for(|event| event.kv.as_ref().is_some_and(is_in_queue)).await;
        Ok(())
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move { Ok(self.count_members().await?.into_keys().collect()) })
    }

    async fn count_members(&self) -> Result<BTreeMap<Resource, usize>, Error> {
        let of_each_member = match none_if_denied(self.resources_from_leases().await)? {
            Some(resources) => resources,
            None => self.resources_from_scan().await?,
        };
        let mut counts = BTreeMap::new();
        for resource in of_each_member {
            *counts.entry(resource).or_default() += 1;
        }
        Ok(counts)
    }
}

impl Etcd {
    /// Lists resources through the keys of all leases. Every member has a lease, so this needs
    /// neither an index nor a scan of a store that may have millions of other keys.
    async fn resources_from_leases(&self) -> Result<Vec<Resource>, Error> {
        // A server lists leases from its local state. A linearizable read brings that up to date.
        self.store.refresh_latest_revision(&self.prefix).await?;
        let list =
            async |channel| LeaseClient::new(channel).lease_leases(LeaseLeasesRequest {}).await;
        let leases = self.store.connection.call(Retry::Safe, list).await?.leases;
        let resources = stream::iter(leases)
            .map(|lease| async move {
                let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
                let send =
                    async |channel| LeaseClient::new(channel).lease_time_to_live(request).await;
                let keys = self.store.connection.call(Retry::Safe, send).await?.keys;
                let resources =
                    keys.iter().filter_map(|key| keys::resource_of(&self.prefix, key, lease.id));
                Ok::<Vec<Resource>, Error>(resources.collect())
            })
            .buffer_unordered(CONCURRENT_REQUESTS_MAX);
        resources.try_concat().await
    }

    /// Scans the prefix page by page, for a user who may not inspect the leases of other users.
    async fn resources_from_scan(&self) -> Result<Vec<Resource>, Error> {
        let mut page = RangeRequest { limit: PAGE_KEYS_MAX, ..get_prefix(&self.prefix) };
        let mut resources = Vec::new();
        loop {
            let found = self.store.page_with_leases(page.clone()).await?;
            let resource = |pair: &KeyValue| keys::resource_of(&self.prefix, &pair.key, pair.lease);
            resources.extend(found.kvs.iter().filter_map(resource));
            let Some(last) = found.kvs.last().filter(|_| found.more) else { return Ok(resources) };
            page.key = [&last.key[..], &[0]].concat().into();
        }
    }

    /// Returns the keys of `members` that exist in the range `among`. The read may be stale: a
    /// watch that started earlier reports later deletions.
    async fn existing_member_keys(
        &self,
        members: &[Token],
        among: RangeRequest,
    ) -> Result<Vec<String>, Error> {
        let is_one = |pair: &&KeyValue| {
            members.iter().any(|member| to_revision(member.number()) == pair.create_revision)
        };
        let range = self.store.range_local(among).await?;
        let keys = range.kvs.iter().filter(is_one);
        Ok(keys.map(key_text).collect())
    }

    /// Caches the keys of the blocking members, which a wait for their deletion needs.
    fn cache_blocker_keys(&self, ahead: &[Token], seen: &[(MemberMetadata, String)]) {
        for (member, key) in seen.iter().filter(|(member, _)| ahead.contains(&member.token)) {
            self.names.insert(member.token, key);
        }
    }
}

/// Returns the key of a member, which is always UTF-8.
fn key_text(pair: &KeyValue) -> String {
    String::from_utf8_lossy(&pair.key).into_owned()
}

/// Converts a token to a revision, which is signed on the wire. Tokens never exceed that range.
fn to_revision(revision: u64) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX)
}

fn invalid_revision_error() -> Error {
    Error::new(ErrorKind::Server, "the cluster reported a revision that is not positive")
}
