use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::AbortHandle;

use super::hold::Hold;
use super::queue::Queue;
use crate::clock;
use crate::engine::{Claim, ClaimId, Lease, Member, Resource, Token};

/// What a claim can expect that asks for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Chances {
    /// It has asked before, and has the lock or waits for it.
    Known,
    /// The lock may be free.
    Good,
    /// Others of this process want it, or another process had it of late.
    Poor,
}

/// The claims that this process has.
#[derive(Debug, Default)]
pub(super) struct Holds {
    wanted: Mutex<BTreeMap<Resource, Wanted>>,
    /// The task that tells them where they wait, while somebody may.
    teller: Mutex<Option<AbortHandle>>,
}

/// For how long a lock is not tried that others had: whoever stands in line at once has it sooner.
const MEMORY: Duration = Duration::from_secs(1);

/// What this process wants of one lock.
#[derive(Debug, Default)]
struct Wanted {
    queue: Arc<Queue>,
    holds: BTreeMap<ClaimId, Arc<Hold>>,
    /// When somebody asked last and another process had it.
    taken: Option<Duration>,
}

impl Wanted {
    /// Whether another process had it of late.
    fn was_taken(&self) -> bool {
        self.taken.is_some_and(|since| clock::since(since) < MEMORY)
    }

    /// Whether there is something to remember.
    fn matters(&self) -> bool {
        !self.holds.is_empty() || self.taken.is_some()
    }

    /// The same, once what is too long ago is forgotten.
    fn still_matters(&mut self) -> bool {
        self.taken.take_if(|since| clock::since(*since) >= MEMORY);
        self.matters()
    }
}

impl Holds {
    /// What becomes of a claim, and what it can expect.
    pub(super) fn begin(&self, claim: &Claim) -> (Arc<Hold>, Chances) {
        let mut all = self.lock();
        let wanted = match all.get_mut(&claim.line) {
            Some(wanted) => wanted,
            None => all.entry(claim.line.clone()).or_default(),
        };
        if let Some(known) = wanted.holds.get(&claim.id) {
            return (known.clone(), Chances::Known);
        }
        if wanted.holds.is_empty() && Arc::strong_count(&wanted.queue) > 1 {
            // Somebody who has left may have the turn on a runtime that stands still.
            wanted.queue = Arc::default();
        }
        let is_poor = !wanted.holds.is_empty() || wanted.was_taken();
        let hold = Arc::new(Hold::new(claim, wanted.queue.clone()));
        wanted.holds.insert(claim.id, hold.clone());
        (hold, if is_poor { Chances::Poor } else { Chances::Good })
    }

    /// Takes note that another process has this lock.
    pub(super) fn note_taken(&self, line: &Resource) {
        if let Some(wanted) = self.lock().get_mut(line) {
            wanted.taken = Some(clock::now());
        }
    }

    pub(super) fn of(&self, claim: &Claim) -> Option<Arc<Hold>> {
        self.lock().get(&claim.line)?.holds.get(&claim.id).cloned()
    }

    /// Those that hang on a lease.
    pub(super) fn on(&self, lease: &Lease) -> Vec<Arc<Hold>> {
        all(&self.lock()).filter(|hold| hold.claim().lease.id == lease.id).cloned().collect()
    }

    /// Forgets those that were lost with their sessions, if nobody gives them back.
    pub(super) fn tidy(&self) {
        self.lock().retain(|_, wanted| {
            wanted.holds.retain(|_, hold| !hold.is_lost());
            wanted.still_matters()
        });
    }

    /// Has them told where they wait, by the task that `begin` gives, unless there is one.
    pub(super) fn have_told(&self, begin: impl FnOnce() -> AbortHandle) {
        let mut teller = self.teller.lock().unwrap_or_else(PoisonError::into_inner);
        // It ends early only with its runtime.
        if teller.as_ref().is_none_or(AbortHandle::is_finished) {
            *teller = Some(begin());
        }
    }

    /// Those that wait, and nobody knows where; `None`, and nobody tells them any more, if nobody
    /// waits.
    pub(super) fn unsettled(&self) -> Option<Vec<Arc<Hold>>> {
        let mut wanted = self.lock();
        wanted.retain(|_, wanted| wanted.still_matters());
        let unsettled: Vec<_> = all(&wanted).filter(|hold| hold.is_unsettled()).cloned().collect();
        if unsettled.is_empty() && !all(&wanted).any(|hold| hold.waits()) {
            // Before anybody else can come: they will see to it themselves.
            *self.teller.lock().unwrap_or_else(PoisonError::into_inner) = None;
            return None;
        }
        Some(unsettled)
    }

    /// Whether the server has been asked for a lock for longer than this and says nothing.
    pub(super) fn is_silent(&self, line: &Resource, long: Duration) -> bool {
        of_line(&self.lock(), line).any(|hold| hold.silence() > Some(long))
    }

    /// The places of those who have not asked the server yet, the first one first.
    pub(super) fn places_here(&self, line: &Resource) -> Vec<Member> {
        let mut places: Vec<_> =
            of_line(&self.lock(), line).filter_map(|hold| hold.place_here()).collect();
        places.sort_by_key(|(since, _)| *since);
        places.into_iter().map(|(_, place)| place).collect()
    }

    /// The one that has this place.
    pub(super) fn at(&self, line: &Resource, place: Token) -> Option<Arc<Hold>> {
        of_line(&self.lock(), line).find(|hold| hold.is_at(place)).cloned()
    }

    /// Forgets one, but not another by which the same claim was made again since.
    pub(super) fn forget(&self, hold: &Arc<Hold>) {
        let (mut all, id) = (self.lock(), hold.claim().id);
        let Some(wanted) = all.get_mut(hold.line()) else { return };
        if wanted.holds.get(&id).is_some_and(|known| Arc::ptr_eq(known, hold)) {
            wanted.holds.remove(&id);
        }
        if !wanted.matters() {
            all.remove(hold.line());
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Resource, Wanted>> {
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn all(wanted: &BTreeMap<Resource, Wanted>) -> impl Iterator<Item = &Arc<Hold>> {
    wanted.values().flat_map(|wanted| wanted.holds.values())
}

fn of_line<'a>(
    wanted: &'a BTreeMap<Resource, Wanted>,
    line: &Resource,
) -> impl Iterator<Item = &'a Arc<Hold>> + use<'a> {
    wanted.get(line).into_iter().flat_map(|wanted| wanted.holds.values())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Access, Kind};

    fn claim(number: u128) -> Claim {
        let line = Resource::new(Kind::Lock, "lock").expect("a name");
        let lease = Lease { id: "lease".into(), ttl: Duration::from_secs(10) };
        let (id, access, payload) = (ClaimId::new(number), Access::Exclusive, Arc::default());
        Claim { line, id, lease, access, waits: true, payload }
    }

    /// The runtime that would give it back may stand still.
    #[test]
    fn a_turn_does_not_outlive_those_who_want_the_lock() {
        let holds = Holds::default();
        let (first, _) = holds.begin(&claim(1));
        let _turn = first.queue().try_turn().expect("nobody has it");
        holds.note_taken(first.line());
        holds.forget(&first);
        let (next, chances) = holds.begin(&claim(2));
        assert_eq!(chances, Chances::Poor, "another process had it just now");
        assert!(next.queue().try_turn().is_some());
    }
}
