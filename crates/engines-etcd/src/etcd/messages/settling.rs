//! Stores the outcomes of deliveries. Each depends only on the keys of its own message.

use std::collections::BTreeMap;

use althing_engine_api::Error;
use althing_engine_api::queue::{AttemptRecord, Outcome, Receipt};
use althing_etcd_api::etcdserverpb::RangeRequest;
use althing_etcd_api::mvccpb::KeyValue;

use super::PAGE;
use super::claims::Claim;
use super::crowd::Crowd;
use super::finished::NewResults;
use super::group::{Change, Conflicts, Group, between};
use super::layout::{DIED, Stored, due_ms, now_ms};
use super::lease::RetentionLease;
use crate::etcd::store::{delete, exists, get_key, get_prefix, is_empty, put, touch};

/// Maximum number of outcomes in one transaction. It fits in 7 bits of a completion number.
const OUTCOMES_MAX: usize = 120;

pub(super) struct Settler {
    group: Group,
    retention: RetentionLease,
    crowd: Crowd,
}

/// What the outcomes of one request mean.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Batch {
    Counted,
    /// A retry costs no attempt.
    Uncounted,
    /// Each message leaves like a done one, but counts as purged and frees its ID.
    Expired,
}

/// What the outcomes need beside their claims.
struct Contents {
    /// By position, each with the next message of its key.
    messages: BTreeMap<u64, (Stored, Option<KeyValue>)>,
    /// It is read only for an outcome with a result.
    completions: Option<KeyValue>,
}

/// One transaction, while outcomes are added to it.
#[derive(Default)]
struct Settlement<'a> {
    change: Change,
    results: NewResults<'a>,
    done: u64,
    has_death: bool,
    offers_again: bool,
    changes_keys: bool,
}

impl Settler {
    pub(super) fn new(group: Group, retention: RetentionLease) -> Self {
        Self { group, retention, crowd: Crowd::default() }
    }

    /// Returns for each outcome whether it took effect.
    pub(super) async fn settle(
        &self,
        outcomes: &[(Receipt, Outcome)],
        batch: Batch,
    ) -> Result<Vec<bool>, Error> {
        let mut stored = Vec::new();
        let mut conflicts = Conflicts::default();
        while stored.len() < outcomes.len() {
            let rest = &outcomes[stored.len()..];
            let page = &rest[..rest.len().min(OUTCOMES_MAX)];
            stored.extend(self.settle_some(page, batch, &mut conflicts).await?.unwrap_or_default());
        }
        Ok(stored)
    }

    /// Writes each held message again, with its record.
    pub(super) async fn record_attempts(
        &self,
        mut records: &[(Receipt, AttemptRecord)],
    ) -> Result<(), Error> {
        let keys = &self.group.keys;
        let mut conflicts = Conflicts::default();
        while !records.is_empty() {
            let page = &records[..records.len().min(PAGE)];
            let reads = Vec::from_iter(page.iter().map(|it| get_prefix(&keys.held(it.0.handle))));
            let pairs = self.group.first_of_each(reads).await?;

            let mut change = Change::default();
            let mut count = 0;
            while count < page.len() && !change.is_full() {
                let (receipt, record) = &page[count];
                let is_replaced = page[count + 1..].iter().any(|later| later.0 == *receipt);
                if let Some(pair) = pairs[count].as_ref().filter(|_| !is_replaced)
                    && let claim = Claim::decode(&pair.key)?
                    && claim.receipt()? == *receipt
                {
                    let record = Some(record.clone());
                    let stored = Stored { record, ..Stored::decode(&pair.value)? };
                    change.require_unchanged(pair);
                    change.put(&claim.key(keys), &stored.encode());
                }
                count += 1;
            }

            if change.is_empty() || self.group.commit(change, &mut conflicts).await?.is_some() {
                records = &records[count..];
            }
        }
        Ok(())
    }

    /// Stores the first outcomes that fit in one transaction. Returns for each of them whether it
    /// took effect, or `None` after a conflict.
    async fn settle_some(
        &self,
        outcomes: &[(Receipt, Outcome)],
        batch: Batch,
        conflicts: &mut Conflicts,
    ) -> Result<Option<Vec<bool>>, Error> {
        let keys = &self.group.keys;
        let receipts = Vec::from_iter(outcomes.iter().map(|(receipt, _)| *receipt));
        let mut claims = self.group.current(&receipts).await?;
        let mut contents = self.read_contents(&claims, outcomes).await?;

        let mut settlement = Settlement::default();
        let mut stored = Vec::new();
        for (receipt, outcome) in outcomes {
            if settlement.change.is_full() {
                break;
            }
            let claim = claims.remove(receipt);
            stored.push(claim.is_some());
            let Some(claim) = claim else { continue };

            settlement.change.require(exists(&claim.key(keys)));
            settlement.change.push(delete(&claim.key(keys)));
            settlement.done += u64::from(matches!(outcome, Outcome::Done { .. }));
            if let Some(content) = contents.messages.remove(&receipt.handle) {
                self.add(&mut settlement, content, outcome, batch).await?;
            }
        }
        if settlement.change.is_empty() {
            return Ok(Some(stored));
        }

        let is_stored = self.commit(settlement, contents.completions, batch).await;
        if is_stored.inspect_err(|_| self.retention.forget())? {
            *conflicts = Conflicts::default();
            return Ok(Some(stored));
        }
        conflicts.pause().await.map(|()| None)
    }

    /// Reads the messages that an outcome moves or whose ID or key it needs. One is missing only if
    /// its claim has ended, which fails the transaction.
    async fn read_contents(
        &self,
        claims: &BTreeMap<Receipt, Claim>,
        outcomes: &[(Receipt, Outcome)],
    ) -> Result<Contents, Error> {
        let keys = &self.group.keys;
        let needed = outcomes.iter().filter_map(|(receipt, outcome)| {
            let claim = claims.get(receipt)?;
            let only_leaves = *outcome == Outcome::Done { result: None } && !claim.slot.has_names;
            (!only_leaves).then(|| get_key(&claim.key(keys)))
        });
        let has_result = outcomes.iter().any(|(_, outcome)| {
            matches!(outcome, Outcome::Dead { .. } | Outcome::Done { result: Some(_) })
        });
        let completions = has_result.then(|| get_key(&keys.at("completions")));

        let mut found = self.group.first_of_each(Vec::from_iter(needed.chain(completions))).await?;
        let completions = found.pop_if(|_| has_result).flatten();
        let messages = found.iter().flatten().map(|pair| Stored::decode(&pair.value));
        let messages = messages.collect::<Result<Vec<_>, _>>()?;

        let behind = messages.iter().filter_map(|it| it.message.key.as_ref());
        let behind = behind.map(|key| RangeRequest { limit: 1, ..get_prefix(&keys.behind(key)) });
        let mut next = self.group.first_of_each(Vec::from_iter(behind)).await?.into_iter();
        let with_next = |stored: Stored| {
            let next = stored.message.key.as_ref().and_then(|_| next.next().flatten());
            (stored.position, (stored, next))
        };
        Ok(Contents { messages: messages.into_iter().map(with_next).collect(), completions })
    }

    /// Adds the writes of one outcome, apart from the end of its claim.
    async fn add<'a>(
        &self,
        settlement: &mut Settlement<'a>,
        (stored, next): (Stored, Option<KeyValue>),
        outcome: &'a Outcome,
        batch: Batch,
    ) -> Result<(), Error> {
        let keys = &self.group.keys;
        let Settlement { change, results, .. } = settlement;
        settlement.changes_keys |= stored.message.key.is_some();

        let offered_again = match outcome {
            Outcome::Release => Some((stored.due_ms, true)),
            Outcome::Retry { delay } => Some((due_ms(*delay), batch == Batch::Uncounted)),
            Outcome::Done { .. } | Outcome::Dead { .. } => None,
        };
        if let Some((due_ms, is_free)) = offered_again {
            let attempts = stored.attempts - u32::from(is_free);
            change.offer(keys, &Stored { due_ms, attempts, ..stored });
            settlement.offers_again = true;
            return Ok(());
        }

        if let Some(key) = &stored.message.key {
            self.free_key(change, key, next.as_ref())?;
        }
        if let Some(id) = &stored.message.id {
            change.push(delete(&keys.id("unfinished", id)));
            match outcome {
                Outcome::Dead { .. } => {
                    change.put(&keys.id("dead", id), format!("{:x}", stored.position).as_bytes());
                }
                _ if stored.message.chosen_id().is_none() || batch == Batch::Expired => {}
                _ => change.push(put(&keys.id("done", id), b"", self.retention.id().await?)),
            }
        }

        match outcome {
            Outcome::Dead { reason, result } => {
                let dead = Stored { reason: reason.clone(), due_ms: DIED | now_ms(), ..stored };
                change.put(&keys.dead(dead.position), &dead.encode());
                results.add(change, dead, result.as_deref(), 0);
                settlement.has_death = true;
            }
            Outcome::Done { result: Some(result) } => {
                results.add(change, stored, Some(result), self.retention.id().await?);
            }
            _ => {}
        }
        Ok(())
    }

    /// Offers the `next` message of a key, if that is still the next one.
    fn free_key(
        &self,
        change: &mut Change,
        key: &str,
        next: Option<&KeyValue>,
    ) -> Result<(), Error> {
        let keys = &self.group.keys;
        match next {
            Some(next) => {
                change.require(is_empty(between(keys.behind(key), next.key.to_vec(), 0)));
                change.require_unchanged(next);
            }
            None => change.require(is_empty(get_prefix(&keys.behind(key)))),
        }
        change.unblock(keys, key, next.map(|pair| Stored::decode(&pair.value)).transpose()?);
        Ok(())
    }

    /// Adds the totals and the results. Returns `false` after a conflict.
    async fn commit(
        &self,
        settlement: Settlement<'_>,
        completions: Option<KeyValue>,
        batch: Batch,
    ) -> Result<bool, Error> {
        let keys = &self.group.keys;
        let Settlement { mut change, results, done, has_death, .. } = settlement;

        if batch == Batch::Expired {
            let Some((mut head, ..)) = self.group.state(Vec::new()).await? else {
                return Ok(false);
            };
            head.purged += done;
            self.group.count_purges(&mut change, |totals| totals.expired += done).await?;
            change.set_head(keys, &head);
        } else {
            change.tally(keys, done, has_death);
        }

        // Both wake the idle consumers. The tail also fails a sender that has seen the key in use.
        if settlement.changes_keys {
            change.push(touch(&keys.tail));
        } else if settlement.offers_again {
            change.push(touch(&keys.at("head")));
        }

        if results.is_empty() {
            return Ok(self.group.try_commit(change).await?.is_some());
        }
        let Some(completions) = completions else { return Ok(false) };
        let branches = self.crowd.branches();
        results.write(&mut change, keys, &completions, branches);

        let result = self.group.try_commit(change).await?;
        let failed = result.as_ref().and_then(|it| it.branches.iter().position(|it| it.succeeded));
        self.crowd.note(failed.unwrap_or(branches));
        Ok(result.is_some())
    }
}
