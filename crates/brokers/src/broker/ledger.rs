//! A group that reads a log in order, and keeps its whole delivery state in one record.
//!
//! The record has the position in the log and the [`Window`] of unfinished messages before it.
//! Every change is a compare-and-swap of the record. That orders claims and outcomes, so a late
//! outcome cannot complete what another consumer has taken over.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use althing_engine_api::backoff::pause_after_conflicts;
use althing_engine_api::queue::{
    BATCH_BYTES_MAX, Claimed, ConsumerSettings, Counts, GroupName, LEASE_EXPIRED_REASON, Outcome,
    Receipt,
};
use althing_engine_api::support::consuming::log_burial;
use althing_engine_api::{Error, ErrorKind, clock};
use async_trait::async_trait;
use tokio::sync::Mutex;

use super::{Entry, Envelope, Window, after, now_ms};

/// Maximum number of messages in the window, without those that wait for a delay or a back-off.
/// Later ones wait for room.
const WINDOW_MAX: usize = 2000;
/// An upper bound of the average size of an entry in the record.
const ENTRY_BYTES: usize = 32;
/// Maximum size of the bodies that a consumer keeps for later claims.
const CACHE_BYTES_MAX: usize = 4 * BATCH_BYTES_MAX;
/// How often a change is tried while other clients change the record.
pub(crate) const TRIES: u32 = 30;
/// The shortest interval at which a consumer deletes finished messages from the log.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// The broker's side of one group.
#[async_trait]
pub(crate) trait Log: fmt::Debug + Send + Sync + 'static {
    /// Returns the version and the bytes of the record. It is empty if the group does not exist.
    async fn load(&self) -> Result<(u64, Vec<u8>), Error>;

    /// Replaces the record if it still has `version`, and returns the new version.
    async fn store(&self, version: u64, bytes: Vec<u8>) -> Result<Option<u64>, Error>;

    /// Returns the numbers of the messages in the log.
    async fn range(&self) -> Result<Range<u64>, Error>;

    /// Reads the messages for a non-empty prefix of these ascending numbers. A message is `None` if
    /// the log does not have it.
    async fn read(&self, numbers: &[u64]) -> Result<Vec<Option<Envelope>>, Error>;

    /// Stores dead messages, each with its number in the log.
    async fn bury(&self, dead: Vec<(u64, Envelope)>) -> Result<(), Error>;

    /// Returns the size to which waiting messages may grow the record. With `None`, waiting
    /// messages count toward `WINDOW_MAX` like all others.
    fn record_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Starts to delete the messages that all groups have finished.
    fn trim(&self);
}

/// The record of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The number of the first message that has not entered the window.
    next: u64,
    /// The last token of any message.
    token: u64,
    window: Window,
}

impl State {
    /// Returns `None` for a group that does not exist.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Option<Self>, Error> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let (window, mut fields) = Window::decode(bytes)?;
        fields.resize(2, 0);
        Ok(Some(Self { next: fields[0], token: fields[1], window }))
    }

    fn encode(&self) -> Vec<u8> {
        self.window.encode(&[self.next, self.token])
    }

    /// Returns the number of the oldest message that the group still needs.
    pub(crate) fn floor(&self) -> u64 {
        self.window.0.first().map_or(self.next, |entry| entry.number)
    }

    fn held(&mut self, receipt: Receipt) -> Option<&mut Entry> {
        let index = self.window.0.binary_search_by_key(&receipt.handle, |it| it.number).ok()?;
        Some(&mut self.window.0[index]).filter(|entry| entry.is_held_by(receipt))
    }

    fn remove(&mut self, numbers: &HashSet<u64>) {
        self.window.0.retain(|entry| !numbers.contains(&entry.number));
    }
}

/// One client of a group. A receipt's handle is the number of its message.
#[derive(Debug)]
pub(crate) struct Ledger<L> {
    pub(crate) log: L,
    pub(crate) name: GroupName,
    /// The lock also keeps this client's changes from conflicting with each other.
    cache: Mutex<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    /// The record as this client stored it last, with its version.
    last: Option<(u64, State)>,
    bodies: BTreeMap<u64, Envelope>,
    /// The version and the position of the record when this client saw it last.
    seen: (u64, u64),
    trimmed_at: Option<Duration>,
    /// Whether the last claim found the window full of waiting messages.
    is_stuck: bool,
    /// The group's position if the last claim found it after the end of the log, and for how many
    /// claims in a row.
    overshoot: (u64, u32),
}

impl<L: Log> Ledger<L> {
    pub(crate) fn new(log: L, name: &GroupName) -> Self {
        Self { log, name: name.clone(), cache: Mutex::default() }
    }

    /// Creates the record, unless it exists. A new group starts at the end of the log. With
    /// `is_established`, the group has lost its record and starts at the beginning, because
    /// repeating messages is better than skipping them.
    pub(crate) async fn create(&self, is_established: bool) -> Result<(), Error> {
        for attempt in 0..TRIES {
            let (version, None) = self.load(attempt).await? else { return Ok(()) };
            let Range { start, end } = self.log.range().await?;
            let state =
                State { next: if is_established { start } else { end }, ..State::default() };
            if self.log.store(version, state.encode()).await?.is_some() {
                return Ok(());
            }
        }
        Err(contended())
    }

    pub(crate) async fn exists(&self) -> Result<bool, Error> {
        Ok(self.load(0).await?.1.is_some())
    }

    /// Prepares the group for a new log, whose numbers start again at `first`. The group would
    /// otherwise skip as many new messages as it has read.
    pub(crate) async fn rewind(&self, first: u64) -> Result<(), Error> {
        for attempt in 0..TRIES {
            let (version, Some(State { token, .. })) = self.load(attempt).await? else {
                return Ok(());
            };
            let state = State { next: first, token, ..State::default() };
            if self.log.store(version, state.encode()).await?.is_some() {
                return Ok(());
            }
        }
        Err(contended())
    }

    pub(crate) async fn delete(&self) -> Result<(), Error> {
        for attempt in 0..TRIES {
            let (version, Some(_)) = self.load(attempt).await? else { return Ok(()) };
            if self.log.store(version, Vec::new()).await?.is_some() {
                self.log.trim();
                return Ok(());
            }
        }
        Err(contended())
    }

    /// Counts the ready, leased and delayed messages.
    pub(crate) async fn counts(&self) -> Result<Option<Counts>, Error> {
        let (_, Some(state)) = self.load(0).await? else { return Ok(None) };
        let ready = self.log.range().await?.end.saturating_sub(state.next);
        let mut counts = Counts { ready, ..Counts::default() };
        state.window.count(now_ms(), &mut counts);
        Ok(Some(counts))
    }

    /// Deletes the unfinished messages, and returns their number.
    pub(crate) async fn purge(&self, keeps_leased: bool) -> Result<u64, Error> {
        for attempt in 0..TRIES {
            let (version, Some(mut state)) = self.load(attempt).await? else { return Ok(0) };
            let end = self.log.range().await?.end;
            let before = state.window.0.len();
            let now = now_ms();
            state.window.0.retain(|entry| keeps_leased && entry.is_leased && entry.until > now);
            let count = (before - state.window.0.len()) as u64 + end.saturating_sub(state.next);
            state.next = state.next.max(end);
            if count == 0 || self.log.store(version, state.encode()).await?.is_some() {
                self.log.trim();
                return Ok(count);
            }
        }
        Err(contended())
    }

    /// Leases up to `limit` messages without waiting.
    pub(crate) async fn claim(
        &self,
        limit: usize,
        settings: &ConsumerSettings,
    ) -> Result<Vec<Claimed>, Error> {
        let mut cache = self.cache.lock().await;
        for attempt in 0..TRIES {
            let ((version, state), range) = tokio::try_join!(self.load(attempt), self.log.range())?;
            let Some(before) = state else {
                *cache = Cache::default();
                return Ok(Vec::new());
            };
            let mut state = before.clone();
            cache.evict(version, &state);
            self.admit(&mut state, range, limit, &mut cache).await?;
            let (claimed, dead) = self.lease(&mut state, limit, settings, &mut cache).await?;
            if state == before || self.commit(version, state, &mut cache).await? {
                drop(cache);
                // After an error, their leases expire and another claim tries again.
                if !dead.is_empty()
                    && let Err(error) = self.settle(&dead, true).await
                {
                    tracing::debug!(%error, "cannot store dead messages");
                }
                return Ok(claimed);
            }
        }
        Err(contended())
    }

    pub(crate) async fn renew(
        &self,
        receipts: &[Receipt],
        lease: Duration,
    ) -> Result<Vec<bool>, Error> {
        let cache = &mut *self.cache.lock().await;
        for attempt in 0..TRIES {
            let (version, Some(mut state)) = self.load(attempt).await? else {
                return Ok(vec![false; receipts.len()]);
            };
            let until = after(lease);
            let renew = |it: &Receipt| state.held(*it).map(|entry| entry.until = until).is_some();
            let held: Vec<bool> = receipts.iter().map(renew).collect();
            if !held.contains(&true) || self.commit(version, state, cache).await? {
                return Ok(held);
            }
        }
        Err(contended())
    }

    pub(crate) async fn settle(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let cache = &mut *self.cache.lock().await;
        let mut buried = HashSet::new();
        for attempt in 0..TRIES {
            // Storing a dead copy cannot be undone, so a dead outcome bypasses the cached record.
            let is_dead = |(_, outcome): &(_, Outcome)| matches!(outcome, Outcome::Dead { .. });
            let (version, state) = match cache.last.take() {
                Some((version, state)) if !outcomes.iter().any(is_dead) => (version, Some(state)),
                _ => self.load(attempt).await?,
            };
            let Some(mut state) = state else { return Ok(vec![false; outcomes.len()]) };
            let mut held = Vec::new();
            let mut finished = HashSet::new();
            let mut dead = Vec::new();
            for (receipt, outcome) in outcomes {
                let entry = state.held(*receipt);
                held.push(entry.is_some());
                match (entry, outcome) {
                    (None, _) => {}
                    (Some(entry), Outcome::Retry { delay }) => {
                        entry.put_back(after(*delay), is_counted)
                    }
                    (Some(entry), Outcome::Release) => entry.put_back(0, false),
                    (Some(entry), Outcome::Dead { reason, .. }) => {
                        finished.insert(entry.number);
                        dead.extend(buried.insert(entry.number).then_some((*entry, &**reason)));
                    }
                    (Some(_), Outcome::Done { .. }) => {
                        finished.insert(receipt.handle);
                    }
                }
            }
            self.bury(dead, cache).await?;
            state.remove(&finished);
            if !held.contains(&true) || self.commit(version, state, cache).await? {
                if cache.trimmed_at.is_none_or(|time| clock::since(time) > TRIM_INTERVAL) {
                    cache.trimmed_at = Some(clock::now());
                    self.log.trim();
                }
                return Ok(held);
            }
        }
        Err(contended())
    }

    /// Reads the record. After a conflict, it first pauses for a random time.
    async fn load(&self, conflicts: u32) -> Result<(u64, Option<State>), Error> {
        if conflicts > 1 {
            pause_after_conflicts(conflicts).await;
        }
        let (version, bytes) = self.log.load().await?;
        Ok((version, State::decode(&bytes)?))
    }

    async fn commit(&self, version: u64, state: State, cache: &mut Cache) -> Result<bool, Error> {
        cache.last = None;
        cache.last = self.log.store(version, state.encode()).await?.map(|it| (it, state));
        cache.seen = cache.last.as_ref().map_or(cache.seen, |(version, it)| (*version, it.next));
        Ok(cache.last.is_some())
    }

    /// Extends the window until it offers `limit` messages.
    async fn admit(
        &self,
        state: &mut State,
        range: Range<u64>,
        limit: usize,
        cache: &mut Cache,
    ) -> Result<(), Error> {
        self.report_missing(range.start.saturating_sub(state.next));
        if cache.finds_lost_end(state.next, range.end) {
            let group = &self.name;
            let count = state.next - range.end;
            let hint = "delete the group and create it again";
            tracing::warn!(%group, count, hint, "the log has lost its end; new messages are lost");
        }
        state.next = state.next.max(range.start);
        let mut bytes = 0;
        let end = range.end.min(state.next + WINDOW_MAX as u64);
        let entries_max = WINDOW_MAX.max(self.log.record_bytes_max().unwrap_or(0) / ENTRY_BYTES);
        while state.next < end && bytes < BATCH_BYTES_MAX {
            let window = &state.window;
            let now = now_ms();
            let missing = limit.saturating_sub(window.offered(now).len());
            let waiting = window.waiting(now);
            let room = entries_max.min(WINDOW_MAX + waiting).saturating_sub(window.0.len());
            let is_stuck = room == 0 && waiting == window.0.len();
            if is_stuck && !cache.is_stuck {
                let group = &self.name;
                tracing::warn!(%group, waiting, "delays and back-offs hold up later messages");
            }
            cache.is_stuck = is_stuck;
            if missing == 0 || room == 0 {
                break;
            }
            // If the messages so far only wait for their keys, the next ones probably do too.
            let count = if bytes > 0 { missing.max(32) } else { missing };
            let numbers: Vec<u64> = (state.next..end).take(count.min(room)).collect();
            for number in &numbers[..self.fetch(&numbers, cache).await?] {
                state.next = number + 1;
                let Some(envelope) = cache.bodies.get(number) else { continue };
                bytes += envelope.message.size() + 1;
                if envelope.group.as_deref().is_none_or(|group| group == self.name.group()) {
                    state.window.0.push(Entry::new(*number, envelope));
                }
            }
        }
        Ok(())
    }

    /// Leases up to `limit` messages. Messages with no attempt left are leased too, so that only
    /// one client stores them as dead. The second list has their outcomes.
    async fn lease(
        &self,
        state: &mut State,
        limit: usize,
        settings: &ConsumerSettings,
        cache: &mut Cache,
    ) -> Result<(Vec<Claimed>, Vec<(Receipt, Outcome)>), Error> {
        let mut offered = state.window.offered(now_ms());
        offered.truncate(limit);
        let numbers: Vec<u64> = offered.iter().map(|index| state.window.0[*index].number).collect();
        offered.truncate(self.fetch(&numbers, cache).await?);
        let mut claimed = Vec::new();
        let mut dead = Vec::new();
        let mut missing = HashSet::new();
        let until = after(settings.lease);
        let mut bytes = 0;
        for index in offered {
            let entry = &mut state.window.0[index];
            let Some(Envelope { message, .. }) = cache.bodies.get(&entry.number) else {
                missing.insert(entry.number);
                continue;
            };
            bytes += message.size();
            if bytes > BATCH_BYTES_MAX && !claimed.is_empty() {
                break;
            }
            let is_exhausted = entry.is_exhausted(settings.attempts_max);
            entry.token = state.token;
            let receipt = Receipt { handle: entry.number, token: entry.lease(until) };
            if is_exhausted {
                entry.attempts -= 1;
                let reason = LEASE_EXPIRED_REASON.to_owned();
                dead.push((receipt, Outcome::Dead { reason, result: None }));
            } else {
                claimed.push(Claimed {
                    message: message.clone(),
                    attempt: entry.attempts,
                    receipt,
                });
            }
        }
        state.token += u64::from(claimed.len() + dead.len() > 0);
        self.report_missing(missing.len() as u64);
        state.remove(&missing);
        Ok((claimed, dead))
    }

    fn report_missing(&self, count: u64) {
        if count > 0 {
            tracing::warn!(group = %self.name, count, "the broker has deleted unfinished messages");
        }
    }

    /// Loads messages into the cache. Returns the length of the prefix of `numbers` that is now
    /// cached or known to be missing from the log. It is at least 1 unless `numbers` is empty.
    async fn fetch(&self, numbers: &[u64], cache: &mut Cache) -> Result<usize, Error> {
        let missing = numbers.iter().filter(|number| !cache.bodies.contains_key(number));
        let missing: Vec<u64> = missing.copied().collect();
        if missing.is_empty() {
            return Ok(numbers.len());
        }
        let read = self.log.read(&missing).await?;
        let end = missing.get(read.len()).map_or(u64::MAX, |number| *number);
        cache.bodies.extend(missing.into_iter().zip(read).filter_map(|(n, it)| Some((n, it?))));
        Ok(numbers.partition_point(|number| *number < end))
    }

    async fn bury(&self, dead: Vec<(Entry, &str)>, cache: &mut Cache) -> Result<(), Error> {
        let dead: HashMap<u64, _> = dead.into_iter().map(|it| (it.0.number, it)).collect();
        let mut numbers: Vec<u64> = dead.keys().copied().collect();
        numbers.sort_unstable();
        while !numbers.is_empty() {
            let fetched = self.fetch(&numbers, cache).await?;
            let copies = numbers.drain(..fetched).filter_map(|number| {
                let (Entry { attempts, token, .. }, reason) = dead[&number];
                let envelope = cache.bodies.remove(&number)?.into_dead(reason);
                if reason == LEASE_EXPIRED_REASON {
                    log_burial(&self.name, envelope.message.id.as_deref(), attempts);
                }
                Some((number, Envelope { attempts, token, ..envelope }))
            });
            let copies = copies.collect();
            self.log.bury(copies).await?;
        }
        Ok(())
    }
}

impl Cache {
    /// Returns `true` once, when five claims in a row find the log's end before the group's
    /// position. A single response can be stale. The group never rewinds: a former leader can send
    /// many stale responses, and rewinding would give running messages a second holder.
    fn finds_lost_end(&mut self, next: u64, end: u64) -> bool {
        let before = if self.overshoot.0 == next { self.overshoot.1 } else { 0 };
        self.overshoot = (next, if end < next { before.saturating_add(1) } else { 0 });
        self.overshoot.1 == 5
    }

    /// Keeps the oldest bodies that the group still needs.
    fn evict(&mut self, version: u64, state: &State) {
        // After the broker has lost its data, the same numbers name other messages.
        if version < self.seen.0 || state.next < self.seen.1 {
            self.bodies.clear();
        }
        self.seen = (version, state.next);
        let mut bytes = 0;
        self.bodies.retain(|number, envelope| {
            let found = state.window.0.binary_search_by_key(number, |entry| entry.number);
            let is_needed = found.is_ok() || *number >= state.next;
            bytes += if is_needed { envelope.message.size() } else { 0 };
            is_needed && bytes <= CACHE_BYTES_MAX
        });
    }
}

/// Returns the error for a record that other clients keep changing. A retry may succeed.
pub(crate) fn contended() -> Error {
    Error::new(ErrorKind::Unreachable, "too many clients change the group at the same time")
        .with_hint("use fewer consumers, each with more concurrency")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_keeps_ending_before_one_position_has_lost_its_end() {
        let reports = |claims: &mut dyn Iterator<Item = (u64, u64)>| {
            let mut cache = Cache::default();
            claims.filter(|(next, end)| cache.finds_lost_end(*next, *end)).count()
        };
        assert_eq!(reports(&mut (0..99).map(|_| (7, 7))), 0);
        assert_eq!(reports(&mut (0..99).map(|end| (end + 1, end))), 0);
        assert_eq!(reports(&mut (0..99).map(|claim| (70, claim / 2))), 1);
    }
}
