//! Wakes the tasks of this process that wait for a database change.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::{Backoff, ChangeWaiter, Topic};
use crate::engine::{Kind, Resource, Token};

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
    is_told: bool,
}

impl State {
    /// Returns the ID of the waiter that polls on behalf of a waiter blocked by these members.
    fn first_with(&self, line: &Resource, places: &[Token]) -> Option<u64> {
        let asks_for_all = |others: &[Token]| {
            // If waiters are admitted in order, whatever blocks the first blocks all. Otherwise
            // only waiters with the same nearest blocker share a poller: a reader may be admitted
            // before an earlier writer, and a holder may be watching its own claim.
            let has_turns = matches!(line.kind(), Kind::Lock | Kind::Election) || places.len() > 1;
            others.len() == places.len() && (has_turns || others.first() == places.first())
        };
        let place = |(number, (topic, _)): (&u64, &(Topic, _))| match topic {
            Topic::Removal(it, others) if it == line && asks_for_all(others) => {
                Some((*others.first()?, *number))
            }
            _ => None,
        };
        self.waiting.iter().filter_map(place).min().map(|(_, number)| number)
    }

    fn wake(&self, is_concerned: impl Fn(&Topic) -> bool) {
        let concerned = self.waiting.values().filter(|(topic, _)| is_concerned(topic));
        concerned.for_each(|(_, news)| news.notify_one());
    }

    /// Returns whether this waiter is woken without polling, by notifications or by another waiter.
    fn is_told(&self, number: u64) -> bool {
        let relies_on_another = || match self.waiting.get(&number) {
            Some((Topic::Removal(line, places), _)) => {
                self.first_with(line, places).is_some_and(|first| first != number)
            }
            _ => false,
        };
        self.is_told || relies_on_another()
    }
}

/// One waiter's registration. Dropping it hands the polling to the next waiter.
#[derive(Debug)]
pub(crate) struct Subscription {
    subscriptions: Arc<Subscriptions>,
    number: u64,
    news: Arc<Notify>,
    /// The polling interval, used while no notifications arrive.
    pause: Backoff,
    /// Whether the awaited change has happened.
    has_ended: bool,
}

impl Subscriptions {
    /// Registers a waiter for `topic`.
    pub(crate) fn subscribe(self: &Arc<Self>, topic: Topic, pause: Backoff) -> Subscription {
        let news = Arc::new(Notify::new());
        let mut state = self.state();
        state.last += 1;
        let number = state.last;
        state.waiting.insert(number, (topic, news.clone()));
        Subscription { subscriptions: self.clone(), number, news, pause, has_ended: false }
    }

    /// Wakes the waiters whose topic matches.
    pub(crate) fn wake(&self, is_concerned: impl Fn(&Topic) -> bool) {
        self.state().wake(is_concerned);
    }

    /// Records whether notifications arrive. Wakes all waiters, because they may have missed a
    /// change.
    pub(crate) fn set_push_enabled(&self, is_told: bool) {
        self.state().is_told = is_told;
        self.wake(|_| true);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().waiting.is_empty()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ChangeWaiter for Subscription {
    async fn next(&mut self, at_most: Duration) {
        /// Maximum wait for a notification before polling anyway.
        const NET: Duration = Duration::from_secs(5);
        let is_told = self.subscriptions.state().is_told(self.number);
        let pause =
            if is_told { NET.mul_f64(rand::random_range(0.5..1.0)) } else { self.pause.length() };
        // A timeout also leads to a new query.
        let _ = tokio::time::timeout(pause.min(at_most), self.news.notified()).await;
    }

    fn has_before_it(&mut self, count: u32) {
        self.pause.has_before_it(count);
    }

    fn ends(&mut self) {
        self.has_ended = true;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.subscriptions.state();
        let was_relied_on = !state.is_told(self.number);
        let gone = state.waiting.remove(&self.number);
        let Some((Topic::Removal(line, places), _)) = gone.filter(|_| was_relied_on) else {
            return;
        };
        if self.has_ended {
            // Wake all waiters with the same blocker, such as the readers behind one writer.
            state.wake(|topic| match topic {
                Topic::Removal(it, others) => *it == line && others.first() == places.first(),
                _ => false,
            });
        }
        if let Some(next) = state.first_with(&line, &places) {
            state.waiting[&next].1.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn subscribe(subscriptions: &Arc<Subscriptions>, kind: Kind, places: &[u64]) -> Subscription {
        let line = Resource::new(kind, "line").expect("a name");
        let places = places.iter().map(|place| Token::new(*place).expect("a token"));
        let pause = Backoff::new(Duration::from_millis(1), Duration::from_millis(1));
        subscriptions.subscribe(Topic::Removal(line, places.collect()), pause)
    }

    #[tokio::test]
    async fn who_waits_behind_another_is_told_when_that_one_has_its_turn() {
        let subscriptions = Arc::default();
        for (kind, before, behind, takes_turns) in [
            (Kind::Lock, &[1][..], &[2][..], true),
            (Kind::Semaphore, &[2, 1], &[3, 2], true),
            // A waiter that assumes more permits may be admitted first.
            (Kind::Semaphore, &[1], &[3, 2], false),
            // So may a reader, when the writer ahead of it leaves.
            (Kind::ReadWriteLock, &[1], &[2], false),
        ] {
            // The order of subscribing does not matter.
            let mut second = subscribe(&subscriptions, kind, behind);
            let mut first = subscribe(&subscriptions, kind, before);
            let mut waiting = Box::pin(second.next(Duration::MAX));
            let asking = async {
                for _ in 0..20 {
                    first.next(Duration::MAX).await;
                }
            };
            let was_first = tokio::select! {
                () = &mut waiting => false,
                () = asking => true,
            };
            assert_eq!(was_first, takes_turns, "{kind}: {behind:?}");
            drop(first);
            if was_first {
                let told = tokio::time::timeout(Duration::from_secs(2), waiting).await;
                told.expect("the second waiter takes over the polling");
            }
        }
    }

    #[tokio::test]
    async fn readers_behind_one_writer_are_told_together_when_it_is_gone() {
        let subscriptions = Arc::default();
        let reader = || subscribe(&subscriptions, Kind::ReadWriteLock, &[1]);
        let (gives_up, mut is_in, second, third) = (reader(), reader(), reader(), reader());
        let told = || [&second, &third].map(|reader| reader.news.notified().now_or_never());
        drop(gives_up);
        assert_eq!(told(), [None, None], "only the next waiter is woken, to poll");
        assert_eq!(is_in.news.notified().now_or_never(), Some(()));
        is_in.ends();
        drop(is_in);
        assert_eq!(told(), [Some(()), Some(())]);
    }
}
