//! The [line](althing_engine_api::support::line) of idle consumers, without any stored state.
//!
//! PostgreSQL delivers all notifications to all listeners in one order. So each consumer can follow
//! who has joined the line after it, and knows whether a call is meant for it. These are the
//! payloads:
//!
//! | Payload | Meaning |
//! |---|---|
//! | `+COUNT queue/QUEUE` | That many consumers of each group are called. Older ones all wake. |
//! | `+COUNT line/GROUP` | That many consumers of one group are called. |
//! | `^ID line/GROUP` | A consumer joins at the front. |
//! | `-ID line/GROUP` | A consumer leaves. |
//!
//! A crashed consumer stays in the line until it is called. So those behind it look too, a little
//! later.

use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_engine_api::queue::GroupName;
use althing_engine_api::support::idle::{SAFETY_POLL, SECOND_LOOK};
use althing_engine_api::sync::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The factor by which each further consumer looks later after a call for another.
const LATENESS_GROWTH: u32 = 8;
/// The number of consumers that are called for messages that nobody has counted. Each of them that
/// gets a message calls as many.
const FAN_OUT: usize = 2;
/// The most consumers that one knows before itself.
const AHEAD_MAX: usize = 10_000;

/// Returns the payload that calls `count` consumers of each group of a queue.
pub(super) fn call(queue: &str, count: usize) -> String {
    format!("+{count} queue/{queue}")
}

/// The consumers of one client.
#[derive(Debug, Default)]
pub(super) struct Places(Mutex<Vec<Weak<Place>>>);

/// One consumer's view of the line of its group.
#[derive(Debug)]
pub(super) struct Place {
    id: u64,
    /// The subjects of the notifications about its queue and about its group.
    subjects: [String; 2],
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    standing: Standing,
    /// A consumer that is alone joins only once.
    has_joined: bool,
    has_rivals: bool,
    /// Whether it has waited since its last claim.
    has_waited: bool,
    /// Whether a call has come since that wait began.
    is_called: bool,
    /// Whether a call has come that no wait has reported.
    must_wake: bool,
    /// When it checks that another consumer has answered a call.
    look_at: Option<Instant>,
}

#[derive(Debug, Default)]
enum Standing {
    /// Every call wakes it.
    #[default]
    Outside,
    /// The same, until it hears itself join.
    Joining,
    /// Has those that have joined later. The last is at the front.
    Behind(Vec<u64>),
}

impl Places {
    pub(super) fn add(&self, group: &GroupName) -> Arc<Place> {
        let place = Arc::new(Place {
            id: rand::random(),
            subjects: [format!("queue/{}", group.queue()), format!("line/{group}")],
            state: Mutex::default(),
            changed: Notify::new(),
        });

        let mut places = self.0.lock();
        places.retain(|known| known.strong_count() > 0);
        places.push(Arc::downgrade(&place));
        place
    }

    pub(super) fn hear(&self, payload: &str) {
        self.apply(payload, |place, state, signal| match signal {
            ('+', count) => state.hear_call(count as usize),
            ('^', id) => state.hear_join(id, place.id),
            ('-', id) => state.hear_leave(id),
            _ => {}
        });
    }

    /// Wakes those for whom a call of this process is meant, before the server has sent it back.
    pub(super) fn anticipate(&self, payload: &str) {
        self.apply(payload, |_, state, signal| {
            if matches!(signal, ('+', count) if (state.rank() as u64) < count) {
                (state.is_called, state.must_wake) = (true, true);
            }
        });
    }

    /// Call it if notifications may have been lost.
    pub(super) fn forget(&self) {
        for place in self.0.lock().iter().filter_map(Weak::upgrade) {
            let mut state = place.state.lock();
            (state.standing, state.has_joined) = (Standing::Outside, false);
        }
    }

    fn apply(&self, payload: &str, change: impl Fn(&Place, &mut State, (char, u64))) {
        let (signal, subject) = payload.split_once(' ').unwrap_or_default();
        let mut characters = signal.chars();
        let Some(signal) = characters.next().zip(characters.as_str().parse().ok()) else { return };

        let places = self.0.lock();
        let is_concerned = |place: &Arc<Place>| place.subjects.iter().any(|own| own == subject);
        for place in places.iter().filter_map(Weak::upgrade).filter(is_concerned) {
            let mut state = place.state.lock();
            let look_at = state.look_at;
            change(&place, &mut state, signal);
            if state.must_wake || state.look_at != look_at {
                place.changed.notify_one();
            }
        }
    }
}

impl Place {
    /// Returns the number of consumers that are called before this one.
    pub(super) fn rank(&self) -> usize {
        self.state.lock().rank()
    }

    /// Returns the payload to send if it must join the line.
    pub(super) fn start_waiting(&self, is_notified: bool) -> Option<String> {
        let mut state = self.state.lock();
        (state.has_waited, state.is_called) = (is_notified, state.must_wake);

        let is_needed = is_notified && (state.has_rivals || !state.has_joined);
        if !is_needed || !matches!(state.standing, Standing::Outside) {
            return None;
        }
        (state.standing, state.has_joined) = (Standing::Joining, true);
        Some(self.payload('^', self.id))
    }

    /// Waits until it should claim. Returns whether it was called.
    pub(super) async fn wait(&self) -> bool {
        loop {
            let (must_wake, look_at) = {
                let mut state = self.state.lock();
                (std::mem::take(&mut state.must_wake), state.look_at)
            };
            match look_at {
                _ if must_wake => return true,
                None => self.changed.notified().await,
                Some(time) if timeout_at(time, self.changed.notified()).await.is_ok() => {}
                Some(_) => return false,
            }
        }
    }

    /// Records that a change has woken all consumers.
    pub(super) fn note_call_for_all(&self) {
        self.state.lock().is_called = true;
    }

    /// Records the start of a claim, which finds the messages of all earlier calls.
    pub(super) fn start_claim(&self) {
        let mut state = self.state.lock();
        (state.must_wake, state.look_at) = (false, None);
    }

    /// Returns the payloads to send when it stops waiting. Messages that it `has_found` without a
    /// call are a sign of more, and a call that it does not answer is for the next consumer.
    pub(super) fn leave(&self, has_found: bool) -> Vec<String> {
        let mut state = self.state.lock();
        let is_listed = !matches!(std::mem::take(&mut state.standing), Standing::Outside);
        let calls_others = std::mem::take(&mut state.has_waited) && has_found != state.is_called;

        let leaves = is_listed.then(|| self.payload('-', self.id));
        leaves.into_iter().chain(calls_others.then(|| self.payload('+', FAN_OUT as u64))).collect()
    }

    fn payload(&self, kind: char, number: u64) -> String {
        format!("{kind}{number} {}", self.subjects[1])
    }
}

impl State {
    fn rank(&self) -> usize {
        match &self.standing {
            Standing::Behind(ahead) => ahead.len(),
            Standing::Outside | Standing::Joining => 0,
        }
    }

    fn hear_call(&mut self, count: usize) {
        match &mut self.standing {
            Standing::Behind(ahead) if ahead.len() >= count => {
                ahead.truncate(ahead.len() - count);
                let look_at = lateness(ahead.len()).map(|time| Instant::now() + time);
                self.look_at = self.look_at.into_iter().chain(look_at).min();
                return;
            }
            Standing::Behind(_) => self.standing = Standing::Outside,
            Standing::Outside | Standing::Joining => {}
        }
        (self.is_called, self.must_wake) = (true, true);
    }

    fn hear_join(&mut self, id: u64, own: u64) {
        self.has_rivals |= id != own;
        match &mut self.standing {
            Standing::Joining if id == own => self.standing = Standing::Behind(Vec::new()),
            Standing::Behind(ahead) if id == own => ahead.clear(),
            Standing::Behind(ahead) => {
                ahead.retain(|other| *other != id);
                ahead.extend((ahead.len() < AHEAD_MAX).then_some(id));
            }
            Standing::Outside | Standing::Joining => {}
        }
    }

    fn hear_leave(&mut self, id: u64) {
        if let Standing::Behind(ahead) = &mut self.standing {
            ahead.retain(|other| *other != id);
        }
    }
}

/// Returns how long after a call for another a consumer with this rank looks, if it does.
fn lateness(rank: usize) -> Option<Duration> {
    let factor = LATENESS_GROWTH.checked_pow(rank.try_into().ok()?)?;
    Some(SECOND_LOOK * factor).filter(|time| *time < SAFETY_POLL)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Returns consumers that wait. The last is at the front.
    fn line(places: &Places, length: usize) -> Vec<Arc<Place>> {
        let join = |_| {
            let place = places.add(&"mail".parse().expect("a name"));
            places.hear(&place.start_waiting(true).expect("it joins"));
            place
        };
        (0..length).map(join).collect()
    }

    fn called(line: &[Arc<Place>]) -> Vec<usize> {
        (0..line.len()).filter(|at| line[*at].wait().now_or_never() == Some(true)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_wakes_as_many_as_it_has_messages() {
        let places = Places::default();
        let line = line(&places, 6);
        places.hear(&call("other", 6));
        places.hear(&call("mail", 2));
        assert_eq!(called(&line), [4, 5]);
        assert_eq!(line[4].leave(true), [""; 0]);

        places.hear(&line[4].start_waiting(true).expect("it joins again"));
        line[5].leave(true);
        places.hear(&call("mail", 2));
        assert_eq!(called(&line[..5]), [3, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_nobody_answers_reaches_the_next() {
        let places = Places::default();
        let mut line = line(&places, 8);
        places.hear(&call("mail", 1));
        let unwilling = line.pop().expect("it is called");
        unwilling.leave(false).iter().for_each(|payload| places.hear(payload));
        assert_eq!(called(&line), [5, 6]);

        // These two have crashed.
        line.truncate(5);
        assert!(!line[4].wait().await);
        line[4].leave(true).iter().for_each(|payload| places.hear(payload));
        assert_eq!(called(&line[..4]), [2, 3]);
    }
}
