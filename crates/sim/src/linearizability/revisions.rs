//! The fast linearizability check, which orders operations by revision.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Anomaly, KeyVersion, Observed, Operation, RevisionCheck};

/// Checks a history using the revisions in its responses.
///
/// Each successful write created one revision, and every other response was correct at its
/// revision. So there is only one candidate order: by revision, with the write first. That order
/// must respect real time, and replaying it must give the observed responses. A write with unknown
/// outcome is placed where a read saw its value, or at a free revision where the responses require
/// such a write.
pub fn check_revisions(history: &[Operation]) -> RevisionCheck {
    match RevisionOrder::build(history).and_then(|mut order| {
        order.check_real_time(history)?;
        order.replay(history)
    }) {
        Ok(open) if open.is_empty() => RevisionCheck::Linearizable,
        Ok(open) => RevisionCheck::Undecided { keys: open.into_iter().collect() },
        Err(anomaly) => RevisionCheck::Violated(anomaly),
    }
}

fn anomaly(history: &[Operation], what: &str, operations: &[usize]) -> Anomaly {
    let shown: Vec<String> = operations.iter().map(|at| history[*at].to_string()).collect();
    Anomaly { why: format!("{what}: {}", shown.join("; ")), operations: operations.to_vec() }
}

/// The known positions of the operations in revision order.
struct RevisionOrder {
    /// The position of each operation, or `None` for a write that no client observed.
    positions: Vec<Option<RevisionPosition>>,
    /// The operation that created each revision.
    writers: BTreeMap<u64, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RevisionPosition {
    revision: u64,
    /// Sorts the write of a revision before the reads at that revision.
    is_read: bool,
}

impl RevisionOrder {
    fn build(history: &[Operation]) -> Result<Self, Anomaly> {
        let mut order = Self { positions: vec![None; history.len()], writers: BTreeMap::new() };
        let mut unknown = BTreeMap::new();
        for (at, operation) in history.iter().enumerate() {
            match operation.observed {
                Some(observed) => {
                    let revision = observed.revision();
                    let is_read = !observed.wrote();
                    order.place(history, at, RevisionPosition { revision, is_read })?;
                }
                None => {
                    if let Some(Some(value)) = operation.action.resulting_value() {
                        unknown.insert(value, at);
                    }
                }
            }
        }
        for (at, operation) in history.iter().enumerate() {
            let Some(observed) = operation.observed else { continue };
            // A successful swap saw the value that it replaced, but not that value's revision.
            let Some(Some(KeyVersion { value, written })) = observed.seen_version() else {
                continue;
            };
            if written > observed.revision() {
                return Err(anomaly(history, "a read saw a future write", &[at]));
            }
            let Some(writer) = unknown.get(&value).copied() else { continue };
            let place = RevisionPosition { revision: written, is_read: false };
            match order.positions[writer] {
                None => order.place(history, writer, place)?,
                Some(known) if known == place => {}
                Some(_) => {
                    return Err(anomaly(history, "one write at two revisions", &[writer, at]));
                }
            }
        }
        Ok(order)
    }

    fn place(
        &mut self,
        history: &[Operation],
        at: usize,
        place: RevisionPosition,
    ) -> Result<(), Anomaly> {
        self.positions[at] = Some(place);
        if !place.is_read
            && let Some(other) = self.writers.insert(place.revision, at)
        {
            return Err(anomaly(history, "two writes at one revision", &[other, at]));
        }
        Ok(())
    }

    /// Checks that no operation is ordered before one that returned before it was called.
    fn check_real_time(&self, history: &[Operation]) -> Result<(), Anomaly> {
        let mut by_call: Vec<usize> = (0..history.len()).collect();
        by_call.sort_by_key(|at| history[*at].called);
        let mut by_return: Vec<usize> =
            (0..history.len()).filter(|at| history[*at].returned.is_some()).collect();
        by_return.sort_by_key(|at| history[*at].returned);
        let mut returned = by_return.into_iter().peekable();
        let mut latest: Option<(u64, usize)> = None;
        for at in by_call {
            let called = history[at].called;
            while let Some(over) = returned.next_if(|over| history[*over].returned < Some(called)) {
                if let Some(place) = self.positions[over] {
                    latest = latest.max(Some((place.revision, over)));
                }
            }
            let (Some(place), Some((revision, over))) = (self.positions[at], latest) else {
                continue;
            };
            let is_after =
                if place.is_read { place.revision >= revision } else { place.revision > revision };
            if !is_after {
                let what =
                    "the second was called after the first returned but is ordered before it";
                return Err(anomaly(history, what, &[over, at]));
            }
        }
        Ok(())
    }

    /// Replays every key. Returns the keys whose replay failed but that have unobserved writes,
    /// which might explain the failure.
    fn replay(&mut self, history: &[Operation]) -> Result<BTreeSet<u32>, Anomaly> {
        let mut sorted: Vec<(u32, RevisionPosition, usize)> = Vec::with_capacity(history.len());
        let mut unobserved: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        for (at, operation) in history.iter().enumerate() {
            match self.positions[at] {
                Some(place) => sorted.push((operation.key, place, at)),
                None => unobserved.entry(operation.key).or_default().push(at),
            }
        }
        sorted.sort_unstable();
        let mut open = BTreeSet::new();
        let revision_floors = RevisionFloors::new(history, &self.positions);
        for operations in sorted.chunk_by(|one, other| one.0 == other.0) {
            let key = operations[0].0;
            let mut unobserved = unobserved.remove(&key).unwrap_or_default();
            // The latest call has the fewest possible positions, so it is tried first.
            unobserved.sort_by_key(|at| history[*at].called);
            let is_certain = unobserved.is_empty();
            let writers = &mut self.writers;
            let mut replay = KeyReplay {
                history,
                revision_floors: &revision_floors,
                writers,
                unobserved,
                state: None,
            };
            match replay.run(operations) {
                Err(anomaly) if is_certain => return Err(anomaly),
                Err(_) => {
                    open.insert(key);
                }
                Ok(()) => {}
            }
        }
        Ok(open)
    }
}

/// Lower bounds on the store's revision over time, derived from completed operations.
struct RevisionFloors {
    /// Pairs of a return time and the highest revision returned up to then.
    known: Vec<(u64, u64)>,
}

impl RevisionFloors {
    fn new(history: &[Operation], positions: &[Option<RevisionPosition>]) -> Self {
        let mut known: Vec<(u64, u64)> = history
            .iter()
            .zip(positions)
            .filter_map(|(operation, place)| Some((operation.returned?, place.as_ref()?.revision)))
            .collect();
        known.sort_unstable();
        let mut greatest = 0;
        for (_, revision) in &mut known {
            greatest = greatest.max(*revision);
            *revision = greatest;
        }
        Self { known }
    }

    fn at(&self, called: u64) -> u64 {
        let before = self.known.partition_point(|(returned, _)| *returned < called);
        before.checked_sub(1).map_or(0, |last| self.known[last].1)
    }
}

/// The state of replaying the operations of one key.
struct KeyReplay<'a> {
    history: &'a [Operation],
    revision_floors: &'a RevisionFloors,
    writers: &'a mut BTreeMap<u64, usize>,
    /// The unobserved writes of this key, in call order.
    unobserved: Vec<usize>,
    /// The key's current version and the operation that wrote it.
    state: Option<(KeyVersion, usize)>,
}

/// A condition on the key's state that a response implies.
#[derive(Clone, Copy, Debug)]
enum Precondition {
    Exactly(Option<KeyVersion>),
    Value(Option<u64>),
    NotValue(Option<u64>),
    Something,
}

impl Precondition {
    fn is_met(self, found: Option<KeyVersion>) -> bool {
        let value = found.map(|found| found.value);
        match self {
            Self::Exactly(needed) => found == needed,
            Self::Value(needed) => value == needed,
            Self::NotValue(refused) => value != refused,
            Self::Something => value.is_some(),
        }
    }
}

impl KeyReplay<'_> {
    fn run(&mut self, operations: &[(u32, RevisionPosition, usize)]) -> Result<(), Anomaly> {
        // The highest revision replayed so far.
        let mut since = 0;
        for (_, place, at) in operations {
            let operation = &self.history[*at];
            for needed in preconditions(operation).into_iter().flatten() {
                let found = self.state.map(|(found, _)| found);
                if needed.is_met(found) {
                    continue;
                }
                let end = if place.is_read { place.revision + 1 } else { place.revision };
                if !self.place_unobserved_write(since, end, needed, *at) {
                    return Err(self.anomaly(*at));
                }
            }
            if !place.is_read
                && let Some(resulting_value) = operation.action.resulting_value()
            {
                let written = place.revision;
                self.state = resulting_value.map(|value| (KeyVersion { value, written }, *at));
            }
            since = place.revision;
        }
        Ok(())
    }

    fn anomaly(&self, at: usize) -> Anomaly {
        match self.state {
            Some((_, writer)) => {
                let what = "the second does not see the write of the first";
                anomaly(self.history, what, &[writer, at])
            }
            None => anomaly(self.history, "the response contradicts a missing key", &[at]),
        }
    }

    /// Places an unobserved write between two revisions so that `needed` holds. Returns whether one
    /// fits.
    fn place_unobserved_write(
        &mut self,
        after: u64,
        end: u64,
        needed: Precondition,
        observer: usize,
    ) -> bool {
        let value = self.state.map(|(found, _)| found.value);
        let observed_until = self.history[observer].returned.unwrap_or(u64::MAX);
        for position in (0..self.unobserved.len()).rev() {
            let at = self.unobserved[position];
            let Operation { called, action, .. } = self.history[at];
            let Some(resulting_value) = action.resulting_value() else { continue };
            let takes_effect = match action {
                Action::Swap { expected, .. } => expected == value,
                Action::Delete => value.is_some(),
                Action::Put { .. } | Action::Get => true,
            };
            if !takes_effect || called > observed_until {
                continue;
            }
            let from = after.max(self.revision_floors.at(called)) + 1;
            let Some(written) = (from..end).find(|free| !self.writers.contains_key(free)) else {
                continue;
            };
            let state = resulting_value.map(|value| KeyVersion { value, written });
            if !needed.is_met(state) {
                continue;
            }
            self.unobserved.remove(position);
            self.writers.insert(written, at);
            self.state = state.map(|found| (found, at));
            return true;
        }
        false
    }
}

/// Returns the conditions that the key must meet just before this operation.
fn preconditions(operation: &Operation) -> [Option<Precondition>; 2] {
    let Some(observed) = operation.observed else {
        return match operation.action {
            // The swap succeeded, because a read observed its value.
            Action::Swap { expected, .. } => [Some(Precondition::Value(expected)), None],
            Action::Put { .. } | Action::Get | Action::Delete => [None, None],
        };
    };
    let saw = observed.seen_version().map(Precondition::Exactly);
    let condition = match (operation.action, observed) {
        (Action::Swap { expected, .. }, Observed::Swapped { .. }) => {
            Some(Precondition::Value(expected))
        }
        (Action::Swap { expected, .. }, Observed::SwapFailed { .. }) => {
            Some(Precondition::NotValue(expected))
        }
        (Action::Delete, Observed::Delete { deleted: true, .. }) => Some(Precondition::Something),
        _ => None,
    };
    [saw, condition]
}
