//! Purges the waiting messages that a later one with their key replaces.

use std::collections::BTreeMap;

use althing_engine_api::Error;
use althing_engine_api::queue::Message;
use althing_etcd_api::etcdserverpb::RangeResponse;
use althing_etcd_api::mvccpb::KeyValue;

use super::group::{Change, Conflicts, Group, between};
use super::layout::{Slot, Stored};
use super::lease::RetentionLease;
use crate::etcd::keys::prefix_end;
use crate::etcd::store::{delete, get_key};

/// The number of blocked messages in one read, and in one transaction.
const PAGE: usize = 2 * super::PAGE;

impl Group {
    /// Purges what the messages with `key` and one of `ids` replace, and returns the number.
    pub(super) async fn purge_replaced(
        &self,
        key: &str,
        ids: &BTreeMap<&str, &Message>,
        retention: &RetentionLease,
    ) -> Result<u64, Error> {
        let Some(own) = self.last_blocked(key, ids).await? else { return Ok(0) };
        let keys = &self.keys;
        let up_to_own = between(keys.behind(key), keys.blocked(key, own + 1), PAGE);
        let reads = vec![up_to_own, get_key(&keys.active(key))];
        let mut conflicts = Conflicts::default();
        let mut total = 0;
        while let Some((mut head, tail, found)) = self.state(reads.clone()).await? {
            let mut earlier = decode_all(&found[0])?;
            let next = earlier.pop_if(|it| it.position == own);
            let mut change = Change::default();
            earlier.iter().for_each(|it| change.push(delete(&keys.blocked(key, it.position))));
            // The offered message goes last, so that no replaced one is offered.
            if let Some(mut next) = next {
                let offered = self.offered_before(own, &found[1]).await?;
                offered.iter().for_each(|pair| change.require_unchanged(pair));
                let offered = offered.map(|pair| Stored::decode(&pair.value)).transpose()?;
                let has_changed = continue_wait(&mut next, earlier.iter().chain(&offered), ids);
                if let Some(offered) = offered {
                    change.push(delete(&keys.waiting(offered.slot())));
                    change.unblock(keys, key, Some(next));
                    earlier.push(offered);
                } else if has_changed {
                    change.put(&keys.blocked(key, own), &next.encode());
                }
            }
            for id in earlier.iter().filter_map(|it| it.message.chosen_id()) {
                change.push(delete(&keys.id("unfinished", id)));
                change.put_leased(&keys.id("done", id), b"", retention.id().await?);
            }
            head.purged += earlier.len() as u64;
            self.count_purges(&mut change, |totals| totals.replaced += earlier.len() as u64)
                .await?;
            // Also without a deletion, the conditions prove that the offered one has not returned.
            change.set_head(keys, &head);
            change.set_tail(keys, &tail);
            if self.commit(change, &mut conflicts).await?.is_some() {
                total += earlier.len() as u64;
                if !found[0].more {
                    break;
                }
            }
        }
        Ok(total)
    }

    /// Returns the position of the last blocked message with `key` and one of `ids`.
    async fn last_blocked(
        &self,
        key: &str,
        ids: &BTreeMap<&str, &Message>,
    ) -> Result<Option<u64>, Error> {
        let has_id = |it: &&Stored| it.message.id.as_deref().is_some_and(|id| ids.contains_key(id));
        let end = prefix_end(&self.keys.behind(key));
        let mut last = None;
        let mut start = Some(0);
        while let Some(first) = start {
            let read = between(self.keys.blocked(key, first), end.clone(), PAGE);
            let response = self.store.range(read).await?;
            let page = decode_all(&response)?;
            last = page.iter().rfind(has_id).map(|it| it.position).or(last);
            start = page.last().filter(|_| response.more).map(|it| it.position + 1);
        }
        Ok(last)
    }

    /// Reads the message that `active` names, if it is before `position` and nobody holds it.
    async fn offered_before(
        &self,
        position: u64,
        active: &RangeResponse,
    ) -> Result<Option<KeyValue>, Error> {
        let slot = active.kvs.first().and_then(|pair| Slot::decode(&pair.value).ok());
        let Some(slot) = slot.filter(|it| it.position < position) else {
            return Ok(None);
        };
        Ok(self.store.range(get_key(&self.keys.waiting(slot))).await?.kvs.pop())
    }
}

/// Lets the longest delay of `own` count from the first of the messages that it replaces. Returns
/// whether that has changed it.
fn continue_wait<'a>(
    own: &mut Stored,
    replaced: impl Iterator<Item = &'a Stored>,
    sent: &BTreeMap<&str, &Message>,
) -> bool {
    let message = own.message.id.as_deref().and_then(|id| sent.get(id));
    let longest = message.and_then(|message| Some(message.delay + message.delay_slack()?));
    let first_ms = replaced.map(|stored| stored.sent_ms).min();
    let (Some(longest), Some(first_ms)) = (longest, first_ms) else { return false };

    own.sent_ms = own.sent_ms.min(first_ms);
    own.due_ms = own.due_ms.min(own.sent_ms + longest.as_millis() as u64);
    true
}

fn decode_all(response: &RangeResponse) -> Result<Vec<Stored>, Error> {
    response.kvs.iter().map(|pair| Stored::decode(&pair.value)).collect()
}
