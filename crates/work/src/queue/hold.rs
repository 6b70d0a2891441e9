//! The lease of one message, as far as this process can be sure of it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_client::term::Term;
use althing_engine_api::clock;
use althing_engine_api::sync::Mutex;
use tokio::sync::Notify;

/// A message counts as lost some time before its lease ends, as a lock does.
#[derive(Debug)]
pub(crate) struct MessageLease {
    /// `None` once the engine has reported the loss.
    term: Mutex<Option<Term>>,
    /// Whether a renewal came too late. The holder may have stopped, so the loss is final.
    has_lapsed: AtomicBool,
    ended: Notify,
}

impl MessageLease {
    pub(super) fn new(term: Term) -> Self {
        Self { term: Mutex::new(Some(term)), has_lapsed: false.into(), ended: Notify::new() }
    }

    /// Applies the engine's answer to a renewal: the new term, or `None` for a loss.
    pub(super) fn apply_renewal(&self, term: Option<Term>) {
        let mut current = self.term.lock();
        let is_late = current.is_none_or(|current| clock::now() >= current.stop_at());
        self.has_lapsed.fetch_or(is_late, Ordering::Relaxed);
        *current = term;
        if term.is_none() {
            self.ended.notify_waiters();
        }
    }

    pub(super) fn needs_renewal(&self, now: Duration) -> bool {
        self.term.lock().is_some_and(|term| term.renew_at() < now)
    }

    /// Returns the reading of [`clock::now`] until which the engine accepts an outcome.
    pub(super) fn ends_at(&self) -> Duration {
        self.term.lock().map_or(Duration::ZERO, |term| term.ends_at())
    }

    /// Returns how long work may still clean up after the loss.
    pub(super) fn grace(&self) -> Duration {
        self.term.lock().map_or(Duration::ZERO, |term| term.kill_at().saturating_sub(clock::now()))
    }

    pub(crate) fn is_valid(&self) -> bool {
        clock::now() < self.stop_at()
    }

    pub(super) async fn wait_until_lost(&self) {
        loop {
            let ended = self.ended.notified();
            if !self.is_valid() {
                return;
            }
            tokio::select! {
                () = ended => {}
                () = clock::wait_until(self.stop_at()) => {}
            }
        }
    }

    fn stop_at(&self) -> Duration {
        let term = self.term.lock().filter(|_| !self.has_lapsed.load(Ordering::Relaxed));
        term.map_or(Duration::ZERO, |term| term.stop_at())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_message_is_lost_before_its_lease_ends() {
        // Three quarters of the lease have passed.
        let now = clock::now();
        let lease = clock::now().min(Duration::from_secs(8));
        let hold = MessageLease::new(Term::new(now - lease * 3 / 4, lease));
        assert!(hold.ends_at() > now && !hold.is_valid());
        assert_eq!(hold.wait_until_lost().now_or_never(), Some(()));
        hold.apply_renewal(Some(Term::new(now, lease)));
        assert!(!hold.is_valid(), "a late renewal does not undo the loss");
    }
}
