//! How a consumer enters and leaves a group.
//!
//! The first one *adopts* the group, which shuts the consumers of 0.2.0 out. The last one that
//! leaves gives it back, if no message is held.

use std::collections::BTreeSet;

use althing_engine_api::{Error, ErrorKind};

use super::PAGE;
use super::claims::Claim;
use super::group::{Change, Conflicts, Group};
use super::head::{Head, Listed};
use super::layout::Stored;
use crate::etcd::store::{count, delete, exists, get_key, get_prefix, is_empty, mod_revision_is};

/// A consumer's place in a group. Each of its claims is conditional on it, so taking the seat again
/// keeps an unanswered claim from taking effect later.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seat {
    pub(super) lease: i64,
    /// That of its key in `consumer/`.
    pub(super) revision: i64,
}

impl Group {
    /// Returns `None` if the group is missing.
    pub(super) async fn join(&self, lease: i64) -> Result<Option<Seat>, Error> {
        let keys = &self.keys;
        let completions = keys.at("completions");
        let reads = vec![get_key(&completions), count(get_prefix(&keys.at("consumer/")))];

        let mut conflicts = Conflicts::default();
        while let Some((mut head, tail, found)) = self.state(reads.clone()).await? {
            let mut change = Change::default();
            if !found[0].kvs.is_empty() {
                change.require(exists(&completions));
            } else if found[1].count > 0 {
                return Err(older_consumer_error());
            } else {
                self.adopt_some(&mut head, &mut change).await?;
                change.set_head(keys, &head);
                change.set_tail(keys, &tail);
                if head.listed.is_empty() {
                    change.put(&completions, b"");
                }
            }

            let is_ready = head.listed.is_empty();
            if is_ready {
                change.put_leased(&keys.consumer(lease), b"", lease);
                change.put(&keys.holder(lease), b"");
            }
            if let Some(result) = self.commit(change, &mut conflicts).await?.filter(|_| is_ready) {
                return Ok(Some(Seat { lease, revision: result.revision }));
            }
        }
        Ok(None)
    }

    /// Frees the seat of a consumer that holds nothing, so that no other looks for its messages.
    pub(super) async fn leave(&self, seat: Seat) -> Result<(), Error> {
        let consumer = self.keys.consumer(seat.lease);
        let mut change = Change::default();
        change.require(mod_revision_is(&consumer, seat.revision));
        change.push(delete(&consumer));
        change.push(delete(&self.keys.holder(seat.lease)));
        self.commit(change, &mut Conflicts::default()).await.map(drop)
    }

    /// Lets older clients use a group that has neither a consumer nor a held message.
    pub(super) async fn give_back(&self) -> Result<(), Error> {
        let keys = &self.keys;
        let users = ["consumer/", "held/"].map(|part| get_prefix(&keys.at(part)));

        let mut conflicts = Conflicts::default();
        while let Some((mut head, _, found)) = self.state(users.clone().map(count).into()).await?
            && head.is_adopted
            && found.iter().all(|users| users.count == 0)
        {
            let mut change = Change::default();
            users.iter().for_each(|users| change.require(is_empty(users.clone())));
            change.require_totals(keys, &head);

            (head.done, head.is_adopted) = (head.all_done(), false);
            change.set_head(keys, &head);
            change.push(delete(&keys.at("completions")));
            change.delete_prefix(&keys.at("tally/"));
            change.delete_prefix(&keys.at("holder/"));
            if self.commit(change, &mut conflicts).await?.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Moves the first claims of older consumers out of the head. All those consumers are gone.
    async fn adopt_some(&self, head: &mut Head, change: &mut Change) -> Result<(), Error> {
        let keys = &self.keys;
        head.is_adopted = true;
        let page = Vec::from_iter(head.listed.values().take(2 * PAGE).copied());
        let reads = Vec::from_iter(page.iter().map(|it| get_key(&keys.waiting(it.claim.slot))));

        let mut owners = BTreeSet::new();
        for (listed, pair) in page.into_iter().zip(self.first_of_each(reads).await?) {
            if change.is_full() {
                break;
            }
            let Listed { claim, attempts } = listed;
            head.listed.remove(&claim.slot.position);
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

fn older_consumer_error() -> Error {
    Error::new(ErrorKind::Server, "a consumer of Althing 0.2.0 or earlier works on this queue")
        .with_hint("stop all older workers of the queue or job before you start newer ones")
}
