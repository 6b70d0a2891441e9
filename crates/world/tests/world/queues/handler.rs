//! Handles a message as its plan says, and checks that it may start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing::queue::Policy;
use althing::work::{Attempt, Failure};
use althing_engine_api::sync::Mutex;
use tokio::time::sleep;

use super::plan::{BACKOFF, HANDLER_PAUSE, MessagePlan, PLAN};
use super::{SENT_AT, is_deleted};
use crate::mix::Switch;
use crate::world::{self, has, require};

/// The time over which a rate is checked.
const RATE_WINDOW: Duration = Duration::from_secs(3);
/// How long a message that another worker has claimed ahead can wait for a receiver and a slot.
const PAUSE_LAG: Duration = Duration::from_millis(2600);

static STATE: Mutex<State> = Mutex::new(State {
    workers: BTreeSet::new(),
    running: BTreeMap::new(),
    attempts: BTreeMap::new(),
    starts: Vec::new(),
    pauses: Vec::new(),
});

struct State {
    workers: BTreeSet<Arc<str>>,
    /// By their tokens. It includes those of killed processes.
    running: BTreeMap<u64, Running>,
    attempts: BTreeMap<String, Attempts>,
    /// The time and the index of the message of each start.
    starts: Vec<(Duration, usize)>,
    /// The time and the queue of each pause that a handler has asked for.
    pauses: Vec<(Duration, usize)>,
}

struct Running {
    process: Arc<str>,
    message: &'static MessagePlan,
    attempt: Attempt,
}

/// What the handlers have seen of one message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Attempts {
    pub(super) count: u32,
    last_token: u64,
    /// The number of the last attempt that has failed while it was held, and when.
    last_failure: Option<(u32, Duration)>,
    pub(super) successes: u32,
    /// It was rejected, or its last attempt has had a mishap.
    pub(super) has_failed_for_good: bool,
}

pub(super) fn attempts_at(id: &str) -> Attempts {
    STATE.lock().attempts.get(id).copied().unwrap_or_default()
}

pub(super) fn add_worker(process: &Arc<str>) {
    let machine = |process: &str| process.split('.').next().map(str::to_owned);
    let workers = &mut STATE.lock().workers;
    workers.retain(|earlier| machine(earlier) != machine(process));
    workers.insert(process.clone());
}

pub(super) fn is_any_running() -> bool {
    let State { workers, running, .. } = &*STATE.lock();
    running.values().any(|running| workers.contains(&running.process))
}

pub(super) fn has_free_slot() -> bool {
    let State { workers, running, .. } = &*STATE.lock();
    let slots_of = |running: &Running| {
        // An attempt beyond a limit that was lowered counts as one after a crash.
        let is_suspect = world::has_met(&[Switch::Faults, Switch::OperatorSetsPolicy]);
        let may_run_alone = is_suspect && running.attempt.is_last();
        if may_run_alone { PLAN.slots } else { 1 }
    };
    workers.iter().any(|worker| {
        let own = running.values().filter(|running| running.process == *worker);
        own.map(slots_of).sum::<u32>() < PLAN.slots
    })
}

pub(super) async fn handle(process: Arc<str>, attempt: Attempt) -> Result<(), Failure> {
    let index: usize = str::from_utf8(attempt.body())?.parse()?;
    let message = &PLAN.messages[index];
    world::note_start(&process, format_args!("{}, attempt {}", message.id, attempt.number()));
    meet_features(message);

    let token = attempt.token().number();
    let is_last = attempt.is_last();
    if attempt.is_held() {
        STATE.lock().check_start(index, &attempt);
    }
    let running = Running { process: process.clone(), message, attempt: attempt.clone() };
    let count = STATE.lock().record_start(index, running);
    let _running = scopeguard::guard((), |()| drop(STATE.lock().running.remove(&token)));

    sleep(message.work_time).await;
    let is_alone = attempts_at(&message.id).last_token == token;
    let is_excused = is_deleted(message) || world::has_met(&[Switch::Freezes]);
    require!(OneHolder, is_alone || is_excused, "{process} still works on {}", message.id);

    let Some((mishap, _)) = message.mishap.filter(|(_, times)| count <= *times) else {
        STATE.lock().attempts_of(message).successes += 1;
        return Ok(());
    };

    world::meet(mishap);
    let is_counted = !matches!(mishap, Switch::Postponements | Switch::HandlerPauses);
    let is_final = mishap == Switch::Rejections || is_last && is_counted;
    STATE.lock().attempts_of(message).has_failed_for_good |= is_final;
    if attempt.is_held() && matches!(mishap, Switch::Retries | Switch::Panics) {
        STATE.lock().attempts_of(message).last_failure = Some((attempt.number(), world::now()));
    }
    match mishap {
        Switch::Rejections => Err(Failure::reject("the card is declined")),
        Switch::Postponements => Err(Failure::postpone(Duration::from_millis(700), "not yet")),
        Switch::HandlerPauses => {
            STATE.lock().pauses.push((world::now(), message.queue));
            Err(Failure::pause_queue(HANDLER_PAUSE, "too many requests"))
        }
        Switch::Panics => world::panic_in_handler(),
        Switch::TimeLimits => std::future::pending().await,
        _ => Err(Failure::retry("the service is busy")),
    }
}

fn meet_features(message: &MessagePlan) {
    let Policy { rate, burst, max_running, attempts, .. } = PLAN.queues[message.queue].policy;
    let features = [
        (Switch::Queues, true),
        (Switch::Keys, message.key.is_some()),
        (Switch::Delays, !message.delay.is_zero()),
        (Switch::Rates, rate.is_some()),
        (Switch::RateBursts, rate.is_some() && burst.is_some()),
        (Switch::MaxRunning, max_running.is_some()),
        (Switch::OneAttempt, attempts == Some(1)),
        (Switch::SecondQueue, message.queue > 0),
        (Switch::Priorities, message.queue > 0 && has(Switch::Priorities)),
        (Switch::Burst, has(Switch::Burst)),
    ];
    features
        .into_iter()
        .filter(|(_, is_used)| *is_used)
        .for_each(|(switch, _)| world::meet(switch));
}

impl State {
    fn attempts_of(&mut self, message: &MessagePlan) -> &mut Attempts {
        self.attempts.entry(message.id.clone()).or_default()
    }

    /// Returns the number of the message's starts so far.
    fn record_start(&mut self, index: usize, running: Running) -> u32 {
        let token = running.attempt.token().number();
        let attempts = self.attempts_of(running.message);
        attempts.count += 1;
        attempts.last_token = attempts.last_token.max(token);
        let count = attempts.count;

        self.starts.push((world::now(), index));
        self.running.insert(token, running);
        count
    }

    fn check_start(&mut self, index: usize, attempt: &Attempt) {
        let message = &PLAN.messages[index];
        let id = &message.id;

        let due = SENT_AT.lock()[index] + message.delay;
        require!(StartsInTime, world::now() >= due, "{id} is due at {due:?}");
        let is_late = attempt.message().has_expired()
            && !world::has_met(&[Switch::Freezes, Switch::WrongClocks]);
        require!(StartsInTime, !is_late, "{id} starts after its expiry");

        self.check_attempt_number(message, attempt);
        self.check_rate(message.queue);
        self.check_pause(message);
        // A deletion frees a message's key and ID before its handler has stopped.
        if !is_deleted(message) {
            self.check_backoff(message, attempt);
            self.check_holders(message, attempt);
            self.check_order(index);
        }
    }

    fn check_attempt_number(&mut self, message: &MessagePlan, attempt: &Attempt) {
        if world::has_met(&[Switch::OperatorSetsPolicy]) {
            return;
        }
        let id = &message.id;
        let limit = PLAN.queues[message.queue].policy.attempts.expect("each queue has a limit");

        // After a crash in the last attempt there is an extra one, unless that was the only one.
        let extra = u32::from(limit > 1 && world::has_had_faults());
        let number = attempt.number();
        require!(AttemptLimit, number <= limit + extra, "{id} has attempt {number} of {limit}");

        let may_return = world::has_met(&[
            Switch::Postponements,
            Switch::HandlerPauses,
            Switch::Stops,
            Switch::OperatorRetries,
            Switch::OperatorCancels,
            Switch::OperatorPurges,
        ]) || is_deleted(message);
        let count = self.attempts_of(message).count;
        require!(
            AttemptLimit,
            may_return || count < limit + extra,
            "{id} has started {count} times"
        );
    }

    fn check_backoff(&mut self, message: &MessagePlan, attempt: &Attempt) {
        let Some((number, time)) = self.attempts_of(message).last_failure.take() else { return };
        // The last quarter of a back-off is random.
        let is_early = attempt.number() == number + 1 && world::now() < time + BACKOFF.0 * 3 / 4;
        require!(BackoffIsKept, !is_early, "{} has failed only at {time:?}", message.id);
    }

    fn check_rate(&self, queue: usize) {
        let Some((per_second, _)) = PLAN.queues[queue].policy.rate else { return };
        if world::has_met(&[Switch::WrongClocks, Switch::Freezes]) {
            return;
        }
        let recent =
            self.starts.iter().rev().take_while(|(time, _)| *time + RATE_WINDOW > world::now());
        let count = recent.filter(|(_, index)| PLAN.messages[*index].queue == queue).count() as u64;

        // Attempts that have had their turn can wait for a slot, and then start together.
        let burst = PLAN.queues[queue].policy.burst.unwrap_or(1);
        let allowed = u64::from(per_second) * (RATE_WINDOW.as_secs() + 1) + u64::from(burst);
        require!(
            RateLimit,
            count < allowed,
            "{count} starts in {RATE_WINDOW:?} at {per_second} a second"
        );
    }

    fn check_pause(&self, message: &MessagePlan) {
        // An operator's resume ends the pause.
        if world::has_met(&[Switch::Faults, Switch::OperatorPauses]) {
            return;
        }
        for (time, _) in self.pauses.iter().filter(|(_, queue)| *queue == message.queue) {
            let is_paused = (PAUSE_LAG..HANDLER_PAUSE).contains(&(world::now() - *time));
            require!(PauseIsKept, !is_paused, "{} starts in the pause from {time:?}", message.id);
        }
    }

    fn check_holders(&mut self, message: &MessagePlan, attempt: &Attempt) {
        let id = &message.id;
        let token = attempt.token().number();
        let last = self.attempts_of(message).last_token;
        require!(TokensRise, token > last, "{id} has token {token} after {last}");

        let held = self.running.values().filter(|running| running.attempt.is_held());
        let held = Vec::from_iter(held.filter(|running| {
            running.message.queue == message.queue && !is_deleted(running.message)
        }));
        for Running { process, message: other, .. } in &held {
            require!(OneHolder, other.id != *id, "{process} still holds {id}");
            let shares_key = message.key.is_some() && other.key == message.key;
            require!(KeyOrder, !shares_key, "{id} starts while {process} holds {}", other.id);
        }

        let limit = PLAN.queues[message.queue].policy.max_running.unwrap_or(u32::MAX);
        require!(
            RunningLimit,
            held.len() < limit as usize,
            "{id} starts beside {} others",
            held.len()
        );
    }

    fn check_order(&self, index: usize) {
        let message = &PLAN.messages[index];
        if message.key.is_none() || world::has_met(&[Switch::OperatorRetries]) {
            return;
        }

        let later = self.starts.iter().filter(|(_, other)| *other > index);
        for other in later.map(|(_, other)| &PLAN.messages[*other]) {
            let shares_key = (other.queue, &other.key) == (message.queue, &message.key);
            require!(KeyOrder, !shares_key, "{} starts after {}", message.id, other.id);
        }
    }
}
