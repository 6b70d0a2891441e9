//! Repairs the effects of delayed requests and server failovers after each lease renewal.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use crate::clock;
use crate::engine::{Claim, Engine};
use crate::words::Words;

/// Tracks the claims of one lease whose state on the server is uncertain.
#[derive(Clone, Debug, Default)]
pub(crate) struct LooseEnds {
    /// Claims without an owner that may still be in a queue.
    abandoned: Arc<Abandoned>,
    departed: Arc<Mutex<Departed>>,
    held: Arc<Held>,
    words: Arc<Words>,
}

impl LooseEnds {
    /// Removes this claim after each renewal until the engine confirms. If an `enter` request
    /// `may_arrive` late, the removals continue for [`REQUEST_DELAY_MAX`].
    pub(crate) fn abandon(&self, claim: &Arc<Claim>, may_arrive: bool) {
        let until = if may_arrive { clock::now() + ARRIVAL_MAX } else { Duration::ZERO };
        self.abandoned.lock().push((claim.clone(), until));
    }

    /// Registers an admitted claim. Sets `is_removed` if a check after an outage finds it missing.
    pub(crate) fn note_holder(&self, claim: &Arc<Claim>, is_removed: &Arc<AtomicBool>) {
        self.held.note(claim, is_removed);
    }

    pub(crate) fn words(&self) -> &Words {
        &self.words
    }

    /// Maximum number of released claims remembered per renewal interval.
    const DEPARTED_MAX: usize = 1024;

    /// Remembers a released claim, to remove it again after a failover.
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

    /// Starts the pending repairs. `had_outage` means that the server may have changed since the
    /// previous renewal.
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

/// Admitted claims, each with its `is_removed` flag. A lagging failover server may know the lease
/// but not the claim.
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

    /// Looks up every claim and flags the missing ones as removed.
    async fn look_after(self: Arc<Self>, engine: Arc<dyn Engine>) {
        // Run one check at a time, so that checks do not pile up on a slow server.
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

/// Recently released claims. A lagging failover server may still have them, and they would block
/// waiters for as long as the lease is renewed.
#[derive(Debug, Default)]
struct Departed {
    /// Released since the last renewal.
    recent: VecDeque<Arc<Claim>>,
    /// Released in the renewal interval before that.
    former: VecDeque<Arc<Claim>>,
}

/// Claims to remove after each renewal, each with the time until which a delayed `enter` request
/// can recreate it. After that time, one confirmed removal is enough.
#[derive(Debug, Default)]
struct Abandoned {
    claims: Mutex<Vec<(Arc<Claim>, Duration)>>,
    leaving: tokio::sync::Mutex<()>,
}

/// The assumed maximum time that a network or server delays a request.
pub(crate) const ARRIVAL_MAX: Duration = Duration::from_secs(900);

impl Abandoned {
    fn lock(&self) -> MutexGuard<'_, Vec<(Arc<Claim>, Duration)>> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes all abandoned claims from the engine, and forgets those that cannot reappear.
    async fn give_up(self: Arc<Self>, engine: Arc<dyn Engine>) {
        // Run one pass at a time, so that passes do not pile up on a slow server.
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
