use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::clock;
use crate::engine::{Claim, Engine};
use crate::loose_ends::ARRIVAL_MAX;

/// What places say whose owners had no answer to an earlier word. That may still arrive, and take
/// the place of the later one, so the later one is said again with each renewal.
#[derive(Debug, Default)]
pub(crate) struct Words(Mutex<Vec<Word>>);

#[derive(Clone, Debug)]
struct Word {
    claim: Arc<Claim>,
    payload: Vec<u8>,
    /// Until when an earlier one may arrive.
    until: Duration,
}

impl Words {
    /// Takes note of what a place says now, where an earlier word `may_arrive`, or may have been
    /// able to when the place last said something.
    pub(crate) fn note(&self, claim: &Arc<Claim>, payload: &[u8], may_arrive: bool) {
        let mut words = self.lock();
        let earlier = words.iter().position(|word| word.claim.id == claim.id);
        let earlier = earlier.map(|position| words.swap_remove(position).until);
        let until = if may_arrive { Some(clock::now() + ARRIVAL_MAX) } else { earlier };
        if let Some(until) = until {
            words.push(Word { claim: claim.clone(), payload: payload.to_vec(), until });
        }
    }

    /// Says nothing more for a claim that leaves; whether there was something. A word may be on its
    /// way then, so that nobody else can have the claim's name.
    pub(crate) fn forget(&self, claim: &Claim) -> bool {
        let mut words = self.lock();
        let count = words.len();
        words.retain(|word| word.claim.id != claim.id);
        words.len() < count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Says all of it again.
    pub(crate) async fn repeat(self: Arc<Self>, engine: Arc<dyn Engine>) {
        let words = self.lock().clone();
        for mut word in words {
            loop {
                let said = engine.say(&word.claim, &word.payload).await;
                match self.after(&word, said.ok()) {
                    Some(newer) => word = newer,
                    None => break,
                }
            }
        }
    }

    /// What has to be said again, after a word was repeated: a newer one, whose place it may have
    /// taken. It `was_there`, or was not; where there is no answer, the next renewal comes soon
    /// enough.
    fn after(&self, word: &Word, was_there: Option<bool>) -> Option<Word> {
        let mut words = self.lock();
        let position = words.iter().position(|it| it.claim.id == word.claim.id)?;
        let now = clock::now();
        match was_there {
            None => words[position].until = now + ARRIVAL_MAX,
            Some(true) if words[position].payload != word.payload => {
                return Some(words[position].clone());
            }
            Some(true) if words[position].until > now => {}
            Some(_) => drop(words.swap_remove(position)),
        }
        None
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Word>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Access, ClaimId, Kind, Lease, Resource};

    #[test]
    fn a_word_that_was_overtaken_is_followed_by_the_newer_one() {
        let line = Resource::new(Kind::Election, "leader").expect("a name");
        let lease = Lease { id: "lease".into(), ttl: Duration::from_secs(1) };
        let (id, access, payload) = (ClaimId::new(1), Access::Exclusive, Arc::default());
        let claim = Arc::new(Claim { line, id, lease, access, waits: true, payload });
        let words = Words::default();
        words.note(&claim, b"old", true);
        let old = words.lock()[0].clone();
        words.note(&claim, b"new", false);
        // The old one was on its way when the new one was said.
        let newer = words.after(&old, Some(true)).expect("it has to be said again");
        assert_eq!(newer.payload, b"new");
        assert!(words.after(&newer, Some(true)).is_none());
        assert!(!words.is_empty(), "another may still arrive");
        assert!(words.after(&newer, Some(false)).is_none());
        assert!(words.is_empty(), "the place is gone");
    }
}
