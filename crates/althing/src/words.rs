//! Resends payload updates that a delayed earlier update could overwrite.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::clock;
use crate::engine::{Claim, Engine};
use crate::loose_ends::ARRIVAL_MAX;

/// The latest payloads of claims with an earlier update of unknown outcome. That update may still
/// arrive and overwrite the latest payload, so the latest is resent after each renewal.
#[derive(Debug, Default)]
pub(crate) struct Words(Mutex<Vec<Word>>);

#[derive(Clone, Debug)]
struct Word {
    claim: Arc<Claim>,
    payload: Vec<u8>,
    /// The time until which an earlier update may arrive.
    until: Duration,
}

impl Words {
    /// Records a claim's latest payload if an earlier update `may_arrive`, or if the claim is
    /// already tracked.
    pub(crate) fn note(&self, claim: &Arc<Claim>, payload: &[u8], may_arrive: bool) {
        let mut words = self.lock();
        let earlier = words.iter().position(|word| word.claim.id == claim.id);
        let earlier = earlier.map(|position| words.swap_remove(position).until);
        let until = if may_arrive { Some(clock::now() + ARRIVAL_MAX) } else { earlier };
        if let Some(until) = until {
            words.push(Word { claim: claim.clone(), payload: payload.to_vec(), until });
        }
    }

    /// Stops resending for a claim that leaves. Returns whether it was tracked: an update may then
    /// be in flight, so its ID must not be reused.
    pub(crate) fn forget(&self, claim: &Claim) -> bool {
        let mut words = self.lock();
        let count = words.len();
        words.retain(|word| word.claim.id != claim.id);
        words.len() < count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Resends all tracked payloads.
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

    /// Handles the result of a resend. Returns a newer update that the resend may have overwritten.
    ///
    /// `was_there` says whether the claim still existed. It is `None` after an error, which the
    /// next renewal retries.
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
        // The old update was in flight when the new one was sent.
        let newer = words.after(&old, Some(true)).expect("the newer payload is resent");
        assert_eq!(newer.payload, b"new");
        assert!(words.after(&newer, Some(true)).is_none());
        assert!(!words.is_empty(), "an earlier update may still arrive");
        assert!(words.after(&newer, Some(false)).is_none());
        assert!(words.is_empty(), "the claim was removed");
    }
}
