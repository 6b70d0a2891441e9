//! Renews the leases of a consumer's messages.

use std::sync::{Arc, Once};
use std::time::Duration;

use althing_client::logging;
use althing_client::term::Term;
use althing_engine_api::clock;
use althing_engine_api::support::planted::{Bug, planted};
use tokio::sync::Mutex;

use super::engine::{BATCH_MESSAGES_MAX, Claimed, Subscription};
use super::inventory::ConsumerState;

/// Makes the renewals of one subscription, which allows one at a time.
pub(super) struct Renewer {
    inventory: Arc<ConsumerState>,
    engine: Mutex<Arc<dyn Subscription>>,
    slowness_warning: Once,
}

impl Renewer {
    pub(super) fn new(inventory: Arc<ConsumerState>, engine: Arc<dyn Subscription>) -> Self {
        Self { inventory, engine: Mutex::new(engine), slowness_warning: Once::new() }
    }

    /// Renews each lease after a quarter of its time, so short work needs no renewal.
    pub(super) async fn renew_due(&self) {
        self.renew_due_and_claimed(&[]).await;
    }

    /// Returns the term with which the work on `claimed` starts. A slow claim is renewed first,
    /// because work that starts with the rest of a lease can lose it, which costs an attempt.
    pub(super) async fn renew_if_claim_slow(&self, claimed: &[Claimed], term: Term) -> Term {
        if claimed.is_empty() || clock::now() <= term.renew_at() {
            return term;
        }

        self.slowness_warning.call_once(|| {
            logging::warn!(
                queue = %self.inventory.name,
                lease = ?self.inventory.settings.lease,
                "a claim took over a quarter of its lease; if the engine stays this slow, use a \
                 longer lease, or attempts can be lost"
            );
        });
        self.renew_due_and_claimed(claimed).await.unwrap_or(term)
    }

    /// Returns the new term of `claimed`, or `None` if the engine has not answered for all of them.
    async fn renew_due_and_claimed(&self, claimed: &[Claimed]) -> Option<Term> {
        let engine = self.engine.lock().await;
        let lease = self.inventory.settings.lease;
        let now = clock::now();

        let mut due: Vec<_> = self.inventory.update_without_waking(|state| {
            let due = state.holds.iter().filter(|(_, hold)| hold.needs_renewal(now));
            due.map(|(receipt, hold)| (*receipt, Some(hold.clone()))).collect()
        });
        due.extend(claimed.iter().map(|claimed| (claimed.receipt, None)));

        let mut claimed_kept = Vec::new();
        for batch in due.chunks(BATCH_MESSAGES_MAX) {
            let receipts: Vec<_> = batch.iter().map(|(receipt, _)| *receipt).collect();
            let term = Term::new(clock::now(), lease);
            let kept = engine.renew(&receipts).await.unwrap_or_else(|error| {
                logging::debug!(%error, "cannot renew the leases of messages");
                if planted(Bug::FailedRenewalCounts) {
                    return vec![true; receipts.len()];
                }
                Vec::new()
            });
            for ((_, hold), is_kept) in batch.iter().zip(kept) {
                match hold {
                    Some(hold) => hold.apply_renewal(is_kept.then_some(term)),
                    None => claimed_kept.push(is_kept),
                }
            }
        }

        if claimed_kept.contains(&false) {
            // An expired term sends the whole claim back, at no cost in attempts.
            return Some(Term::new(Duration::ZERO, Duration::ZERO));
        }
        (claimed_kept.len() == claimed.len()).then(|| Term::new(now, lease))
    }
}

#[cfg(test)]
mod tests {
    use althing_client::Client;
    use althing_engine_api::Error;

    use super::*;
    use crate::queue::engine::{ConsumerSettings, Outcome};
    use crate::queue::rules::ConsumerRules;

    #[tokio::test]
    async fn only_a_slow_claim_that_is_still_held_gets_a_new_term() -> Result<(), Error> {
        let client = Client::with_engine(althing_engines_memory::private_memory());
        let queue = crate::queue::Queue::new(&client, "slow");
        queue.send_all(["a", "b"]).await?;
        let (queues, name) = queue.open().await?;
        let lease = Duration::from_secs(3600);
        let settings =
            ConsumerSettings { lease, attempts_max: 1, prefetch_max: 2, retention: lease };
        let engine = queues.subscribe(name, &settings).await?;
        let guarantees = queues.guarantees().clone();
        let inventory =
            ConsumerState::new(name.clone(), settings, ConsumerRules::default(), false, guarantees);
        let renewer = Renewer::new(Arc::new(inventory), engine.clone());

        let fresh = Term::new(clock::now(), lease);
        let used_up = Term::new(Duration::ZERO, Duration::ZERO);
        let claimed = engine.claim(2, Duration::ZERO).await?;
        assert_eq!(renewer.renew_if_claim_slow(&claimed, fresh).await, fresh);
        assert!(renewer.renew_if_claim_slow(&claimed, used_up).await.ends_at() >= fresh.ends_at());
        engine.settle(&[(claimed[1].receipt, Outcome::Release)]).await?;
        assert_eq!(renewer.renew_if_claim_slow(&claimed, used_up).await, used_up);
        let half_used = Term::new(Duration::ZERO, clock::now() * 2);
        assert!(renewer.renew_if_claim_slow(&claimed, half_used).await.stop_at() <= clock::now());
        Ok(())
    }
}
