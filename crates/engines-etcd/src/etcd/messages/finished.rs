//! The results of finished messages, and their two orders.
//!
//! Each result has one key in each order. Both end with an [`Index`], so a listing chooses its page
//! before it reads a value. Done and dead messages have separate prefixes, because only the former
//! expire, and only the latter are purged.
//!
//! The version of the key `completions` gives each transaction its place in the second order.

use althing_engine_api::Error;
use althing_engine_api::queue::{BATCH_BYTES_MAX, Listing, Record, State};
use althing_etcd_api::etcdserverpb::RangeRequest;
use althing_etcd_api::mvccpb::KeyValue;

use super::group::{Change, Group, between};
use super::layout::{Keys, Stored, modified_error, numbers};
use crate::etcd::keys::prefix_end;
use crate::etcd::store::{
    branch, create_revision_is, delete, get_key, get_prefix, version_is, version_is_below,
};

/// The prefixes that hold the results of dead messages.
pub(super) const DEAD_PREFIXES: [&str; 2] = ["dead-result/", "dead-order/"];
/// The size of both keys of a result, unless the URL has a long prefix.
const KEY_BYTES_MAX: usize = 1000;

/// The metadata that is encoded in the keys of a result.
#[derive(Clone, Copy, Debug)]
struct Index {
    is_dead: bool,
    position: u64,
    /// The place in the order of completion.
    completion: u64,
    /// The size of message and result.
    size: u64,
}

impl Index {
    const fn cursor(self, listing: Listing) -> u64 {
        if matches!(listing, Listing::ResultsByCompletion) {
            self.completion
        } else {
            self.position
        }
    }

    fn key(self, keys: &Keys, listing: Listing) -> String {
        let Self { is_dead, position, completion, size } = self;
        let start = key_from(keys, is_dead, listing, self.cursor(listing));
        format!("{start}/{position:x}.{completion:x}.{size:x}")
    }

    fn decode(key: &[u8], is_dead: bool) -> Result<Self, Error> {
        let last = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let [position, completion, size] = numbers(last)?;
        Ok(Self { is_dead, position, completion, size })
    }
}

fn prefix(keys: &Keys, is_dead: bool, listing: Listing) -> String {
    let prefixes = if is_dead { DEAD_PREFIXES } else { ["done-result/", "done-order/"] };
    keys.at(prefixes[usize::from(listing == Listing::ResultsByCompletion)])
}

fn key_from(keys: &Keys, is_dead: bool, listing: Listing, cursor: u64) -> String {
    format!("{}{cursor:016x}", prefix(keys, is_dead, listing))
}

/// The results of one transaction.
#[derive(Default)]
pub(super) struct NewResults<'a> {
    results: Vec<(Stored, Option<&'a [u8]>, i64)>,
    bytes: usize,
}

impl<'a> NewResults<'a> {
    /// A done message has the `lease` of its retention, and a dead one zero.
    pub(super) fn add(
        &mut self,
        change: &mut Change,
        stored: Stored,
        result: Option<&'a [u8]>,
        lease: i64,
    ) {
        let bytes = stored.encode().len() + result.map_or(0, <[u8]>::len) + KEY_BYTES_MAX;
        change.reserve(2, bytes);
        self.bytes += bytes;
        self.results.push((stored, result, lease));
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    /// Adds up to `branches` copies, one for each version that `completions` can have by then.
    pub(super) fn write(
        self,
        change: &mut Change,
        keys: &Keys,
        completions: &KeyValue,
        branches: usize,
    ) {
        let key = keys.at("completions");
        change.put(&key, b"");
        change.require(create_revision_is(&key, completions.create_revision));

        let first = completions.version;
        let end = first + change.room_for_copies(self.bytes).min(branches) as i64;
        change.require(version_is_below(&key, end));
        for version in first..end {
            // It starts at the creation of the key, and so follows all numbers of format 1.
            let number = (completions.create_revision + version - 1).unsigned_abs() << 7;
            let mut copy = Change::default();
            for (completion, (stored, result, lease)) in (number..).zip(&self.results) {
                put(&mut copy, keys, (stored, *result), completion, *lease);
            }
            change.push(branch(version_is(&key, version), copy.into_operations(), None));
        }
    }
}

/// Adds the keys of a result.
fn put(
    change: &mut Change,
    keys: &Keys,
    (stored, result): (&Stored, Option<&[u8]>),
    completion: u64,
    lease: i64,
) {
    let size = (stored.message.size() + result.map_or(0, <[u8]>::len)) as u64;
    let index = Index { is_dead: lease == 0, position: stored.position, completion, size };
    // A dead message is already stored under `dead/`, so its result omits it.
    let message = if index.is_dead { Vec::new() } else { stored.encode() };
    let start = format!("{:x}.{}\0", message.len(), u8::from(result.is_some()));
    let value = [start.as_bytes(), &message, result.unwrap_or_default()].concat();
    change.put_leased(&index.key(keys, Listing::ResultsByPosition), &value, lease);
    change.put_leased(&index.key(keys, Listing::ResultsByCompletion), b"", lease);
}

/// Returns the message, which is empty if it is dead, and the result.
fn decode(value: &[u8]) -> Result<(&[u8], Option<Vec<u8>>), Error> {
    let end = value.iter().position(|byte| *byte == 0).ok_or_else(modified_error)?;
    let [length, has_result] = numbers(&value[..end])?;
    let (message, result) =
        value[end + 1..].split_at_checked(length as usize).ok_or_else(modified_error)?;
    Ok((message, (has_result == 1).then(|| result.to_vec())))
}

/// The result of a dead message. A message can lack one.
pub(super) struct DeadResult {
    index: Index,
    pub(super) result: Option<Vec<u8>>,
}

impl DeadResult {
    pub(super) fn delete(&self, change: &mut Change, keys: &Keys) {
        for listing in [Listing::ResultsByPosition, Listing::ResultsByCompletion] {
            change.push(delete(&self.index.key(keys, listing)));
        }
    }
}

impl Change {
    pub(super) fn delete_dead(&mut self, keys: &Keys, dead: &Stored, result: Option<DeadResult>) {
        self.push(delete(&keys.dead(dead.position)));
        result.inspect(|result| result.delete(self, keys));
        dead.message.id.iter().for_each(|id| self.push(delete(&keys.id("dead", id))));
    }
}

impl Group {
    pub(super) async fn dead_results(
        &self,
        dead: &[Stored],
    ) -> Result<Vec<Option<DeadResult>>, Error> {
        let read = |it: &Stored| {
            get_prefix(&key_from(&self.keys, true, Listing::ResultsByPosition, it.position))
        };
        let found = self.first_of_each(dead.iter().map(read).collect::<Vec<_>>()).await?;
        let result = |key: &[u8], value: &[u8]| {
            Ok(DeadResult { index: Index::decode(key, true)?, result: decode(value)?.1 })
        };
        found
            .iter()
            .map(|it| it.as_ref().map(|it| result(&it.key, &it.value)).transpose())
            .collect()
    }

    pub(super) async fn list_results(
        &self,
        listing: Listing,
        mut after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error> {
        loop {
            let page = self.page(listing, after, limit.max(1)).await?;
            let Some(last) = page.last() else { return Ok(Vec::new()) };
            after = last.cursor(listing);
            let keys = &self.keys;
            let reads = page.iter().flat_map(|index| {
                [index.key(keys, Listing::ResultsByPosition), keys.dead(index.position)]
            });
            let found =
                self.first_of_each(reads.map(|it| get_key(&it)).collect::<Vec<_>>()).await?;
            let mut records = Vec::new();
            for (index, found) in page.iter().zip(found.chunks(2)) {
                // Skips a result that has expired or was replayed since the page was read.
                let Some(result) = &found[0] else { continue };
                let (message, result) = decode(&result.value)?;
                let Stored { message, attempts, reason, .. } = match (index.is_dead, &found[1]) {
                    (false, _) => Stored::decode(message)?,
                    (true, Some(dead)) => Stored::decode(&dead.value)?,
                    (true, None) => continue,
                };
                let state = if index.is_dead { State::Dead { reason } } else { State::Done };
                records.push(Record {
                    cursor: index.cursor(listing),
                    message,
                    attempts,
                    state,
                    result,
                });
            }
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Merges the done and the dead messages of one revision.
    async fn page(&self, listing: Listing, after: u64, limit: usize) -> Result<Vec<Index>, Error> {
        let read = |is_dead| {
            let start = key_from(&self.keys, is_dead, listing, after.saturating_add(1));
            let end = prefix_end(&prefix(&self.keys, is_dead, listing));
            RangeRequest { keys_only: true, ..between(start, end, limit) }
        };
        let mut page = Vec::new();
        for (found, is_dead) in
            self.read(vec![read(false), read(true)]).await?.iter().zip([false, true])
        {
            for pair in &found.kvs {
                page.push(Index::decode(&pair.key, is_dead)?);
            }
        }
        page.sort_by_key(|index| index.cursor(listing));
        page.truncate(limit);
        let mut bytes = 0;
        page.retain(|index| {
            bytes += index.size;
            bytes <= BATCH_BYTES_MAX as u64
        });
        Ok(page)
    }
}
