//! Wakes the tasks of this process that wait for a database change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{Kind, Resource, Token};
use althing_engine_api::sync::Mutex;
use tokio::sync::Notify;

use super::{ChangeWaiter, Polling, Topic};

/// Maximum wait for a notification before polling anyway.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same for a watch of keys, of which each worker keeps several all day.
const KEYS_FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The waiters of this process and the changes that they wait for.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    waiting: BTreeMap<u64, (Topic, Arc<Notify>)>,
    /// Whether change notifications currently arrive, so that waiters need not poll.
    is_notified: bool,
}

impl State {
    /// Returns the ID of the waiter that polls on behalf of a waiter blocked by these members.
    fn poller_for(&self, resource: &Resource, members: &[Token]) -> Option<u64> {
        let can_poll_for_it = |others: &[Token]| {
            // If waiters are admitted in order, whatever blocks the first blocks all. Otherwise
            // only waiters with the same nearest blocker share a poller: a reader may be admitted
            // before an earlier writer, and a holder may be watching its own claim.
            let is_admitted_in_order =
                matches!(resource.kind(), Kind::Lock | Kind::Election) || members.len() > 1;
            others.len() == members.len()
                && (is_admitted_in_order || others.first() == members.first())
        };
        let member = |(number, (topic, _)): (&u64, &(Topic, _))| match topic {
            Topic::Removal(it, others) if it == resource && can_poll_for_it(others) => {
                Some((*others.first()?, *number))
            }
            _ => None,
        };
        self.waiting.iter().filter_map(member).min().map(|(_, number)| number)
    }

    fn wake(&self, is_concerned: impl Fn(&Topic) -> bool) {
        let concerned = self.waiting.values().filter(|(topic, _)| is_concerned(topic));
        concerned.for_each(|(_, waiter)| waiter.notify_one());
    }

    /// Returns whether this waiter is woken without polling, by notifications or by another waiter.
    fn is_woken_without_polling(&self, number: u64) -> bool {
        let relies_on_another = || match self.waiting.get(&number) {
            Some((Topic::Removal(resource, members), _)) => {
                self.poller_for(resource, members).is_some_and(|first| first != number)
            }
            _ => false,
        };
        self.is_notified || relies_on_another()
    }
}

/// One waiter's registration. Dropping it hands the polling to the next waiter.
#[derive(Debug)]
pub(crate) struct Subscription {
    subscriptions: Arc<Subscriptions>,
    number: u64,
    waiter: Arc<Notify>,
    /// The polling interval, used while no notifications arrive.
    polling: Polling,
    fallback_interval: Duration,
    /// Whether the awaited change has happened.
    is_complete: bool,
}

impl Subscriptions {
    /// Registers a waiter for `topic`.
    pub(crate) fn subscribe(self: &Arc<Self>, topic: Topic, polling: Polling) -> Subscription {
        let fallback_interval = match topic {
            Topic::Keys(_) => KEYS_FALLBACK_POLL_INTERVAL,
            _ => FALLBACK_POLL_INTERVAL,
        };

        let waiter = Arc::new(Notify::new());
        let mut state = self.state.lock();
        state.last += 1;
        let number = state.last;
        state.waiting.insert(number, (topic, waiter.clone()));

        let subscriptions = self.clone();
        Subscription {
            subscriptions,
            number,
            waiter,
            polling,
            fallback_interval,
            is_complete: false,
        }
    }

    /// Wakes the waiters whose topic matches.
    pub(crate) fn wake(&self, is_concerned: impl Fn(&Topic) -> bool) {
        self.state.lock().wake(is_concerned);
    }

    /// Records whether notifications arrive. Wakes all waiters, because they may have missed a
    /// change.
    pub(crate) fn set_push_enabled(&self, is_notified: bool) {
        let was_notified = std::mem::replace(&mut self.state.lock().is_notified, is_notified);
        self.wake(|_| was_notified || is_notified);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().waiting.is_empty()
    }
}

impl Subscription {
    /// Returns whether changes by other processes wake this waiter.
    pub(crate) fn is_notified(&self) -> bool {
        self.subscriptions.state.lock().is_notified
    }

    /// Waits for a wake-up. Returns immediately if there was one since the last call.
    pub(crate) async fn woken(&self) {
        self.waiter.notified().await;
    }
}

impl ChangeWaiter for Subscription {
    async fn wait(&mut self, at_most: Duration) {
        let is_notified = self.subscriptions.state.lock().is_woken_without_polling(self.number);
        let interval = if is_notified {
            self.fallback_interval.mul_f64(rand::random_range(0.5..1.0))
        } else {
            self.polling.next_interval()
        };
        // A timeout also leads to a new query.
        let _ = tokio::time::timeout(interval.min(at_most), self.waiter.notified()).await;
    }

    fn set_members_ahead(&mut self, count: u32) {
        self.polling.set_members_ahead(count);
    }

    fn mark_change_seen(&mut self) {
        self.is_complete = true;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.subscriptions.state.lock();
        let was_relied_on = !state.is_woken_without_polling(self.number);
        let gone = state.waiting.remove(&self.number);
        let Some((Topic::Removal(resource, members), _)) = gone.filter(|_| was_relied_on) else {
            return;
        };
        if self.is_complete {
            // Wake all waiters with the same blocker, such as the readers behind one writer.
            state.wake(|topic| match topic {
                Topic::Removal(it, others) => *it == resource && others.first() == members.first(),
                _ => false,
            });
        }
        if let Some(next) = state.poller_for(&resource, &members) {
            state.waiting[&next].1.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn subscribe(subscriptions: &Arc<Subscriptions>, kind: Kind, members: &[u64]) -> Subscription {
        let resource = Resource::new(kind, "line").expect("a name");
        let members = members.iter().map(|member| Token::new(*member).expect("a token"));
        let polling = Polling::new(Duration::from_millis(1), Duration::from_millis(1));
        subscriptions.subscribe(Topic::Removal(resource, members.collect()), polling)
    }

    #[tokio::test]
    async fn a_later_waiter_takes_over_polling_from_the_first() {
        let subscriptions = Arc::default();
        for (kind, ahead, behind, takes_turns) in [
            (Kind::Lock, &[1][..], &[2][..], true),
            (Kind::Semaphore, &[2, 1], &[3, 2], true),
            // A waiter that assumes more permits may be admitted first.
            (Kind::Semaphore, &[1], &[3, 2], false),
            // So may a reader, when the writer ahead of it leaves.
            (Kind::ReadWriteLock, &[1], &[2], false),
        ] {
            // The order of subscribing does not matter.
            let mut second = subscribe(&subscriptions, kind, behind);
            let mut first = subscribe(&subscriptions, kind, ahead);
            let mut waiting = Box::pin(second.wait(Duration::MAX));
            let polling = async {
                for _ in 0..20 {
                    first.wait(Duration::MAX).await;
                }
            };
            let was_first = tokio::select! {
                () = &mut waiting => false,
                () = polling => true,
            };
            assert_eq!(was_first, takes_turns, "{kind}: {behind:?}");
            drop(first);
            if was_first {
                let woken = tokio::time::timeout(Duration::from_secs(2), waiting).await;
                woken.expect("the second waiter takes over the polling");
            }
        }
    }

    #[tokio::test]
    async fn readers_behind_one_writer_wake_together() {
        let subscriptions = Arc::default();
        let reader = || subscribe(&subscriptions, Kind::ReadWriteLock, &[1]);
        let gives_up = reader();
        let mut is_in = reader();
        let second = reader();
        let third = reader();
        let woken = || [&second, &third].map(|reader| reader.waiter.notified().now_or_never());
        drop(gives_up);
        assert_eq!(woken(), [None, None], "only the next waiter is woken, to poll");
        assert_eq!(is_in.waiter.notified().now_or_never(), Some(()));
        is_in.mark_change_seen();
        drop(is_in);
        assert_eq!(woken(), [Some(()), Some(())]);
    }
}
