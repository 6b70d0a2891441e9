use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::{Backoff, ChangeWaiter, Topic};
use crate::engine::{Kind, Resource, Token};

/// Who waits for what in this process.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    waiting: BTreeMap<u64, (Topic, Arc<Notify>)>,
    /// Whether somebody tells them what happens.
    is_told: bool,
}

impl State {
    /// The one that asks, of those who wait for places of a line to go as somebody does who waits
    /// for these.
    fn first_with(&self, line: &Resource, places: &[Token]) -> Option<u64> {
        let asks_for_all = |others: &[Token]| {
            // Where one after the other has its turn, what is in the way of the first is in the way
            // of all. A reader's turn may come before that of a writer who came first, though, and
            // whoever watches their own place waits for no turn at all.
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

    /// Whether news come to this one without a question.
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

/// Somebody who waits.
#[derive(Debug)]
pub(crate) struct Subscription {
    subscriptions: Arc<Subscriptions>,
    number: u64,
    news: Arc<Notify>,
    /// Between two questions, while nobody tells anything.
    pause: Backoff,
    /// Whether it was told that what it waits for has happened.
    has_ended: bool,
}

impl Subscriptions {
    /// Begins to wait.
    pub(crate) fn subscribe(self: &Arc<Self>, topic: Topic, pause: Backoff) -> Subscription {
        let news = Arc::new(Notify::new());
        let mut state = self.state();
        state.last += 1;
        let number = state.last;
        state.waiting.insert(number, (topic, news.clone()));
        Subscription { subscriptions: self.clone(), number, news, pause, has_ended: false }
    }

    /// Wakes whom something concerns.
    pub(crate) fn wake(&self, is_concerned: impl Fn(&Topic) -> bool) {
        self.state().wake(is_concerned);
    }

    /// From now on what happens is told, or not. All are woken, for nobody knows what was missed.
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
        /// How long whoever is told waits at most before asking all the same.
        const NET: Duration = Duration::from_secs(5);
        let is_told = self.subscriptions.state().is_told(self.number);
        let pause =
            if is_told { NET.mul_f64(rand::random_range(0.5..1.0)) } else { self.pause.length() };
        // That nothing came in time is as good.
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
            // So it has for all who wait for the same, such as the readers behind one writer.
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
            // Who believes that there can be more holders may have its turn first.
            (Kind::Semaphore, &[1], &[3, 2], false),
            // As may a reader, when the writer before it goes away.
            (Kind::ReadWriteLock, &[1], &[2], false),
        ] {
            // In whichever order they came to wait.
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
                told.expect("nobody is before it any more");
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
        assert_eq!(told(), [None, None], "one of them is to ask");
        assert_eq!(is_in.news.notified().now_or_never(), Some(()));
        is_in.ends();
        drop(is_in);
        assert_eq!(told(), [Some(()), Some(())]);
    }
}
