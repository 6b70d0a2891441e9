//! What is not certain about the places that hang on a lease, and is put right as it is renewed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use crate::clock;
use crate::engine::{Claim, Engine};
use crate::words::Words;

/// What may still arrive, and is put right with each renewal.
#[derive(Clone, Debug, Default)]
pub(crate) struct LooseEnds {
    /// Claims that may have a place of which nobody knows.
    abandoned: Arc<Abandoned>,
    departed: Arc<Mutex<Departed>>,
    held: Arc<Held>,
    words: Arc<Words>,
}

impl LooseEnds {
    /// From now on this claim is given up with each renewal: for as long as a request for its place
    /// `may_arrive`, and otherwise until the engine has taken note.
    pub(crate) fn abandon(&self, claim: &Arc<Claim>, may_arrive: bool) {
        let until = if may_arrive { clock::now() + ARRIVAL_MAX } else { Duration::ZERO };
        self.abandoned.lock().push((claim.clone(), until));
    }

    /// From now on it is noted there if the place of a claim turns out to be gone.
    pub(crate) fn note_holder(&self, claim: &Arc<Claim>, is_removed: &Arc<AtomicBool>) {
        self.held.note(claim, is_removed);
    }

    /// What the places say.
    pub(crate) fn words(&self) -> &Words {
        &self.words
    }

    /// So many have left in the time by which the next server may be behind, at most.
    const DEPARTED_MAX: usize = 1024;

    /// A claim has left its place.
    pub(crate) fn note_departure(&self, claim: &Arc<Claim>) {
        let recent = &mut self.departed().recent;
        if recent.len() == Self::DEPARTED_MAX {
            recent.pop_front();
        }
        recent.push_back(claim.clone());
    }

    fn departed(&self) -> MutexGuard<'_, Departed> {
        self.departed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The lease was renewed, perhaps after the server was away.
    pub(crate) fn tie(&self, engine: &Arc<dyn Engine>, was_away: bool) {
        let mut departed = self.departed();
        let former = std::mem::take(&mut departed.recent);
        let former = std::mem::replace(&mut departed.former, former);
        if was_away {
            let last = std::mem::take(&mut departed.former);
            let again = former.into_iter().chain(last).map(|claim| (claim, Duration::ZERO));
            self.abandoned.lock().extend(again);
        }
        drop(departed);
        if was_away {
            tokio::spawn(self.held.clone().look_after(engine.clone()));
        }
        if !self.abandoned.lock().is_empty() {
            tokio::spawn(self.abandoned.clone().give_up(engine.clone()));
        }
        if !self.words.is_empty() {
            tokio::spawn(self.words.clone().repeat(engine.clone()));
        }
    }
}

/// What is held, each with where it is noted that its place is gone. A server that was replaced by
/// one that is behind may know the lease and not the place.
#[derive(Debug, Default)]
struct Held {
    all: Mutex<Vec<(Arc<Claim>, Weak<AtomicBool>)>>,
    looking: tokio::sync::Mutex<()>,
}

impl Held {
    fn lock(&self) -> MutexGuard<'_, Vec<(Arc<Claim>, Weak<AtomicBool>)>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, claim: &Arc<Claim>, is_removed: &Arc<AtomicBool>) {
        let mut held = self.lock();
        if held.len() == held.capacity() {
            held.retain(|(_, is_removed)| is_removed.strong_count() > 0);
        }
        held.push((claim.clone(), Arc::downgrade(is_removed)));
    }

    /// Looks whether all of it is still there.
    async fn look_after(self: Arc<Self>, engine: Arc<dyn Engine>) {
        // One at a time, for a server that is slow.
        let Ok(_looking) = self.looking.try_lock() else { return };
        let all = self.lock().clone();
        for (claim, is_removed) in all {
            if let Some(is_removed) = is_removed.upgrade()
                && let Ok(None) = engine.look(&claim).await
            {
                is_removed.store(true, Ordering::Relaxed);
            }
        }
    }
}

/// The last claims that have left, for a server that is replaced by one that did not hear of that:
/// it still has their places, behind which others would wait for as long as the lease is renewed.
#[derive(Debug, Default)]
struct Departed {
    /// Since the last renewal.
    recent: VecDeque<Arc<Claim>>,
    /// Between that and the one before.
    former: VecDeque<Arc<Claim>>,
}

/// Claims that are given up with each renewal, each with the time until which a request for its
/// place may still arrive. Where none can, once is enough.
#[derive(Debug, Default)]
struct Abandoned {
    claims: Mutex<Vec<(Arc<Claim>, Duration)>>,
    leaving: tokio::sync::Mutex<()>,
}

/// No network and no system holds a request back for longer than this.
pub(crate) const ARRIVAL_MAX: Duration = Duration::from_secs(900);

impl Abandoned {
    fn lock(&self) -> MutexGuard<'_, Vec<(Arc<Claim>, Duration)>> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives places up that nobody has, or that may have come into being after their owner left.
    async fn give_up(self: Arc<Self>, engine: Arc<dyn Engine>) {
        // One at a time, for a server that is slow.
        let Ok(_leaving) = self.leaving.try_lock() else { return };
        let claims = self.lock().clone();
        for (claim, _) in claims {
            match engine.leave(&claim).await {
                Ok(_) => {
                    let now = clock::now();
                    self.lock().retain(|(it, until)| *until > now || it.id != claim.id);
                }
                Err(error) => tracing::debug!(%error, "failed to remove an abandoned claim"),
            }
        }
    }
}
