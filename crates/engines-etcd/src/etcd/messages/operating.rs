//! The administrative calls that inspect and control a group.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use althing_engine_api::Error;
use althing_engine_api::queue::{BATCH_BYTES_MAX, Found, Message, Peeked, SCHEDULED_MAX, Stage};
use althing_engine_api::support::cursor::invalid_cursor;
use althing_etcd_api::etcdserverpb::RangeRequest;
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_api::mvccpb::KeyValue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::PAGE;
use super::claims::{Claim, Holdings, live_consumers};
use super::group::{Change, Conflicts, Group, between};
use super::layout::{DIED, Slot, Stored, now_ms, numbers, text_of_key};
use super::pacing::Brakes;
use crate::etcd::keys::prefix_end;
use crate::etcd::store::{delete, get_key, get_key_only, get_prefix, revision};

/// The number of messages in one read of a search.
const SEARCH_PAGE: usize = 128;
/// The characters to escape in a cursor. A cursor is the suffix of an etcd key, which can contain a
/// message's ordering key.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-');

impl Group {
    /// Returns whether the group exists. Writing the head wakes the consumers.
    pub(super) async fn configure(
        &self,
        operation: impl Fn(Brakes) -> Operation,
    ) -> Result<bool, Error> {
        let mut conflicts = Conflicts::default();
        while let Some((head, _, found)) = self.state(vec![Brakes::read(&self.keys)]).await? {
            let mut change = Change::default();
            change.push(operation(Brakes::decode(&self.keys, &found[0])));
            change.set_head(&self.keys, &head);
            if self.commit(change, &mut conflicts).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lists the blocked messages after the other ready ones, by key.
    pub(super) async fn peek(
        &self,
        stage: Stage,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let keys = &self.keys;
        let later_ms = now_ms() + 1;
        let whole = |part: &str| (keys.at(part), prefix_end(&keys.at(part)));
        let due = (keys.at("waiting/"), keys.due_from(later_ms).into_bytes());
        let mut ranges = match stage {
            Stage::Ready => vec![whole("held/"), due, whole("blocked/")],
            Stage::Delayed => vec![(keys.due_from(later_ms), whole("waiting/").1)],
            Stage::Leased => vec![whole("held/")],
            Stage::Dead => vec![whole("dead/")],
        };
        if let Some(after) = after {
            let after = percent_decode_str(after).decode_utf8().map_err(|_| invalid_cursor())?;
            let part = keys.at(after.split_inclusive('/').next().unwrap_or_default());
            let index = ranges.iter().position(|(start, _)| start.starts_with(&part));
            ranges.drain(
                ..index.filter(|_| part.len() > keys.root.len()).ok_or_else(invalid_cursor)?,
            );
            ranges[0].0 = keys.at(&format!("{after}\0")).max(ranges[0].0.clone());
        }
        for (start, end) in ranges {
            let page = self.peek_between(stage, start, end, limit.clamp(1, 2 * PAGE)).await?;
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }

    async fn peek_between(
        &self,
        stage: Stage,
        mut start: String,
        end: Vec<u8>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let keys = &self.keys;
        let is_in_held = start.starts_with(&keys.at("held/"));
        while start.as_bytes() < &end[..] {
            let (pairs, last): (Vec<_>, _) = if is_in_held {
                let Some((_, _, found)) = self.state(Holdings::reads(keys)).await? else { break };
                let holdings = Holdings::decode(&found)?;
                let has_stage =
                    |claim: &&Claim| holdings.is_live(claim) == (stage == Stage::Leased);
                let held = holdings.claims.iter().filter(has_stage).map(|claim| claim.key(keys));
                let reads = Vec::from_iter(held.filter(|key| *key >= start).take(limit));
                let found = self.first_of_each(Vec::from_iter(reads.iter().map(|it| get_key(it))));
                (found.await?.into_iter().flatten().collect(), reads.last().cloned())
            } else {
                let page = vec![between(start, end.clone(), limit)];
                let Some((_, _, mut found)) = self.state(page).await? else { break };
                (found.remove(0).kvs, None)
            };
            let peeked = pairs.iter().map(|pair| self.describe(pair, stage));
            let page = peeked.collect::<Result<Vec<_>, Error>>()?;
            match last.filter(|_| page.is_empty()) {
                Some(last) => start = last + "\0",
                None => return Ok(page),
            }
        }
        Ok(Vec::new())
    }

    fn describe(&self, pair: &KeyValue, stage: Stage) -> Result<Peeked, Error> {
        let Stored { message, sent_ms, due_ms, attempts, reason, record, .. } =
            Stored::decode(&pair.value)?;
        let time = match stage {
            Stage::Ready | Stage::Delayed => Some(due_ms.max(sent_ms)),
            Stage::Leased => None,
            Stage::Dead => (due_ms & DIED != 0).then_some(due_ms & !DIED),
        };
        let time = time.map(|it| SystemTime::UNIX_EPOCH + Duration::from_millis(it));
        let cursor = percent_encode(&pair.key[self.keys.root.len()..], ESCAPED).to_string();
        let mut peeked = Peeked::new(cursor, message, attempts, time);
        peeked.is_blocked = peeked.cursor.starts_with("blocked/");
        peeked.reason = (stage == Stage::Dead).then_some(reason);
        peeked.attempt = record;
        Ok(peeked)
    }

    /// A key has the attempts and the size of its message.
    pub(super) async fn retries(&self, limit: usize) -> Result<Vec<Peeked>, Error> {
        const KEYS_PAGE: usize = 5000;
        let keys = &self.keys;
        let mut slots = Vec::new();
        let mut start = keys.due_from(now_ms() + 1);
        for _ in 0..SCHEDULED_MAX / KEYS_PAGE {
            let range = between(start, prefix_end(&keys.at("waiting/")), KEYS_PAGE);
            let page = self.store.range(RangeRequest { keys_only: true, ..range }).await?;
            for pair in &page.kvs {
                slots.extend(Some(Slot::decode(&pair.key)?).filter(|it| it.attempts > 0));
            }
            let Some(last) = page.kvs.last().filter(|_| page.more && slots.len() < limit) else {
                break;
            };
            start = text_of_key(last) + "\0";
        }
        let mut bytes = 0;
        let fitting = slots.into_iter().take(limit).take_while(|slot| {
            bytes += slot.size;
            bytes <= BATCH_BYTES_MAX / 2
        });
        let reads = Vec::from_iter(fitting.map(|it| get_key(&keys.waiting(it))));
        let pairs = self.first_of_each(reads).await?;
        pairs.iter().flatten().map(|it| self.describe(it, Stage::Delayed)).collect()
    }

    pub(super) async fn find(&self, id: &str) -> Result<Option<Found>, Error> {
        let keys = &self.keys;
        let mut conflicts = Conflicts::default();
        while let Some(key) = self.locate(id).await? {
            let reads = vec![get_key(&key), get_prefix(&keys.at("consumer/"))];
            let Some((_, _, found)) = self.state(reads).await? else { break };
            let Some(pair) = found[0].kvs.first() else {
                conflicts.pause().await?;
                continue;
            };
            let stored = Stored::decode(&pair.value)?;
            let is_held = key.starts_with(&keys.at("held/"));
            let claim = is_held.then(|| Claim::decode(&pair.key)).transpose()?;
            let stage = match claim {
                _ if key.starts_with(&keys.at("dead/")) => Stage::Dead,
                Some(claim) if live_consumers(&found[1]).contains(&claim.owner) => Stage::Leased,
                _ if key.starts_with(&keys.at("waiting/")) && stored.due_ms > now_ms() => {
                    Stage::Delayed
                }
                _ => Stage::Ready,
            };
            return Ok(Some(Found::Stored(stage, self.describe(pair, stage)?.into())));
        }
        let done = self.store.range(get_key_only(&keys.id("done", id))).await?;
        Ok(done.kvs.first().map(|_| Found::Done))
    }

    pub(super) async fn hasten(&self, mut page: &[Peeked]) -> Result<u64, Error> {
        let keys = &self.keys;
        let mut conflicts = Conflicts::default();
        let mut total = 0;
        while !page.is_empty() {
            let reads = page.iter().take(PAGE).map(|it| get_key(&keys.at(&it.cursor))).collect();
            let Some((head, tail, found)) = self.state(reads).await? else { break };
            let mut change = Change::default();
            let mut visited = 0;
            let mut moved = 0;
            while visited < found.len() && !change.is_full() {
                for pair in &found[visited].kvs {
                    let stored = Stored::decode(&pair.value)?;
                    let key = keys.waiting(stored.slot());
                    let due_ms = now_ms();
                    if key == text_of_key(pair) && stored.due_ms > due_ms {
                        change.require_unchanged(pair);
                        change.push(delete(&key));
                        change.offer(keys, &Stored { due_ms, ..stored });
                        moved += 1;
                    }
                }
                visited += 1;
            }
            change.set_head(keys, &head);
            change.set_tail(keys, &tail);
            if self.commit(change, &mut conflicts).await?.is_some() {
                total += moved;
                page = &page[visited..];
            }
        }
        Ok(total)
    }

    pub(super) async fn is_unfinished(&self, id: &str) -> Result<bool, Error> {
        Ok(!self.store.range(get_key_only(&self.keys.id("unfinished", id))).await?.kvs.is_empty())
    }

    pub(super) async fn cancel(&self, id: &str) -> Result<bool, Error> {
        let keys = &self.keys;
        let mut conflicts = Conflicts::default();
        let mut located = None;
        loop {
            if located.is_none() {
                located = self.locate(id).await?;
            }
            let Some(key) = &located else { return Ok(false) };
            let Some((mut head, tail, found)) = self.state(vec![get_key(key)]).await? else {
                return Ok(false);
            };
            let Some(pair) = found[0].kvs.first() else {
                // The message has moved.
                located = None;
                conflicts.pause().await?;
                continue;
            };
            let stored = Stored::decode(&pair.value)?;
            let mut change = Change::default();
            change.require_unchanged(pair);
            change.push(delete(key));
            ["unfinished", "dead"].iter().for_each(|it| change.push(delete(&keys.id(it, id))));
            if key.starts_with(&keys.at("dead/")) {
                let results = self.dead_results(std::slice::from_ref(&stored)).await?;
                results.iter().flatten().for_each(|it| it.delete(&mut change, keys));
            }
            let is_offered = ["waiting/", "held/"].iter().any(|it| key.starts_with(&keys.at(it)));
            if let Some(freed) = stored.message.key.filter(|_| is_offered) {
                let behind = RangeRequest { limit: 1, ..get_prefix(&keys.behind(&freed)) };
                let next = self.store.range(behind).await?.kvs;
                let next = next.first().map(|it| Stored::decode(&it.value)).transpose()?;
                change.unblock(keys, &freed, next);
            }
            head.purged += 1;
            change.set_head(keys, &head);
            change.set_tail(keys, &tail);
            if self.commit(change, &mut conflicts).await?.is_some() {
                return Ok(true);
            }
        }
    }

    /// A page of [`Self::peek`] fits into one transaction.
    pub(super) async fn discard(&self, page: &[Peeked]) -> Result<u64, Error> {
        let keys = &self.keys;
        let cursors = page.iter().map(|it| &it.cursor).filter(|it| it.starts_with("dead/"));
        let reads = Vec::from_iter(cursors.map(|it| get_key(&keys.at(it))));
        let mut conflicts = Conflicts::default();
        while let Some((mut head, tail, found)) = self.state(reads.clone()).await? {
            let dead = found.iter().flat_map(|it| &it.kvs).map(|it| Stored::decode(&it.value));
            let dead = dead.collect::<Result<Vec<_>, _>>()?;
            let mut change = Change::default();
            for (stored, result) in dead.iter().zip(self.dead_results(&dead).await?) {
                change.delete_dead(keys, stored, result);
            }
            head.purged += dead.len() as u64;
            self.count_purges(&mut change, |totals| totals.discarded += dead.len() as u64).await?;
            change.set_head(keys, &head);
            change.set_tail(keys, &tail);
            if dead.is_empty() || self.commit(change, &mut conflicts).await?.is_some() {
                return Ok(dead.len() as u64);
            }
        }
        Ok(0)
    }

    /// Returns the key of the unfinished or dead message with this ID. No index leads to an
    /// unfinished one, so this reads them all, at one revision.
    async fn locate(&self, id: &str) -> Result<Option<String>, Error> {
        let keys = &self.keys;
        let dead = self.store.range(get_key(&keys.id("dead", id))).await?;
        if let Some(pair) = dead.kvs.first() {
            return Ok(Some(keys.dead(numbers::<1>(&pair.value)?[0])));
        }
        let revision = revision(dead.header.as_ref());
        let read = async |range| self.store.range(RangeRequest { revision, ..range }).await;
        if !Message::is_generated_id(id)
            && read(get_key_only(&keys.id("unfinished", id))).await?.kvs.is_empty()
        {
            return Ok(None);
        }
        // The ranges take turns, so a long backlog does not slow down the search for a retry.
        let mut ranges = VecDeque::from([
            (keys.at("held/"), prefix_end(&keys.at("held/"))),
            (keys.due_from(0), keys.due_from(1).into_bytes()),
            (keys.due_from(1), prefix_end(&keys.at("waiting/"))),
            (keys.at("blocked/"), prefix_end(&keys.at("blocked/"))),
        ]);
        while let Some((start, end)) = ranges.pop_front() {
            let page = read(between(start, end.clone(), SEARCH_PAGE)).await?;
            for pair in &page.kvs {
                if Stored::decode(&pair.value)?.message.id.as_deref() == Some(id) {
                    return Ok(Some(text_of_key(pair)));
                }
            }
            ranges.extend(
                page.kvs.last().filter(|_| page.more).map(|it| (text_of_key(it) + "\0", end)),
            );
        }
        Ok(None)
    }
}
