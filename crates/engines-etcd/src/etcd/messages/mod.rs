//! Message queues on an etcd or Althing cluster.
//!
//! The cluster runs no scripts, so a client reads, decides, and writes on condition that what it
//! has read is unchanged. For a sender or an operator, that is the group's tail or head. For a
//! consumer, it is only [its messages](claims). [`layout`] lists the keys. Leases are the
//! cluster's. Delays follow the clocks of the clients.

mod changes;
mod claiming;
mod claims;
mod consumer;
mod crowd;
mod finished;
mod group;
mod head;
mod joining;
mod layout;
mod lease;
mod migration;
mod operating;
mod pacing;
mod replacing;
mod settling;
mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use althing_engine_api::Error;
use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::{
    BATCH_BYTES_MAX, ConsumerSettings, Control, Counts, Found, GroupName, Listing, Message,
    MessageQueues, Peeked, Policy, Purge, QueueGuarantees, REPLACED_RETENTION, Record, Stage,
    State, Status, Subscription,
};
use althing_etcd_api::etcdserverpb::RangeRequest;
use althing_etcd_client::Retry;
use althing_macros::prove_send_once;
use async_trait::async_trait;

use self::claims::Holdings;
use self::consumer::Consumer;
use self::finished::DEAD_PREFIXES;
use self::group::{Change, Conflicts, Group, between};
use self::head::Head;
use self::layout::{ID_STATES, Keys, Stored, Tail, due_ms, now_ms, numbers, tails};
use self::lease::RetentionLease;
use super::keys::prefix_end;
use super::leases::Leases;
use super::store::{
    Store, count, create_revision_is, delete, get_key, get_key_only, get_prefix, put,
};

const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// The number of dead messages in one read. It assumes the maximum size for each message and its
/// result, because the sizes are not known in advance.
const PAGE: usize = BATCH_BYTES_MAX / (2 * MESSAGE_BYTES_MAX);

static GUARANTEES: LazyLock<QueueGuarantees> = LazyLock::new(|| QueueGuarantees {
    lease: (Duration::from_secs(2), Duration::from_secs(366 * 24 * 3600)),
    message_bytes_max: MESSAGE_BYTES_MAX,
    ..QueueGuarantees::complete(Wakes::Told)
});

/// The queues under one key prefix.
pub(super) struct Queues {
    prefix: String,
    store: Arc<Store>,
    leases: Arc<Leases>,
    replaced_ids: RetentionLease,
}

althing_engine_api::debug_fields!(Queues, prefix);

impl Queues {
    pub(super) fn new(prefix: &str, store: Arc<Store>, leases: Arc<Leases>) -> Self {
        let replaced_ids = RetentionLease::new(leases.clone(), REPLACED_RETENTION);
        Self { prefix: prefix.to_owned(), store, leases, replaced_ids }
    }

    fn group(&self, name: &GroupName) -> Group {
        Group { store: self.store.clone(), keys: Keys::new(&self.prefix, name) }
    }

    /// Returns the groups whose `QUEUE/GROUP` starts with `start`, with their tails.
    async fn tails(&self, start: &str) -> Result<Vec<(GroupName, Tail)>, Error> {
        let root = tails(&self.prefix);
        let found = self.store.range(get_prefix(&format!("{root}{start}"))).await?.kvs;
        let groups = found.iter().map(|pair| {
            let name = String::from_utf8_lossy(&pair.key[root.len()..]);
            let (queue, group) = name.split_once('/').unwrap_or_default();
            Ok((GroupName::new(queue, group)?, Tail::decode(&pair.value, pair.mod_revision)?))
        });
        groups.collect()
    }
}

#[async_trait]
#[prove_send_once]
impl MessageQueues for Queues {
    fn guarantees(&self) -> &QueueGuarantees {
        &GUARANTEES
    }

    async fn create_group(&self, name: &GroupName) -> Result<(), Error> {
        let keys = Keys::new(&self.prefix, name);
        let mut change = Change::default();
        change.put(&keys.tail, Tail::default().encode().as_bytes());
        change.put(&keys.at("head"), Head::default().encode().as_bytes());
        change.mark_format(&keys);
        let is_new = vec![create_revision_is(&keys.tail, 0)];
        match self
            .store
            .transact(Retry::ByCaller, is_new, change.into_operations(), Vec::new())
            .await
        {
            // A full cluster refuses a transaction with a put even if its condition fails.
            Err(error) if error.is_full() => self.control(name).await?.map(drop).ok_or(error),
            result => result.map(drop),
        }
    }

    async fn delete_group(&self, name: &GroupName) -> Result<(), Error> {
        let group = self.group(name);
        let mut change = Change::default();
        change.push(delete(&group.keys.tail));
        change.delete_prefix(&group.keys.root);
        group.commit(change, &mut Conflicts::default()).await.map(drop)
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        let names: BTreeSet<_> = self.tails("").await?.into_iter().map(|(name, _)| name).collect();
        Ok(names.into_iter().collect())
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let mut groups = self.tails(&format!("{queue}/")).await?;
        if groups.is_empty() {
            self.create_group(&GroupName::new(queue, GroupName::DEFAULT)?).await?;
            groups = self.tails(&format!("{queue}/")).await?;
        }
        let due: Vec<u64> = messages.iter().map(|message| due_ms(message.delay)).collect();
        let mut is_duplicate = vec![!groups.is_empty(); messages.len()];
        for (name, tail) in groups {
            let duplicates = send_to(&self.group(&name), tail, messages, &due).await?;
            is_duplicate.iter_mut().zip(duplicates).for_each(|(all, here)| *all &= here);
        }
        Ok(is_duplicate.into_iter().filter(|it| *it).count() as u64)
    }

    async fn purge_replaced(&self, queue: &str, sent: &[&Message]) -> Result<u64, Error> {
        let mut ids_by_key: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for message in sent {
            if let (Some(key), Some(id)) = (message.key.as_deref(), message.id.as_deref()) {
                ids_by_key.entry(key).or_default().insert(id, *message);
            }
        }
        let mut total = 0;
        for (name, _) in self.tails(&format!("{queue}/")).await? {
            let group = self.group(&name);
            for (key, ids) in &ids_by_key {
                let purged = group.purge_replaced(key, ids, &self.replaced_ids).await;
                total += purged.inspect_err(|_| self.replaced_ids.forget())?;
            }
        }
        Ok(total)
    }

    async fn subscribe(
        &self,
        name: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(name).await?;
        Ok(Arc::new(Consumer::new(
            name.clone(),
            self.group(name),
            self.leases.clone(),
            settings.clone(),
        )))
    }

    async fn counts(&self, name: &GroupName) -> Result<Option<Counts>, Error> {
        let group = self.group(name);
        let now = now_ms();
        let keys = &group.keys;
        let reads = vec![
            count(get_prefix(&keys.at("consumer/"))),
            count(between(keys.due_from(now + 1), prefix_end(&keys.at("waiting/")), 0)),
            count(get_prefix(&keys.at("dead/"))),
            count(get_prefix(&keys.at("held/"))),
            count(get_prefix(&keys.at("holder/"))),
            between(keys.due_from(0), keys.due_from(now + 1), 1),
            RangeRequest { limit: 1, ..get_prefix(&keys.at("blocked/")) },
        ];
        let Some((head, tail, found)) = group.state(reads).await? else { return Ok(None) };
        let mut leased = found[3].count.unsigned_abs();
        if found[4].count > found[0].count {
            let holdings = Holdings::decode(&group.read(Holdings::reads(keys)).await?)?;
            let orphans = holdings.claims.iter().filter(|claim| !holdings.is_live(claim));
            leased = leased.saturating_sub(orphans.count() as u64);
        }
        let (done, purged) = (head.all_done(), head.purged);
        let delayed = found[1].count.unsigned_abs();
        let dead = found[2].count.unsigned_abs();
        let ready = tail.sent.saturating_sub(done + purged + leased + delayed + dead);
        let firsts = found[5..].iter().flat_map(|it| &it.kvs).filter(|_| ready > 0);
        let firsts =
            firsts.map(|pair| Stored::decode(&pair.value)).collect::<Result<Vec<_>, _>>()?;
        let age = |it: Stored| Duration::from_millis(now.saturating_sub(it.due_ms.max(it.sent_ms)));
        let Tail { sent, duplicates, .. } = tail;
        let oldest = firsts.into_iter().map(age).max();
        Ok(Some(Counts { sent, done, ready, leased, delayed, dead, purged, duplicates, oldest }))
    }

    async fn has_group(&self, name: &GroupName) -> Result<bool, Error> {
        let tail = Keys::new(&self.prefix, name).tail;
        Ok(!self.store.range(get_key_only(&tail)).await?.kvs.is_empty())
    }

    async fn list(
        &self,
        name: &GroupName,
        listing: Listing,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error> {
        let group = self.group(name);
        if listing != Listing::Dead {
            return group.list_results(listing, after, limit).await;
        }
        let found = self.store.range(dead_after(&group.keys, after, limit.clamp(1, PAGE))).await?;
        let dead = found.kvs.iter().map(|pair| Stored::decode(&pair.value));
        let dead = dead.collect::<Result<Vec<_>, _>>()?;
        let results = group.dead_results(&dead).await?.into_iter().map(|it| it?.result);
        let record = |(Stored { message, position, attempts, reason, .. }, result)| Record {
            cursor: position,
            message,
            attempts,
            state: State::Dead { reason },
            result,
        };
        Ok(dead.into_iter().zip(results).map(record).collect())
    }

    async fn replay(&self, name: &GroupName, id: Option<&str>) -> Result<u64, Error> {
        let group = self.group(name);
        let mut conflicts = Conflicts::default();
        let keys = &group.keys;
        let mut only = None;
        if let Some(id) = id {
            let found = self.store.range(get_key(&keys.id("dead", id))).await?.kvs;
            let Some(position) = found.first() else { return Ok(0) };
            only = Some(get_key(&keys.dead(numbers::<1>(&position.value)?[0])));
        }
        let mut total = 0;
        let mut after = 0;
        loop {
            let page = only.clone().unwrap_or_else(|| dead_after(keys, after, PAGE));
            let Some((_, tail, found)) = group.state(vec![page]).await? else { return Ok(total) };
            let dead = found[0].kvs.iter().map(|pair| Stored::decode(&pair.value));
            let mut dead = dead.collect::<Result<Vec<_>, _>>()?;
            dead.retain(|it| it.position > after);
            let named: Vec<_> = dead.iter().filter_map(|it| it.message.key.as_ref()).collect();
            let mut active = group.active_among(named.into_iter()).await?;
            let mut change = Change::default();
            let mut count = 0;
            let mut last = after;
            let results = group.dead_results(&dead).await?;
            for (stored, result) in dead.into_iter().zip(results) {
                if change.is_full() {
                    break;
                }
                (count, last) = (count + 1, stored.position);
                change.delete_dead(keys, &stored, result);
                let revived = Stored { due_ms: 0, attempts: 0, reason: String::new(), ..stored };
                change.insert(keys, &revived, &mut active);
            }
            if count == 0 {
                return Ok(total);
            }
            change.set_tail(keys, &tail);
            if group.commit(change, &mut conflicts).await?.is_some() {
                (total, after) = (total + count, last);
            }
        }
    }

    async fn purge(&self, name: &GroupName, what: Purge) -> Result<u64, Error> {
        let group = self.group(name);
        let mut conflicts = Conflicts::default();
        let keys = &group.keys;
        loop {
            let dead = count(get_prefix(&keys.at("dead/")));
            let Some((mut head, tail, found)) = group.state(vec![dead]).await? else {
                return Ok(0);
            };
            let dead = found[0].count.unsigned_abs();
            let (count, prefixes): (_, &[&str]) = match what {
                Purge::Dead => (dead, &["dead/", "id/dead/", DEAD_PREFIXES[0], DEAD_PREFIXES[1]]),
                Purge::Unfinished => {
                    let count = tail.sent.saturating_sub(head.all_done() + head.purged + dead);
                    (count, &["waiting/", "held/", "active/", "blocked/", "id/unfinished/"])
                }
            };
            // A full cluster would refuse a write that deletes nothing.
            if count == 0 {
                return Ok(0);
            }
            head.purged += count;
            let mut change = Change::default();
            prefixes.iter().for_each(|prefix| change.delete_prefix(&keys.at(prefix)));
            change.require_totals(keys, &head);
            change.set_head(keys, &head);
            change.set_tail(keys, &tail);
            if group.commit(change, &mut conflicts).await?.is_some() {
                return Ok(count);
            }
        }
    }

    async fn peek(
        &self,
        name: &GroupName,
        stage: Stage,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        self.group(name).peek(stage, after, limit).await
    }

    async fn is_unfinished(&self, name: &GroupName, id: &str) -> Result<bool, Error> {
        self.group(name).is_unfinished(id).await
    }

    async fn retries(&self, name: &GroupName, limit: usize) -> Result<Vec<Peeked>, Error> {
        self.group(name).retries(limit).await
    }

    async fn find(&self, name: &GroupName, id: &str) -> Result<Option<Found>, Error> {
        self.group(name).find(id).await
    }

    async fn hasten(&self, name: &GroupName, delayed: &[Peeked]) -> Result<u64, Error> {
        self.group(name).hasten(delayed).await
    }

    async fn cancel(&self, name: &GroupName, id: &str) -> Result<bool, Error> {
        self.group(name).cancel(id).await
    }

    async fn discard(&self, name: &GroupName, dead: &[Peeked]) -> Result<u64, Error> {
        self.group(name).discard(dead).await
    }

    async fn control(&self, name: &GroupName) -> Result<Option<Control>, Error> {
        Ok(self.status(name).await?.map(|status| status.control))
    }

    async fn status(&self, name: &GroupName) -> Result<Option<Status>, Error> {
        self.group(name).status().await
    }

    async fn pause_for(&self, name: &GroupName, time: Duration) -> Result<bool, Error> {
        self.group(name).pause_for(time).await
    }

    async fn set_paused(&self, name: &GroupName, is_paused: bool) -> Result<bool, Error> {
        let group = self.group(name);
        let key = group.keys.at(pacing::PAUSED);
        group.configure(|_| if is_paused { put(&key, b"", 0) } else { delete(&key) }).await
    }

    async fn set_policy(&self, name: &GroupName, policy: &Policy) -> Result<bool, Error> {
        let group = self.group(name);
        group.configure(|_| put(&group.keys.at("policy"), policy.encode().as_bytes(), 0)).await
    }
}

fn dead_after(keys: &Keys, position: u64, limit: usize) -> RangeRequest {
    between(keys.dead(position.saturating_add(1)), prefix_end(&keys.at("dead/")), limit)
}

/// Stores messages in one group, in as many transactions as they need. Returns for each whether it
/// is a duplicate. The result ends early if the group is deleted meanwhile.
async fn send_to(
    group: &Group,
    mut tail: Tail,
    messages: &[Message],
    due: &[u64],
) -> Result<Vec<bool>, Error> {
    let keys = &group.keys;
    let mut conflicts = Conflicts::default();
    let mut is_duplicate = Vec::new();
    while is_duplicate.len() < messages.len() {
        let next = &messages[is_duplicate.len()..];
        let next = &next[..next.len().min(128)];
        let named: Vec<&String> = next.iter().filter_map(|it| it.key.as_ref()).collect();
        let (mut known, mut active) =
            tokio::try_join!(known_ids(group, next), group.active_among(named.into_iter()))?;
        let mut change = Change::default();
        let mut planned = Vec::new();
        let mut new_tail = tail;
        for (message, due_ms) in next.iter().zip(&due[is_duplicate.len()..]) {
            if change.is_full() {
                break;
            }
            let is_known = message.chosen_id().is_some_and(|id| !known.insert(id));
            planned.push(is_known);
            new_tail.duplicates += u64::from(is_known);
            if !is_known {
                new_tail.sent += 1;
                let message = message.clone();
                let position = new_tail.sent;
                let reason = String::new();
                let sent_ms = now_ms();
                let due_ms = *due_ms;
                let stored = Stored {
                    message,
                    position,
                    sent_ms,
                    due_ms,
                    attempts: 0,
                    reason,
                    record: None,
                };
                change.insert(keys, &stored, &mut active);
            }
        }
        change.set_tail(keys, &new_tail);
        tail = match group.commit(change, &mut conflicts).await? {
            Some(result) => {
                is_duplicate.extend(planned);
                Tail { revision: result.revision, ..new_tail }
            }
            None => match group.store.range(get_key(&keys.tail)).await?.kvs.first() {
                Some(pair) => Tail::decode(&pair.value, pair.mod_revision)?,
                None => break,
            },
        };
    }
    Ok(is_duplicate)
}

/// Returns the IDs of `messages` that the group knows. The three states of an ID are read together.
async fn known_ids<'a>(group: &Group, messages: &'a [Message]) -> Result<BTreeSet<&'a str>, Error> {
    let ids: Vec<&str> = messages.iter().filter_map(Message::chosen_id).collect();
    let reads = ids.iter().flat_map(|id| ID_STATES.map(|it| get_key_only(&group.keys.id(it, id))));
    let found = group.first_of_each(reads.collect::<Vec<_>>()).await?;
    let known = ids.into_iter().zip(found.chunks(ID_STATES.len()));
    Ok(known.filter(|(_, found)| found.iter().any(Option::is_some)).map(|(id, _)| id).collect())
}
