//! The messages of one group in memory. This is the plainest form of the queue contract.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use althing_engine_api::clock;
use althing_engine_api::engine::Token;
use althing_engine_api::queue::{
    AttemptRecord, BATCH_BYTES_MAX, ClaimOptions, Claimed, Control, Counts, Found, GroupName,
    LEASE_EXPIRED_REASON, Listing, Message, Outcome, Peeked, Purge, REPLACED_RETENTION, Receipt,
    Record, Stage, State, Status, Totals,
};
use althing_engine_api::support::consuming::log_burial;
use althing_engine_api::support::cursor::Cursor;
use althing_engine_api::support::turns::{self, Admission, Turns};

/// A message's position in its group, from 1.
type Position = u64;
type Death = (SystemTime, Option<Box<AttemptRecord>>);

/// All groups share the counter, so a receipt of a deleted group matches nothing in its successor.
static NEXT_TOKEN: AtomicU64 = AtomicU64::new(1);

/// One group. Times are readings of the monotonic clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub(super) control: Control,
    pub(super) turns: Turns,
    totals: Totals,
    purged: u64,
    duplicates: u64,
    last_completion: u64,
    unfinished: BTreeMap<Position, Unfinished>,
    /// The unleased messages that no earlier one blocks, by the time at which they are ready.
    waiting: BTreeSet<(Duration, Position)>,
    /// The messages that an earlier one with their key blocks, in the same order.
    blocked: BTreeSet<(Duration, Position)>,
    /// The leased messages, by the end of their lease.
    leased: BTreeSet<(Duration, Position)>,
    keys: BTreeMap<String, Line>,
    ids: BTreeMap<String, Position>,
    /// The dead messages and the results. Their cursor is their completion number.
    finished: BTreeMap<Position, Record>,
    by_completion: BTreeMap<u64, Position>,
    /// The dead messages with their times of death and their last attempts.
    dead: BTreeMap<Position, Death>,
    /// The done messages by the end of their retention, each with its ID.
    retained: BTreeMap<(Duration, Position), Option<String>>,
}

/// The unfinished messages of one key.
#[derive(Clone, Debug)]
struct Line {
    offered: Position,
    blocked: BTreeSet<Position>,
}

#[derive(Clone, Debug)]
struct Unfinished {
    message: Message,
    attempts: u32,
    ready_at: Duration,
    /// When the first of the messages that it has replaced would have been ready.
    first_ready_at: Option<Duration>,
    /// The token and the end of the current lease.
    lease: Option<(Token, Duration)>,
    record: Option<Box<AttemptRecord>>,
}

impl Group {
    /// Stores a message, unless its ID is known. Returns whether it did.
    pub(super) fn send(&mut self, message: &Message, now: Duration) -> bool {
        self.forget_expired(now);
        if message.id.as_ref().is_some_and(|id| self.ids.contains_key(id)) {
            self.duplicates += 1;
            return false;
        }
        self.totals.sent += 1;
        self.ids.extend(message.id.clone().map(|id| (id, self.totals.sent)));
        self.insert(self.totals.sent, message.clone().delay(Duration::ZERO), now + message.delay);
        true
    }

    /// Also returns the time until the next turn, if the claim is too early.
    pub(super) fn claim(
        &mut self,
        name: &GroupName,
        limit: usize,
        terms @ (_, options): (Duration, ClaimOptions),
        now: Duration,
    ) -> (Vec<Claimed>, Option<Duration>) {
        let moment = turns::now();
        let limit = match self.turns.admit(options.pace, moment) {
            Admission::Open(turns) => limit.min(turns),
            Admission::Wait(time) => return (Vec::new(), Some(time)),
        };

        let claimed = self.lease(name, limit, terms, now);
        self.turns.take(options.pace, claimed.len(), moment);
        (claimed, None)
    }

    fn lease(
        &mut self,
        name: &GroupName,
        limit: usize,
        (lease, options): (Duration, ClaimOptions),
        now: Duration,
    ) -> Vec<Claimed> {
        let mut claimed = Vec::new();
        let mut bytes = 0;
        let limit = limit.min(self.room(options, now));
        while claimed.len() < limit {
            let due = |set: &BTreeSet<(Duration, Position)>| {
                set.first().filter(|it| it.0 <= now).copied()
            };
            let Some(next @ (_, position)) = due(&self.leased).or_else(|| due(&self.waiting))
            else {
                break;
            };
            let entry = self.unfinished.get_mut(&position).expect("an indexed message exists");
            bytes += entry.message.size();
            if bytes > BATCH_BYTES_MAX && !claimed.is_empty() {
                break;
            }
            self.waiting.remove(&next);
            if self.leased.remove(&next) && entry.attempts >= options.attempts_max {
                log_burial(name, entry.message.id.as_deref(), entry.attempts);
                self.finish(position, State::Dead { reason: LEASE_EXPIRED_REASON.into() }, None);
                continue;
            }
            let token =
                Token::new(NEXT_TOKEN.fetch_add(1, Ordering::Relaxed)).expect("it is positive");
            entry.attempts += 1;
            entry.lease = Some((token, now + lease));
            self.leased.insert((now + lease, position));
            let receipt = Receipt { handle: position, token };
            claimed.push(Claimed {
                message: entry.message.clone(),
                attempt: entry.attempts,
                receipt,
            });
        }
        claimed
    }

    /// Returns how many more messages may be leased.
    fn room(&self, options: ClaimOptions, now: Duration) -> usize {
        let free = |max: u32| (max as usize).saturating_sub(count_later(&self.leased, now));
        if self.control.is_paused { 0 } else { options.running_max.map_or(usize::MAX, free) }
    }

    /// Returns the next time after `now` at which a delay or a lease ends.
    pub(super) fn next_due(&self, now: Duration) -> Option<Duration> {
        let sets = [&self.leased, &self.waiting].into_iter();
        sets.filter_map(|set| Some(set.range((now, Position::MAX)..).next()?.0)).min()
    }

    pub(super) fn renew(&mut self, receipt: Receipt, until: Duration) -> bool {
        let Some(entry) = self.end_lease(receipt) else { return false };
        entry.lease = Some((receipt.token, until));
        self.leased.insert((until, receipt.handle));
        true
    }

    pub(super) fn settle(
        &mut self,
        (receipt, outcome): &(Receipt, Outcome),
        is_counted: bool,
        retention: Duration,
        now: Duration,
    ) -> bool {
        let position = receipt.handle;
        let Some(entry) = self.end_lease(*receipt) else { return false };
        match outcome.clone() {
            Outcome::Release => {
                entry.attempts -= 1;
                let ready_at = entry.ready_at;
                self.waiting.insert((ready_at, position));
            }
            Outcome::Retry { delay } => {
                entry.attempts -= u32::from(!is_counted);
                (entry.ready_at, entry.first_ready_at) = (now + delay, None);
                self.waiting.insert((now + delay, position));
            }
            Outcome::Done { result } => {
                let id = entry.message.id.clone();
                if entry.message.chosen_id().is_some() || result.is_some() {
                    self.retained.insert((now + retention, position), id);
                } else if let Some(id) = id {
                    self.ids.remove(&id);
                }
                self.finish(position, State::Done, result);
            }
            Outcome::Dead { reason, result } => {
                self.finish(position, State::Dead { reason }, result)
            }
        }
        true
    }

    pub(super) fn counts(&self, now: Duration) -> Counts {
        let later = |set| count_later(set, now) as u64;
        let firsts = [&self.leased, &self.waiting, &self.blocked].map(BTreeSet::first);
        let leased = later(&self.leased);
        let delayed = later(&self.waiting) + later(&self.blocked);
        Counts {
            ready: self.unfinished.len() as u64 - leased - delayed,
            leased,
            delayed,
            dead: self.dead.len() as u64,
            oldest: firsts.into_iter().filter_map(|it| now.checked_sub(it?.0)).max(),
            sent: self.totals.sent,
            done: self.totals.done,
            purged: self.purged,
            duplicates: self.duplicates,
        }
    }

    pub(super) fn status(&self) -> Status {
        let mut status = Status::new(self.control);
        status.paused_for = self.turns.paused_for(turns::now());
        status.totals = Some(self.totals);
        status
    }

    pub(super) fn list(
        &mut self,
        listing: Listing,
        after: u64,
        limit: usize,
        now: Duration,
    ) -> Vec<Record> {
        self.forget_expired(now);
        let later = after.saturating_add(1)..;
        let cursors: Box<dyn Iterator<Item = (&u64, &Position)>> = match listing {
            Listing::Dead => Box::new(self.dead.range(later).map(|(it, _)| (it, it))),
            Listing::ResultsByPosition => {
                Box::new(self.finished.range(later).map(|(it, _)| (it, it)))
            }
            Listing::ResultsByCompletion => Box::new(self.by_completion.range(later)),
        };
        let mut records = Vec::new();
        let mut bytes = 0;
        for (cursor, position) in cursors.take(limit) {
            let record = &self.finished[position];
            bytes += record.message.size() + record.result.as_ref().map_or(0, Vec::len);
            if bytes > BATCH_BYTES_MAX && !records.is_empty() {
                break;
            }
            records.push(Record { cursor: *cursor, ..record.clone() });
        }
        records
    }

    pub(super) fn peek(
        &self,
        stage: Stage,
        after: Cursor,
        limit: usize,
        now: Duration,
    ) -> Vec<Peeked> {
        let position = after.position.saturating_add(1);
        let first = (Duration::from_nanos(after.time), position);
        let later = first.max((now, Position::MAX));
        let (sets, first, last): (&[_], _, _) = match stage {
            Stage::Ready => (&[&self.waiting, &self.blocked, &self.leased], first, now),
            Stage::Delayed => (&[&self.waiting, &self.blocked], later, Duration::MAX),
            Stage::Leased => (&[&self.leased], later, Duration::MAX),
            Stage::Dead => {
                return page(self.dead.range(position..).map(|it| self.peek_dead(it)), limit);
            }
        };
        let found = sets.iter().flat_map(|set| set.range(first..).take(limit));
        let found: BTreeSet<_> = found.filter(|it| it.0 <= last).collect();
        page(found.into_iter().map(|it| self.peek_unfinished(it, now)), limit)
    }

    pub(super) fn retries(&self, limit: usize, now: Duration) -> Vec<Peeked> {
        let delayed = self.waiting.range((now, Position::MAX)..);
        page(
            delayed
                .filter(|it| self.unfinished[&it.1].attempts > 0)
                .map(|it| self.peek_unfinished(it, now)),
            limit,
        )
    }

    pub(super) fn find(&self, id: &str, now: Duration) -> Option<Found> {
        let position = self.ids.get(id)?;
        if let Some(dead) = self.dead.get_key_value(position) {
            return Some(Found::Stored(Stage::Dead, self.peek_dead(dead).into()));
        }
        let Some(entry) = self.unfinished.get(position) else { return Some(Found::Done) };
        let (time, stage) =
            entry.lease.map_or((entry.ready_at, Stage::Delayed), |it| (it.1, Stage::Leased));
        let stage = if time <= now { Stage::Ready } else { stage };
        Some(Found::Stored(stage, self.peek_unfinished(&(time, *position), now).into()))
    }

    pub(super) fn hasten(&mut self, cursors: &[Cursor], now: Duration) -> u64 {
        let mut count = 0;
        for &Cursor { time, position } in cursors {
            if let Some(entry) = self.unfinished.get_mut(&position)
                && self.waiting.remove(&(Duration::from_nanos(time), position))
            {
                entry.ready_at = entry.ready_at.min(now);
                self.waiting.insert((entry.ready_at, position));
                count += 1;
            }
        }
        count
    }

    fn peek_unfinished(
        &self,
        indexed @ &(time, position): &(Duration, Position),
        now: Duration,
    ) -> Peeked {
        let Unfinished { message, attempts, record, .. } = &self.unfinished[&position];
        let cursor = Cursor { time: time.as_nanos() as u64, position }.encode();
        let time = clock::system_time() + time - now;
        let mut peeked = Peeked::new(cursor, message.clone(), *attempts, Some(time));
        peeked.is_blocked = self.blocked.contains(indexed);
        peeked.attempt = record.as_deref().cloned();
        peeked
    }

    fn peek_dead(&self, (&position, (time, record)): (&Position, &Death)) -> Peeked {
        let Record { message, attempts, state, .. } = self.finished[&position].clone();
        let cursor = Cursor { time: 0, position }.encode();
        let mut peeked = Peeked::new(cursor, message, attempts, Some(*time));
        peeked.attempt = record.as_deref().cloned();
        peeked.reason = if let State::Dead { reason } = state { Some(reason) } else { None };
        peeked
    }

    pub(super) fn record_attempt(&mut self, (receipt, record): &(Receipt, AttemptRecord)) {
        if let Some(entry) = self.unfinished.get_mut(&receipt.handle)
            && entry.lease.is_some_and(|(token, _)| token == receipt.token)
        {
            // The round trip through the encoding applies the record's size limits.
            entry.record = AttemptRecord::decode(&record.encode()).map(Box::new);
        }
    }

    pub(super) fn is_unfinished(&self, id: &str) -> bool {
        self.ids.get(id).is_some_and(|position| self.unfinished.contains_key(position))
    }

    pub(super) fn cancel(&mut self, id: &str) -> bool {
        self.ids.get(id).copied().and_then(|position| self.purge_one(position)).is_some()
    }

    pub(super) fn discard(&mut self, mut positions: Vec<Position>) -> u64 {
        positions.retain(|it| self.dead.contains_key(it));
        let count =
            positions.into_iter().filter_map(|position| self.purge_one(position)).count() as u64;
        self.totals.discarded += count;
        count
    }

    pub(super) fn expire(&mut self, receipt: Receipt) -> bool {
        let lease = self.unfinished.get(&receipt.handle).and_then(|entry| entry.lease);
        let is_held = lease.is_some_and(|(token, _)| token == receipt.token);
        if is_held {
            self.purge_one(receipt.handle);
            self.totals.expired += 1;
        }
        is_held
    }

    pub(super) fn purge_replaced(&mut self, sent: &Message, now: Duration) -> Option<u64> {
        let own = *self.ids.get(sent.id.as_ref()?)?;
        let line = self.keys.get(sent.key.as_ref()?).filter(|it| it.blocked.contains(&own))?;
        let mut earlier = Vec::from_iter(line.blocked.iter().copied().chain([line.offered]));
        earlier.retain(|it| *it < own && self.unfinished[it].lease.is_none());
        if let Some(slack) = sent.delay_slack() {
            self.continue_wait(own, &earlier, slack);
        }

        self.totals.replaced += earlier.len() as u64;
        for &position in &earlier {
            if let Some(id) = self.purge_one(position)?.chosen_id() {
                self.ids.insert(id.to_owned(), position);
                self.retained.insert((now + REPLACED_RETENTION, position), Some(id.to_owned()));
            }
        }
        Some(earlier.len() as u64)
    }

    /// Makes a blocked message ready at most `slack` later than the first that it replaces.
    fn continue_wait(&mut self, own: Position, replaced: &[Position], slack: Duration) {
        let entries = replaced.iter().chain([&own]).map(|position| &self.unfinished[position]);
        let first = entries.map(|entry| entry.first_ready_at.unwrap_or(entry.ready_at)).min();
        let (Some(first), Some(entry)) = (first, self.unfinished.get_mut(&own)) else { return };

        self.blocked.remove(&(entry.ready_at, own));
        entry.first_ready_at = Some(first);
        entry.ready_at = entry.ready_at.min(first + slack);
        self.blocked.insert((entry.ready_at, own));
    }

    fn purge_one(&mut self, position: Position) -> Option<Message> {
        let message = if self.dead.contains_key(&position) {
            self.remove_finished(position)?.message
        } else {
            let entry = self.unfinished.remove(&position)?;
            let indexed = (entry.lease.map_or(entry.ready_at, |(_, until)| until), position);
            let is_offered = self.waiting.remove(&indexed) | self.leased.remove(&indexed);
            self.blocked.remove(&indexed);
            match &entry.message.key {
                Some(key) if is_offered => self.unblock_next(key),
                Some(key) => _ = self.keys.get_mut(key).map(|it| it.blocked.remove(&position)),
                None => {}
            }
            entry.message
        };
        message.id.iter().for_each(|id| _ = self.ids.remove(id));
        self.purged += 1;
        Some(message)
    }

    pub(super) fn replay(&mut self, id: Option<&str>, now: Duration) -> u64 {
        let has_id =
            |it: &&Position| id.is_none() || self.finished[*it].message.id.as_deref() == id;
        let positions: Vec<Position> = self.dead.keys().filter(has_id).copied().collect();
        for position in &positions {
            let last_attempt = self.dead[position].1.clone();
            let record = self.remove_finished(*position).expect("a dead message is listed");
            self.insert(*position, record.message, now);
            self.unfinished.entry(*position).and_modify(|entry| entry.record = last_attempt);
        }
        positions.len() as u64
    }

    pub(super) fn purge(&mut self, what: Purge) -> u64 {
        let messages: Vec<Message> = match what {
            Purge::Dead => {
                let dead = self.dead.clone().into_keys();
                dead.filter_map(|it| Some(self.remove_finished(it)?.message)).collect()
            }
            Purge::Unfinished => {
                (self.waiting, self.blocked, self.leased, self.keys) = Default::default();
                std::mem::take(&mut self.unfinished).into_values().map(|it| it.message).collect()
            }
        };
        for id in messages.iter().filter_map(|message| message.id.as_ref()) {
            self.ids.remove(id);
        }
        self.purged += messages.len() as u64;
        messages.len() as u64
    }

    fn insert(&mut self, position: Position, message: Message, ready_at: Duration) {
        match message.key.as_ref().and_then(|key| self.keys.get_mut(key)) {
            Some(line) => {
                line.blocked.insert(position);
                self.blocked.insert((ready_at, position));
            }
            None => {
                let line = Line { offered: position, blocked: BTreeSet::new() };
                self.keys.extend(message.key.clone().map(|key| (key, line)));
                self.waiting.insert((ready_at, position));
            }
        }
        self.unfinished.insert(
            position,
            Unfinished {
                message,
                attempts: 0,
                ready_at,
                first_ready_at: None,
                lease: None,
                record: None,
            },
        );
    }

    /// Takes the lease off a message, if `receipt` names its current delivery.
    fn end_lease(&mut self, receipt: Receipt) -> Option<&mut Unfinished> {
        let entry = self.unfinished.get_mut(&receipt.handle)?;
        let (_, until) = entry.lease.take_if(|(token, _)| *token == receipt.token)?;
        self.leased.remove(&(until, receipt.handle));
        Some(entry)
    }

    fn finish(&mut self, position: Position, state: State, result: Option<Vec<u8>>) {
        let Unfinished { message, attempts, record, .. } =
            self.unfinished.remove(&position).expect("the message is unfinished");
        if let Some(key) = &message.key {
            self.unblock_next(key);
        }
        if state == State::Done {
            self.totals.done += 1;
            if result.is_none() {
                return;
            }
        } else {
            self.dead.insert(position, (clock::system_time(), record));
        }
        self.last_completion += 1;
        let cursor = self.last_completion;
        self.by_completion.insert(cursor, position);
        self.finished.insert(position, Record { cursor, message, attempts, state, result });
    }

    fn unblock_next(&mut self, key: &str) {
        let Some(line) = self.keys.get_mut(key) else { return };
        let Some(next) = line.blocked.pop_first() else {
            self.keys.remove(key);
            return;
        };
        line.offered = next;
        let indexed = (self.unfinished[&next].ready_at, next);
        self.blocked.remove(&indexed);
        self.waiting.insert(indexed);
    }

    fn remove_finished(&mut self, position: Position) -> Option<Record> {
        let record = self.finished.remove(&position)?;
        self.by_completion.remove(&record.cursor);
        self.dead.remove(&position);
        Some(record)
    }

    /// Forgets the done messages whose retention has ended.
    fn forget_expired(&mut self, now: Duration) {
        while let Some(first) = self.retained.first_entry().filter(|first| first.key().0 <= now) {
            let ((_, position), id) = first.remove_entry();
            self.remove_finished(position);
            if let Some(id) = id {
                self.ids.remove(&id);
            }
        }
    }
}

fn count_later(set: &BTreeSet<(Duration, Position)>, now: Duration) -> usize {
    set.range((now, Position::MAX)..).count()
}

fn page(messages: impl Iterator<Item = Peeked>, limit: usize) -> Vec<Peeked> {
    let mut bytes = 0;
    let fits = |it: &Peeked| {
        bytes += it.message.size();
        bytes <= BATCH_BYTES_MAX
    };
    messages.take(limit).take_while(fits).collect()
}
