//! Converts a group of format 1, at its first use.
//!
//! In that format, a claimed message stays in `waiting/`, and the head lists its claim. Many claims
//! become a *journal*, whose lines each set or remove one. The head then has the newest lines and
//! the number of segments, which have the others and are in `claims/`.

use std::collections::{BTreeMap, BTreeSet};

use althing_engine_api::support::format::Format;
use althing_engine_api::{Error, ErrorKind};
use althing_etcd_api::mvccpb::KeyValue;

use super::PAGE;
use super::claims::Claim;
use super::group::{Change, Conflicts, Group};
use super::head::Head;
use super::layout::{Keys, Slot, Stored, Tail, modified_error, numbers};
use crate::etcd::store::{count, delete, get_key, get_prefix, is_empty};

pub(super) const FORMAT: Format = Format { subject: "the queue", number: 2 };

/// A claim in a head. Its owner is zero after a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Listed {
    claim: Claim,
    /// Those in its slot are from before its first claim.
    attempts: u32,
}

impl Change {
    /// Adds the keys that a new group has beside its head and its tail.
    pub(super) fn mark_format(&mut self, keys: &Keys) {
        self.put(&keys.at("format"), format!("{:x}", FORMAT.number).as_bytes());
        self.put(&keys.at("completions"), b"");
    }
}

impl Group {
    /// Converts some claims. The last step sets the format. A conflict only pauses the caller.
    pub(super) async fn migrate_some(&self, conflicts: &mut Conflicts) -> Result<(), Error> {
        let keys = &self.keys;
        let consumers = get_prefix(&keys.at("consumer/"));
        let reads = vec![
            get_key(&keys.at("head")),
            get_key(&keys.tail),
            get_prefix(&keys.at("claims/")),
            get_key(&keys.at("completions")),
            count(consumers.clone()),
        ];
        let (found, _) = self.read_at_once(reads).await?;
        let (Some(head), Some(tail)) = (found[0].kvs.first(), found[1].kvs.first()) else {
            return Ok(());
        };

        let mut change = Change::default();
        let has_completions = !found[3].kvs.is_empty();
        if !has_completions {
            if found[4].count > 0 {
                return Err(older_consumer_error());
            }
            change.require(is_empty(consumers));
        }

        let (totals, mut listed) = decode(head, &found[2].kvs)?;
        self.move_claims(&mut listed, &mut change).await?;
        let lines = String::from_iter(listed.values().map(Listed::line));
        change.require_unchanged(head);
        change.put(&keys.at("head"), (totals.encode() + &lines).as_bytes());
        change.delete_prefix(&keys.at("claims/"));
        change.set_tail(keys, &Tail::decode(&tail.value, tail.mod_revision)?);
        if listed.is_empty() {
            change.mark_format(keys);
        }
        self.commit(change, conflicts).await.map(drop)
    }

    /// Moves the first claims out of `listed`, into `held/`.
    async fn move_claims(
        &self,
        listed: &mut BTreeMap<u64, Listed>,
        change: &mut Change,
    ) -> Result<(), Error> {
        let keys = &self.keys;
        let page = Vec::from_iter(listed.values().take(2 * PAGE).copied());
        let reads = Vec::from_iter(page.iter().map(|it| get_key(&keys.waiting(it.claim.slot))));

        let mut owners = BTreeSet::new();
        for (Listed { claim, attempts }, pair) in
            page.into_iter().zip(self.first_of_each(reads).await?)
        {
            if change.is_full() {
                break;
            }
            listed.remove(&claim.slot.position);
            // Then the head has changed too, which fails the transaction.
            let Some(pair) = pair else { continue };

            let stored = Stored { attempts, ..Stored::decode(&pair.value)? };
            change.push(delete(&keys.waiting(claim.slot)));
            if claim.owner == 0 {
                change.offer(keys, &stored);
                continue;
            }
            change.put(&Claim { slot: stored.slot(), ..claim }.key(keys), &stored.encode());
            if owners.insert(claim.owner) {
                change.put(&keys.holder(claim.owner), b"");
            }
        }
        Ok(())
    }
}

impl Listed {
    fn line(&self) -> String {
        let Self { claim: Claim { slot, owner, token }, attempts } = self;
        format!("\n{} {attempts:x}.{owner:x}.{token:x}", slot.encode())
    }
}

/// Returns the totals and the claims by position, from a head and its segments.
fn decode(head: &KeyValue, segments: &[KeyValue]) -> Result<(Head, BTreeMap<u64, Listed>), Error> {
    let value = text(head)?;
    let (totals, newest) = value.split_at(value.find('\n').unwrap_or(value.len()));
    let (totals, segment_count) = match Head::decode(totals.as_bytes(), head.mod_revision)? {
        Some(converted) => (converted, 0),
        None => {
            let [done, purged, segment_count] = match segments {
                [] => numbers(totals.as_bytes()).map(|[done, purged]| [done, purged, 0])?,
                _ => numbers(totals.as_bytes())?,
            };
            (Head { done, purged, ..Head::default() }, segment_count)
        }
    };
    if segment_count != segments.len() as u64 {
        return Err(modified_error());
    }

    let mut listed = BTreeMap::new();
    for lines in segments.iter().map(text).chain([Ok(newest)]) {
        for line in lines?.split('\n').skip(1) {
            apply(line, &mut listed)?;
        }
    }
    Ok((totals, listed))
}

/// A line is a claim, or the position of one that has ended.
fn apply(line: &str, listed: &mut BTreeMap<u64, Listed>) -> Result<(), Error> {
    let Some((slot, rest)) = line.split_once(' ') else {
        let [position] = numbers(line.as_bytes())?;
        return listed.remove(&position).map(drop).ok_or_else(modified_error);
    };

    let slot = Slot::decode(slot.as_bytes())?;
    let [attempts, owner, token] = numbers(rest.as_bytes())?;
    let claim = Claim { slot, owner: owner.cast_signed(), token };
    listed.insert(slot.position, Listed { claim, attempts: attempts as u32 });
    Ok(())
}

fn text(pair: &KeyValue) -> Result<&str, Error> {
    str::from_utf8(&pair.value).map_err(|_| modified_error())
}

fn older_consumer_error() -> Error {
    Error::new(
        ErrorKind::Server,
        "the queue has format 1, and a consumer of that format has a lease",
    )
    .with_hint("stop the workers of Althing 0.2.0, and wait for the end of their leases")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(value: &str) -> KeyValue {
        KeyValue { value: value.to_owned().into(), ..KeyValue::default() }
    }

    fn lines(positions: impl Iterator<Item = u64>) -> String {
        let line = |position| format!("\n000000000000.{position:012x}.64.0.1 2.7f.1c");
        positions.map(line).collect()
    }

    #[test]
    fn a_journal_becomes_a_list_unless_a_segment_is_missing() {
        let segments = [pair(&lines(1..10)), pair(&format!("\n1{}", lines(10..20)))];
        let newest = pair("a.3.2\n2");
        let (head, listed) = decode(&newest, &segments).expect("it is valid");
        assert_eq!((head.done, head.purged), (10, 3));
        assert_eq!(String::from_iter(listed.values().map(Listed::line)), lines(3..20));
        assert!(decode(&newest, &segments[..1]).is_err());
    }
}
