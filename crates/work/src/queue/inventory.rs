//! The messages that one consumer holds, shared by its handles and its background tasks.
//!
//! The states of a message, whose lease is renewed from the claim until the outcome is stored:
//!
//! ```text
//!        claim            receive              done, retry, dead, release or drop
//! engine -----> buffered ---------> delivered ------------------------------------.
//!    ^             | stale, lease over, consumer closed or draining,              v
//!    |             '- or a last attempt for which no receiver waits --> outcome queued
//!    |                                                                            |
//!    '------------------------------ settle --------------------------------------'
//! ```
//!
//! A consumer that isolates leaves its normal state for a message beyond its last attempt:
//!
//! ```text
//!        it comes with others               nothing held, or a lease has passed
//! normal --------------------> draining -----------------------------------------> claims one
//!    | it comes alone                       nothing held                               ^
//!    '-----------------------> alone --------------------------------------------------'
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use althing_client::term::Term;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, clock};
use tokio::sync::{Notify, oneshot};

use super::Delivery;
use super::deadlines::Deadlines;
use super::engine::{
    AttemptRecord, Claimed, ConsumerSettings, Feature, GroupName, Message, Outcome,
    QueueGuarantees, Receipt,
};
use super::hold::MessageLease;
use super::progress::Mark;
use super::report::RepeatedError;
use super::rules::ConsumerRules;

/// A consumer doubles its claims while it works one off within this time.
const FAST_BATCH_TIME: Duration = Duration::from_millis(100);
/// Maximum time that a message waits in a busy consumer before it goes back to the others.
const BUFFER_TIME_MAX: Duration = Duration::from_secs(1);

/// The settings and the state of one consumer.
#[derive(Debug)]
pub(super) struct ConsumerState {
    pub(super) name: GroupName,
    pub(super) settings: ConsumerSettings,
    /// Whether it logs and records failed attempts.
    pub(super) reports_failures: bool,
    pub(super) guarantees: QueueGuarantees,
    state: Mutex<State>,
    changed: Notify,
}

/// Every claimed message is in `holds` until its outcome is stored. Meanwhile it is in `buffer`, in
/// a [`Delivery`], in `outcomes`, or in the request that stores its outcome.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) rules: ConsumerRules,
    pub(super) holds: BTreeMap<Receipt, Arc<MessageLease>>,
    pub(super) deadlines: Deadlines,
    buffer: VecDeque<BufferedMessage>,
    pub(super) outcomes: VecDeque<QueuedOutcome>,
    /// The records to store before the outcomes. Each message is in `holds`.
    pub(super) records: BTreeMap<Receipt, AttemptRecord>,
    /// The number of calls of `receive` that wait.
    receivers: usize,
    /// The number of messages to claim ahead, or zero to claim only for waiting receivers.
    ahead: usize,
    /// When the last claim returned, if it filled its limit.
    filled_at: Option<Duration>,
    /// When the last claim with a message returned.
    found_at: Duration,
    /// Whether a crash on the last attempt earns a message one more, alone.
    pub(super) wants_isolation: bool,
    isolation: Option<Isolation>,
    /// The tasks that it can run, if its messages are tasks.
    pub(super) known_tasks: Option<KnownTasks>,
    /// The messages on their last attempt whose release is not stored yet. A crash would make them
    /// dead, so no work starts meanwhile.
    unreleased_last_attempts: BTreeSet<Receipt>,
    /// Whether a queue of lower priority waits for this one to be drained.
    pub(super) has_lower_priority: bool,
    /// Until when the group counts as empty. It is [`Duration::MAX`] while the engine has promised
    /// to report the next message.
    pub(super) empty_until: Duration,
    /// Whether only a rate or a timed pause has kept the last claim empty.
    pub(super) waits_for_turn: bool,
    /// The end of a pause that a handler has asked for, while the engine does not know of it.
    pub(super) paused_until: Option<Duration>,
    /// Whether the next request of outcomes tells the engine of that pause.
    pub(super) has_new_pause: bool,
    /// The totals of the group at the last reading of its policy.
    pub(super) progress: Option<Mark>,
    /// One for each [`Request`].
    pub(super) failures: [Option<RepeatedError>; 2],
    /// Whether to claim once although no receiver waits. A consumer that serves a queue of lower
    /// priority finds new messages of this one that way.
    wants_one_claim: bool,
    /// Why the last request has failed, while it is being repeated.
    pub(super) outage: Option<Error>,
    /// The error for the next receiver.
    pub(super) error: Option<Error>,
    /// Whether it has made a message dead since it last pruned them.
    pub(super) has_new_dead: bool,
    pub(super) is_claiming: bool,
    pub(super) is_settling: bool,
    pub(super) is_closed: bool,
    /// Whether the subscription is closed too.
    pub(super) is_finished: bool,
}

/// The requests whose errors a worker publishes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Claim,
    Settle,
}

/// One request stores outcomes of only one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutcomeKind {
    Counted,
    /// A retry costs no attempt.
    Uncounted,
    /// The message is deleted, whatever its outcome is.
    Expired,
}

/// The names of some tasks, and how to find the name in a body.
#[derive(Clone, Debug)]
pub struct KnownTasks {
    /// The names of the tasks.
    pub names: BTreeSet<Arc<str>>,
    /// Returns the name of the task in the body of a message.
    pub name_in: fn(&[u8]) -> Option<Arc<str>>,
    /// Returns whether the worker must record the expiry of the task in this body.
    pub records_expiry: fn(&[u8]) -> bool,
}

/// Why a consumer claims nothing until it holds nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Isolation {
    /// It gave back a message that must run alone. It looks again at this time, because another
    /// consumer may have taken that message.
    Draining(Duration),
    /// It holds that message.
    Alone,
}

#[derive(Debug)]
struct BufferedMessage {
    claimed: Claimed,
    hold: Arc<MessageLease>,
    since: Duration,
    is_last_attempt: bool,
}

/// An outcome on its way to the engine.
#[derive(Debug)]
pub(super) struct QueuedOutcome {
    pub(super) request: (Receipt, Outcome),
    pub(super) kind: OutcomeKind,
    pub(super) hold: Arc<MessageLease>,
    pub(super) response: Option<oneshot::Sender<Result<(), Error>>>,
}

impl ConsumerState {
    pub(super) fn new(
        name: GroupName,
        settings: ConsumerSettings,
        rules: ConsumerRules,
        reports_failures: bool,
        guarantees: QueueGuarantees,
    ) -> Self {
        Self {
            name,
            settings,
            reports_failures,
            guarantees,
            state: Mutex::new(State { rules, ..State::default() }),
            changed: Notify::new(),
        }
    }

    /// Waits for a buffered message whose lease is valid.
    pub(super) async fn receive(self: &Arc<Self>) -> Result<Delivery, Error> {
        // A full buffer must not keep the background tasks from running on this thread.
        tokio::task::coop::consume_budget().await;

        let mut receiver = WaitingReceiver { inventory: self, is_counted: false };
        let taken = self.wait_until(|state| {
            let taken = state.take_next();
            let must_claim = taken.is_none() && !receiver.is_counted;
            state.receivers -= usize::from(receiver.is_counted);
            receiver.is_counted = taken.is_none();
            state.receivers += usize::from(receiver.is_counted);
            if must_claim || taken.is_some() && state.has_background_work() {
                self.changed.notify_waiters();
            }
            taken.map(|taken| (taken, state.rules, self.last_start(state)))
        });

        let (taken, rules, last_start) = taken.await;
        let BufferedMessage { claimed, hold, .. } = taken?;
        Ok(Delivery::new(self.clone(), claimed, hold, rules, last_start))
    }

    /// Returns the number of the last attempt that may start, if later ones are delivered too. A
    /// worker of tasks gets those in order to record the death, which the engine would not tell.
    pub(super) fn last_start(&self, state: &State) -> Option<u32> {
        let records_deaths =
            state.known_tasks.is_some() && self.guarantees.supports(Feature::Control);
        records_deaths.then(|| state.rules.attempts_max.saturating_add(state.must_isolate().into()))
    }

    /// Returns whether a queue of lower priority may have the turn.
    pub(super) fn try_yield_to_lower(&self) -> bool {
        let mut state = self.state.lock();
        // An outage counts as an empty queue, because the next queue can be on a shard that works.
        let has_nothing = clock::now() < state.empty_until || state.outage.is_some();
        let is_drained = state.buffer.is_empty() && has_nothing;
        state.wants_one_claim = is_drained && state.empty_until < Duration::MAX;
        is_drained
    }

    /// Like [`Self::update`], for a change that nothing waits for.
    pub(super) fn update_without_waking<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.state.lock())
    }

    #[cfg(feature = "jobs")]
    pub(super) fn has_buffered(&self) -> bool {
        !self.state.lock().buffer.is_empty()
    }

    pub(super) fn queue_record(&self, receipt: Receipt, record: AttemptRecord) {
        self.update(|state| {
            if state.holds.contains_key(&receipt) {
                state.records.insert(receipt, record);
            }
        });
    }

    pub(super) fn queue_outcome(&self, outcome: QueuedOutcome) {
        let mut state = self.state.lock();
        state.outcomes.push_back(outcome);
        if !state.is_settling && state.outcomes.len() == 1 {
            self.changed.notify_waiters();
        }
    }

    /// Stops claiming, and gives back the buffered messages.
    pub(super) fn close(&self) {
        self.update(|state| {
            state.is_closed = true;
            state.release_all_buffered();
        });
    }

    /// Changes the state and wakes everything that waits for it.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    /// Calls `check` after each update until it returns a value.
    pub(super) async fn wait_until<T>(&self, mut check: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let changed = pin!(self.changed.notified());
            let found = check(&mut self.state.lock());
            match found {
                Some(found) => return found,
                None => changed.await,
            }
        }
    }
}

/// Stops counting a waiting receiver that is cancelled.
struct WaitingReceiver<'a> {
    inventory: &'a ConsumerState,
    is_counted: bool,
}

impl Drop for WaitingReceiver<'_> {
    fn drop(&mut self) {
        if self.is_counted {
            self.inventory.state.lock().receivers -= 1;
        }
    }
}

impl State {
    fn take_next(&mut self) -> Option<Result<BufferedMessage, Error>> {
        while self.unreleased_last_attempts.is_empty()
            && let Some(buffered) = self.buffer.pop_front()
        {
            if buffered.hold.is_valid() && !self.drops_as_expired(&buffered.claimed.message) {
                return Some(Ok(buffered));
            }
            self.release(buffered);
        }
        self.error.take().map(Err)
    }

    /// Returns whether the message has expired, and no worker needs to learn of that.
    pub(super) fn drops_as_expired(&self, message: &Message) -> bool {
        let is_recorded = |tasks: &KnownTasks| (tasks.records_expiry)(&message.body);
        message.has_expired() && !self.known_tasks.as_ref().is_some_and(is_recorded)
    }

    /// A message with only one attempt must not start twice, so it gets no extra attempt alone.
    pub(super) const fn must_isolate(&self) -> bool {
        self.wants_isolation && self.rules.attempts_max > 1
    }

    /// Returns the result for a receiver whose time is over: the present outage, or `Ok` if the
    /// group is empty. Returns `None` until a claim has shown either.
    pub(super) fn result_at_timeout(&self) -> Option<Result<(), Error>> {
        let has_none = clock::now() < self.empty_until || self.isolation.is_some();
        let has_none = has_none && self.buffer.is_empty();
        self.outage.clone().map(Err).or_else(|| has_none.then_some(Ok(())))
    }

    /// Returns whether an idle background task has work after a message was taken.
    fn has_background_work(&self) -> bool {
        !self.is_claiming && self.buffer.len() <= self.ahead / 2
            || !self.is_settling && !self.outcomes.is_empty()
    }

    /// Returns how many messages to claim now, if any.
    pub(super) fn start_claim(&mut self, limit_max: usize) -> Option<usize> {
        match self.isolation.filter(|_| !self.holds.is_empty()) {
            Some(Isolation::Draining(until)) if clock::now() >= until => {}
            Some(_) => return None,
            None => {}
        }

        // A message that is claimed ahead would take the place of one that could run elsewhere.
        if self.rules.has_shared_limit() {
            (self.ahead, self.filled_at) = (0, None);
        }

        let missing =
            self.receivers.max(self.wants_one_claim.into()).saturating_sub(self.buffer.len());
        let runs_low =
            self.ahead > 1 && self.filled_at.is_some() && self.buffer.len() <= self.ahead / 2;
        // Outcomes that the engine is slow to store hold the claims back, which bounds them.
        let is_behind = self.outcomes.len() > 2 * limit_max;
        if (missing == 0 && !runs_low) || is_behind || self.error.is_some() {
            return None;
        }

        match self.filled_at.take().map(clock::since) {
            Some(time) if time < FAST_BATCH_TIME => {
                self.ahead = (self.ahead * 2).max(1).min(limit_max)
            }
            Some(_) => self.ahead /= 2,
            // The speed of earlier work says nothing about what comes after a pause.
            None if clock::since(self.found_at) > FAST_BATCH_TIME => self.ahead = 0,
            None => {}
        }

        (self.is_claiming, self.wants_one_claim) = (true, false);
        // The next message may have to run alone too.
        let limit_max = if self.isolation.take().is_some() { 1 } else { limit_max };
        Some(missing.max(self.ahead).clamp(1, limit_max))
    }

    /// Buffers the result of a claim.
    ///
    /// A crash costs every held message an attempt. A message on its last attempt therefore goes
    /// only to a receiver that waits now, so that it does not die for another message. If the
    /// consumer `isolates`, only a crash leads beyond the last attempt, and that one runs alone.
    pub(super) fn end_claim(
        &mut self,
        messages: Vec<Claimed>,
        is_full: bool,
        term: Term,
        (attempts_max, isolates): (u32, bool),
    ) {
        let since = clock::now();
        let mut receivers = self.receivers;
        self.is_claiming = false;
        self.wants_one_claim &= messages.is_empty();
        self.filled_at = is_full.then_some(since);
        if !messages.is_empty() {
            self.found_at = since;
        }
        // Without a backlog, a message that is claimed ahead waits although others are idle.
        if !is_full {
            self.ahead = (self.ahead / 2).max(messages.len()).min(self.ahead);
        }

        if isolates && self.any_past_last_attempt(&messages, attempts_max) {
            let is_alone = self.holds.is_empty() && messages.len() == 1;
            let draining = Isolation::Draining(term.ends_at());
            self.isolation = Some(if is_alone { Isolation::Alone } else { draining });
            self.release_buffered(|_| true);
        }

        for claimed in messages {
            let hold = Arc::new(MessageLease::new(term));
            self.holds.insert(claimed.receipt, hold.clone());
            let is_last_attempt = claimed.attempt >= attempts_max;
            let buffered = BufferedMessage { claimed, hold, since, is_last_attempt };
            if is_last_attempt {
                (self.ahead, self.filled_at) = (0, None);
            }

            let is_draining = matches!(self.isolation, Some(Isolation::Draining(_)));
            let is_stopped = self.is_closed || self.own_pause().is_some();
            if is_stopped || is_draining || is_last_attempt && receivers == 0 {
                self.release(buffered);
            } else if is_last_attempt {
                receivers -= 1;
                self.buffer.push_front(buffered);
            } else {
                self.buffer.push_back(buffered);
            }
        }
    }

    /// Returns whether a message is beyond its last attempt. An unknown task does not count: the
    /// workers that know it can allow more attempts.
    pub(super) fn any_past_last_attempt(&self, messages: &[Claimed], attempts_max: u32) -> bool {
        let must_run_alone = |Claimed { attempt, message, .. }: &Claimed| match &self.known_tasks {
            // A later delivery of a task only records its death.
            Some(KnownTasks { names, name_in, .. }) => {
                attempt.checked_sub(attempts_max) == Some(1)
                    && name_in(&message.body).is_some_and(|name| names.contains(&name))
            }
            None => *attempt > attempts_max,
        };
        messages.iter().any(must_run_alone)
    }

    /// Gives back the messages that have waited too long for a receiver.
    pub(super) fn release_stale(&mut self) {
        self.release_buffered(|buffered| clock::since(buffered.since) > BUFFER_TIME_MAX);
    }

    /// Gives back the buffered messages, and claims no more ahead until a receiver comes.
    pub(super) fn release_all_buffered(&mut self) {
        (self.ahead, self.filled_at) = (0, None);
        self.release_buffered(|_| true);
    }

    /// Starts no message for this time, and asks the engine to keep the others from it too.
    pub(super) fn pause_group(&mut self, time: Duration) {
        self.paused_until = self.paused_until.max(Some(clock::now() + time));
        self.has_new_pause = true;
        self.release_all_buffered();
    }

    /// Returns the rest of a pause that only this consumer knows of.
    pub(super) fn own_pause(&self) -> Option<Duration> {
        self.paused_until?.checked_sub(clock::now()).filter(|rest| !rest.is_zero())
    }

    pub(super) fn note_result(&mut self, request: Request, error: Option<&Error>) {
        let failure = &mut self.failures[request as usize];
        *failure = error.map(|error| RepeatedError::after(failure.as_ref(), error));
    }

    /// Releases a message that must not start, or deletes one that has expired.
    pub(super) fn settle_unstarted(&mut self, receipt: Receipt, term: Term, kind: OutcomeKind) {
        let hold = Arc::new(MessageLease::new(term));
        self.holds.insert(receipt, hold.clone());
        let request = (receipt, Outcome::Release);
        self.outcomes.push_back(QueuedOutcome { request, kind, hold, response: None });
    }

    /// Ends a delivery without its holder.
    pub(super) fn force_settle(&mut self, receipt: Receipt, outcome: Outcome) {
        let Some(hold) = self.holds.get(&receipt).cloned() else { return };
        let request = (receipt, outcome);
        let kind = OutcomeKind::Counted;
        self.outcomes.push_back(QueuedOutcome { request, kind, hold, response: None });
    }

    fn release_buffered(&mut self, is_due: impl Fn(&BufferedMessage) -> bool) {
        let (due, kept): (VecDeque<_>, _) = self.buffer.drain(..).partition(is_due);
        self.buffer = kept;
        for buffered in due {
            (self.ahead, self.filled_at) = (0, None);
            self.release(buffered);
        }
    }

    /// Forgets a message whose outcome the engine has answered.
    pub(super) fn forget(&mut self, receipt: &Receipt) {
        self.holds.remove(receipt);
        self.unreleased_last_attempts.remove(receipt);
    }

    fn release(&mut self, BufferedMessage { claimed, hold, is_last_attempt, .. }: BufferedMessage) {
        self.unreleased_last_attempts.extend(is_last_attempt.then_some(claimed.receipt));
        let request = (claimed.receipt, Outcome::Release);
        let kind = OutcomeKind::Counted;
        self.outcomes.push_back(QueuedOutcome { request, kind, hold, response: None });
    }

    /// Returns whether a closed consumer has no request left to make, except for its deliveries.
    pub(super) fn is_flushed(&self) -> bool {
        let is_idle = !self.is_claiming && !self.is_settling && self.outcomes.is_empty();
        self.is_finished || is_idle && !self.holds.is_empty()
    }

    /// Returns whether the consumer is closed and holds nothing.
    pub(super) fn is_closed_and_empty(&self) -> bool {
        self.is_closed && !self.is_claiming && self.holds.is_empty()
    }
}
