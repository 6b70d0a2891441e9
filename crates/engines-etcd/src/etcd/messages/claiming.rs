//! Takes messages.
//!
//! Consumers that claim at the same time have read the same first messages. So a claim has one
//! *lane* for each message that it wants. A lane is a chain of nested transactions, and takes the
//! first of its candidates that nobody has taken meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use althing_engine_api::queue::{ClaimOptions, Claimed, LEASE_EXPIRED_REASON, Outcome};
use althing_engine_api::support::consuming::log_burial;
use althing_engine_api::support::turns::{Admission, Turns};
use althing_engine_api::{Error, clock};
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_api::etcdserverpb::response_op::Response;
use althing_etcd_api::etcdserverpb::{RangeRequest, TxnResponse};
use althing_etcd_api::mvccpb::KeyValue;

use super::PAGE;
use super::claims::{Claim, Holdings, keys_under};
use super::consumer::Shared;
use super::crowd::{BRANCHES_MAX, Crowd};
use super::group::{Change, Conflicts, OPERATIONS_MAX, between};
use super::joining::Seat;
use super::layout::{Keys, Slot, Stored, now_ms, numbers, text_of_key};
use super::pacing::{Brakes, TurnClock};
use super::settling::Batch;
use crate::etcd::keys::prefix_end;
use crate::etcd::store::{
    branch, count, create_revision_is, delete, get_key, get_prefix, mod_revision_is,
    none_created_since, put,
};

/// The most messages that one claim reads. As many lanes fit into a transaction.
const CANDIDATES_MAX: usize = 120;
/// The most conditions and operations of a claim beside its lanes.
const OTHER_OPERATIONS: usize = 4;
/// The request of a claim has each candidate. etcd's default limit is 1.5 MiB.
const CANDIDATE_BYTES_MAX: usize = 1 << 20;

/// What a consumer remembers from one claim to the next.
#[derive(Debug, Default)]
pub(super) struct Claimer {
    /// `None` also after a claim without a response.
    seat: Option<Seat>,
    /// Whether such a claim can have taken messages.
    has_doubt: bool,
    crowd: Crowd,
    clock: TurnClock,
    /// The mean size of the latest candidates.
    candidate_bytes: usize,
}

/// What a claim has read at one revision.
struct View {
    revision: i64,
    is_seated: bool,
    brakes: Brakes,
    has_dead_holder: bool,
    /// The first messages that are ready. Delayed ones come first.
    waiting: Vec<KeyValue>,
    next_due: Option<Slot>,
    /// It is read only under a limit.
    held_count: usize,
}

impl Claimer {
    pub(super) async fn claim(
        &mut self,
        shared: &Shared,
        wanted: usize,
        options: ClaimOptions,
    ) -> Result<Vec<Claimed>, Error> {
        let mut conflicts = Conflicts::default();
        let mut lease = None;
        while let Some((seat, view)) = self.look(shared, &mut lease, wanted, options).await? {
            let orphans = self.find_orphans(shared, seat, &view).await?;
            let exhausted = orphans.iter().filter(|it| it.slot.attempts >= options.attempts_max);
            let exhausted = Vec::from_iter(exhausted.take(2 * PAGE));
            if !exhausted.is_empty() {
                bury(shared, &exhausted).await?;
                continue;
            }

            let Brakes { is_paused, mut turns } = view.brakes;
            let now = self.clock.now(&mut turns);
            let admitted = admit(shared, turns, options, now, view.revision).await;
            let running = view.held_count.saturating_sub(orphans.len());
            let free =
                options.running_max.map_or(wanted, |it| (it as usize).saturating_sub(running));
            let limit = if is_paused { 0 } else { wanted.min(free).min(admitted) };

            let due_in = view.next_due.map(|slot| slot.due_ms.saturating_sub(now_ms()));
            shared.changes.idle.set_due_in(due_in.filter(|_| limit > 0).map(Duration::from_millis));
            let candidates = self.candidates(shared, limit, &orphans, &view).await?;
            if candidates.is_empty() {
                break;
            }

            let keys = &shared.group.keys;
            let lanes = Lanes::new(&candidates, self.lane_count(limit), seat, view.revision)?;
            let mut change = Change::default();
            change.require(mod_revision_is(&keys.consumer(seat.lease), seat.revision));
            if options.running_max.is_some() {
                change.require(none_created_since(&keys.at("held/"), view.revision));
            }
            change.take_turns(keys, (turns, view.revision), (options.pace, lanes.0.len()), now);

            match self.commit(shared, change, lanes).await? {
                claimed if claimed.is_empty() => conflicts.pause().await?,
                claimed => return Ok(claimed),
            }
        }
        Ok(Vec::new())
    }

    /// Returns the seat, if the consumer knows all that it has claimed.
    pub(super) fn certain_seat(&self) -> Option<Seat> {
        self.seat.filter(|_| !self.has_doubt)
    }

    /// Renews `lease` unless it is set, and takes a seat. Returns `None` if the group is missing.
    async fn look(
        &mut self,
        shared: &Shared,
        lease: &mut Option<i64>,
        wanted: usize,
        options: ClaimOptions,
    ) -> Result<Option<(Seat, View)>, Error> {
        let burst = options.pace.map(|pace| pace.burst);
        let limits = burst.into_iter().chain(options.running_max).map(|limit| limit as usize);
        let count = self.candidate_count(limits.fold(wanted, usize::min));

        let mut conflicts = Conflicts::default();
        loop {
            let renewal = async {
                match *lease {
                    Some(lease) => Ok(lease),
                    None => shared.lease.renew_or_replace().await,
                }
            };
            let reading = async {
                let Some(seat) = self.seat else { return Ok(None) };
                Ok(Some((seat, View::read(shared, seat, count, options).await?)))
            };
            let (renewed, found) = tokio::try_join!(renewal, reading)?;
            *lease = Some(renewed);

            match found {
                Some((seat, view)) if view.is_seated && seat.lease == renewed => {
                    return Ok(Some((seat, view)));
                }
                Some(_) => conflicts.pause().await?,
                None => {}
            }
            self.seat = None;
            self.seat = shared.group.join(renewed).await?;
            if self.seat.is_none() {
                return Ok(None);
            }
        }
    }

    /// Returns the claims of dead consumers, and those of this one that the library has lost.
    /// Only if there can be any does it read all claims.
    async fn find_orphans(
        &mut self,
        shared: &Shared,
        seat: Seat,
        view: &View,
    ) -> Result<Vec<Claim>, Error> {
        let now = clock::now();
        let has_lapsed = shared.delivered.lock().values().any(|end| *end <= now);
        if !(view.has_dead_holder || self.has_doubt || has_lapsed) {
            return Ok(Vec::new());
        }

        let keys = &shared.group.keys;
        let reads = [Holdings::reads(keys), vec![keys_under(&keys.at("holder/"))]].concat();
        let found = shared.group.read(reads).await?;
        let holdings = Holdings::decode(&found)?;

        let mut orphans = Vec::new();
        {
            let mut delivered = shared.delivered.lock();
            delivered.retain(|_, end| *end > now);
            for claim in &holdings.claims {
                // A lapsed entry makes each claim look, until the message is claimed again.
                let is_lost = claim.owner == seat.lease
                    && *delivered.entry(claim.receipt()?).or_default() <= now;
                orphans.extend((is_lost || !holdings.is_live(claim)).then_some(*claim));
            }
        }
        self.has_doubt = false;

        forget_holders(shared, &found[2].kvs, &holdings).await?;
        Ok(orphans)
    }

    /// Returns the messages from which a claim of `limit` chooses, in their order.
    async fn candidates(
        &mut self,
        shared: &Shared,
        limit: usize,
        orphans: &[Claim],
        view: &View,
    ) -> Result<Vec<KeyValue>, Error> {
        let count = self.candidate_count(limit);
        let first = within_request(orphans.iter().take(count), |claim| claim.slot.size);
        let reads = Vec::from_iter(first.iter().map(|it| get_key(&it.key(&shared.group.keys))));
        let expired = shared.group.first_of_each(reads).await?.into_iter().flatten();
        let waiting = view.waiting.iter().filter(|_| first.len() == orphans.len()).cloned();

        let size = |pair: &KeyValue| pair.value.len() + 4 * pair.key.len();
        let candidates = within_request(expired.chain(waiting).take(count), size);
        let bytes: usize = candidates.iter().map(size).sum();
        self.candidate_bytes = bytes.checked_div(candidates.len()).unwrap_or(self.candidate_bytes);
        Ok(candidates)
    }

    fn candidate_count(&self, limit: usize) -> usize {
        let fitting = (CANDIDATE_BYTES_MAX / self.candidate_bytes.max(1)).clamp(1, CANDIDATES_MAX);
        limit.saturating_mul(self.crowd.branches()).min(fitting)
    }

    /// In a crowd, fewer lanes leave room for the candidates of each.
    fn lane_count(&self, limit: usize) -> usize {
        limit.min(CANDIDATES_MAX / self.crowd.fewest_branches())
    }

    /// Returns no message if others have come first.
    async fn commit(
        &mut self,
        shared: &Shared,
        mut change: Change,
        lanes: Lanes,
    ) -> Result<Vec<Claimed>, Error> {
        lanes.operations(&shared.group.keys).for_each(|lane| change.push(lane));

        let seat = self.seat.take();
        self.has_doubt = true;
        let result = shared.group.try_commit(change).await?;
        (self.seat, self.has_doubt) = (seat, false);

        let Some(result) = result else { return Ok(Vec::new()) };
        let depths = Vec::from_iter(result.branches.iter().map(depth_of_success));
        let failed = lanes.0.iter().zip(&depths).map(|(lane, depth)| depth.unwrap_or(lane.len()));
        self.crowd.note(failed.max().unwrap_or(0));
        lanes.into_claimed(&depths)
    }
}

impl View {
    async fn read(
        shared: &Shared,
        seat: Seat,
        candidate_count: usize,
        options: ClaimOptions,
    ) -> Result<Self, Error> {
        let keys = &shared.group.keys;
        let later = keys.due_from(now_ms() + 1);
        let limit = candidate_count.max(1);
        let next_due = between(later.clone(), prefix_end(&keys.at("waiting/")), 1);
        let mut reads = vec![
            get_key(&keys.consumer(seat.lease)),
            Brakes::read(keys),
            count(get_prefix(&keys.at("holder/"))),
            count(get_prefix(&keys.at("consumer/"))),
            between(keys.due_from(1), later, limit),
            between(keys.due_from(0), keys.due_from(1), limit),
            RangeRequest { keys_only: true, ..next_due },
        ];
        reads.extend(options.running_max.map(|_| count(get_prefix(&keys.at("held/")))));

        // The member that sent the watch event has applied that change, so a local read sees it.
        // If the read reaches a member that lags, the claim fails its conditions or finds nothing,
        // and the next claim reads again.
        let is_local = shared.changes.take_event();
        reads.iter_mut().for_each(|read| read.serializable = is_local);
        let (mut found, revision) = shared.group.read_at_once(reads).await?;
        shared.changes.set_seen(revision, found[3].count);

        Ok(Self {
            revision,
            is_seated: found[0].kvs.first().is_some_and(|pair| pair.mod_revision == seat.revision),
            brakes: Brakes::decode(keys, &found[1]),
            has_dead_holder: found[2].count > found[3].count,
            next_due: found[6].kvs.first().map(|pair| Slot::decode(&pair.key)).transpose()?,
            held_count: found.get(7).map_or(0, |held| held.count.unsigned_abs() as usize),
            waiting: found.drain(4..6).flat_map(|response| response.kvs).collect(),
        })
    }
}

/// The candidates of each lane. Without others, the lanes take the first ones of the group.
struct Lanes(Vec<Vec<Candidate>>);

/// A message, as it is and as a claim leaves it.
struct Candidate {
    key: String,
    revision: i64,
    claim: Claim,
    stored: Stored,
}

impl Lanes {
    /// `revision` is that of the read.
    fn new(pairs: &[KeyValue], count: usize, seat: Seat, revision: i64) -> Result<Self, Error> {
        let count = count.min(pairs.len());
        // etcd takes the operations of each level from the limit for the levels within it.
        let depth_max = ((OPERATIONS_MAX - count - OTHER_OPERATIONS) / 2).min(BRANCHES_MAX);

        let mut lanes = Vec::from_iter((0..count).map(|_| Vec::new()));
        for (index, pair) in pairs.iter().take(count * depth_max).enumerate() {
            let mut stored = Stored::decode(&pair.value)?;
            stored.attempts += 1;
            // No earlier token of the message is greater than the revision of its key.
            let token = revision.max(pair.mod_revision).unsigned_abs() + 1;
            let claim = Claim { slot: stored.slot(), owner: seat.lease, token };
            let key = text_of_key(pair);
            lanes[index % count].push(Candidate {
                key,
                revision: pair.mod_revision,
                claim,
                stored,
            });
        }
        Ok(Self(lanes))
    }

    fn operations(&self, keys: &Keys) -> impl Iterator<Item = Operation> {
        self.0.iter().filter_map(move |lane| {
            lane.iter().rev().fold(None, |later, Candidate { key, revision, claim, stored }| {
                let take = vec![delete(key), put(&claim.key(keys), &stored.encode(), 0)];
                Some(branch(mod_revision_is(key, *revision), take, later))
            })
        })
    }

    /// Takes for each lane which of its candidates it has got.
    fn into_claimed(self, depths: &[Option<usize>]) -> Result<Vec<Claimed>, Error> {
        let taken = self.0.into_iter().zip(depths).filter_map(|(lane, depth)| {
            let depth = (*depth)?;
            Some((depth, lane.into_iter().nth(depth)?))
        });
        let mut taken = Vec::from_iter(taken);
        taken.sort_by_key(|(depth, _)| *depth);

        let claimed = |(_, Candidate { claim, stored, .. })| {
            let Stored { message, attempts, .. } = stored;
            Ok(Claimed { message, attempt: attempts, receipt: claim.receipt()? })
        };
        taken.into_iter().map(claimed).collect()
    }
}

/// Returns how many branches of a chain have failed before one has succeeded.
fn depth_of_success(lane: &TxnResponse) -> Option<usize> {
    let mut chain = std::iter::successors(Some(lane), |outer| {
        match outer.responses.first()?.response.as_ref()? {
            Response::ResponseTxn(inner) => Some(inner),
            _ => None,
        }
    });
    chain.position(|branch| branch.succeeded)
}

/// Returns the first items that fit into the request of a claim, and at least one.
fn within_request<T>(items: impl Iterator<Item = T>, size: impl Fn(&T) -> usize) -> Vec<T> {
    let mut bytes = 0;
    let fitting = items.enumerate().take_while(|(index, item)| {
        bytes += size(item);
        *index == 0 || bytes <= CANDIDATE_BYTES_MAX
    });
    fitting.map(|(_, item)| item).collect()
}

/// Returns the number of free turns, and books one if there is none.
async fn admit(
    shared: &Shared,
    stored: Turns,
    options: ClaimOptions,
    now: i64,
    revision: i64,
) -> usize {
    let mut turns = stored;
    match turns.admit(options.pace, now) {
        Admission::Open(count) => count,
        Admission::Wait(time) => {
            let start = clock::now();
            if turns != stored {
                shared.group.book_turn(turns.booked, revision).await;
            }
            *shared.next_turn.lock() = Some(time.saturating_sub(clock::since(start)));
            0
        }
    }
}

/// Makes messages dead whose lease expired on the last attempt.
async fn bury(shared: &Shared, claims: &[&Claim]) -> Result<(), Error> {
    let reads = Vec::from_iter(claims.iter().map(|it| get_key(&it.key(&shared.group.keys))));
    let pairs = shared.group.first_of_each(reads).await?;

    let dead = Outcome::Dead { reason: LEASE_EXPIRED_REASON.to_owned(), result: None };
    let outcomes = claims.iter().map(|claim| Ok((claim.receipt()?, dead.clone())));
    let outcomes = outcomes.collect::<Result<Vec<_>, Error>>()?;
    let are_stored = shared.settler.settle(&outcomes, Batch::Counted).await?;

    for (pair, is_stored) in pairs.iter().zip(are_stored) {
        if let Some(pair) = pair.as_ref().filter(|_| is_stored) {
            let Stored { message, attempts, .. } = Stored::decode(&pair.value)?;
            log_burial(&shared.name, message.id.as_deref(), attempts);
        }
    }
    Ok(())
}

/// Deletes the first keys in `holder/` whose consumer is dead and has left no claim.
async fn forget_holders(
    shared: &Shared,
    holders: &[KeyValue],
    holdings: &Holdings,
) -> Result<(), Error> {
    let keys = &shared.group.keys;
    let owners = BTreeSet::from_iter(holdings.claims.iter().map(|claim| claim.owner));

    let mut change = Change::default();
    for pair in holders {
        let name = pair.key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let lease = numbers::<1>(name)?[0].cast_signed();
        if !(holdings.live.contains(&lease) || owners.contains(&lease) || change.is_full()) {
            change.require(create_revision_is(&keys.consumer(lease), 0));
            change.push(delete(&keys.holder(lease)));
        }
    }

    if !change.is_empty() {
        shared.group.try_commit(change).await?;
    }
    Ok(())
}
