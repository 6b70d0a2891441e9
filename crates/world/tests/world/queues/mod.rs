//! A client sends messages, every process consumes them, and an operator interferes.

mod handler;
mod operator;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing::Error;
use althing::queue::{Consumer, Found, Queue, Stage};
use althing_engine_api::sync::Mutex;
use futures_util::future::try_join_all;
use tokio::time::sleep;

pub(crate) use self::operator::receive_one;
use self::plan::{BACKOFF, MessagePlan, PLAN, QueuePlan, TIME_LIMIT};
use crate::machines::{Program, Service};
use crate::mix::{KnownFault, Switch};
use crate::scenario::{WORK_TIME_MAX, insist, wait_until};
use crate::world::{self, FAULTS_END, LEASE, has, require};
use crate::{driver, ledger};

/// How long a message that may start can wait beside a free slot.
const IDLE_TIME_MAX: Duration = Duration::from_millis(2500);
/// How long a limit for the dead may take to learn of a death.
const PRUNING_LAG: Duration = Duration::from_millis(50);
const EXPIRED_REASON: &str = "the message has expired";

/// When each message was first sent, by its index.
static SENT_AT: Mutex<Vec<Duration>> = Mutex::new(Vec::new());
static ACCEPTED_COUNT: Mutex<usize> = Mutex::new(0);
/// The messages that an operator may have deleted or completed.
static TAKEN_BY_OPERATOR: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(crate) fn start() -> Vec<Service> {
    tokio::spawn(send_all());
    tokio::spawn(watch_idle_slots());
    operator::start();
    vec![Arc::new(|program| Box::pin(consume(program)))]
}

pub(crate) async fn finish() -> Result<(), Error> {
    wait_until(FAULTS_END + WORK_TIME_MAX + serial_time(), async || {
        if *ACCEPTED_COUNT.lock() < PLAN.messages.len() {
            return Ok(Some("the client has not sent all messages".to_owned()));
        }
        for plan in &PLAN.queues {
            let counts = queue(plan).counts().await?;
            if counts.unfinished() > 0 {
                return Ok(Some(format!("{} has {counts:?}", plan.name)));
            }
        }
        Ok(None)
    })
    .await?;

    let mut dead = BTreeMap::new();
    for message in &PLAN.messages {
        let reason = reason_of_death(message).await?;
        check_ending(message, reason.as_deref());
        dead.extend(reason.map(|reason| (message.id.as_str(), reason)));
    }
    check_discarded(&dead);
    Ok(())
}

/// Returns how long the messages would take one after another.
fn serial_time() -> Duration {
    let time = |message: &MessagePlan| {
        let mishaps = message.mishap.map_or(0, |(_, count)| count);
        (message.work_time + TIME_LIMIT + BACKOFF.1) * mishaps + message.work_time
    };
    PLAN.messages.iter().map(time).sum()
}

/// Returns whether this queue has a dead message that has not merely expired.
pub(crate) async fn has_failed_message(queue: &str) -> Result<bool, Error> {
    for message in PLAN.messages.iter().filter(|message| PLAN.queues[message.queue].name == queue) {
        if reason_of_death(message).await?.is_some_and(|reason| reason != EXPIRED_REASON) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn queue(plan: &QueuePlan) -> Queue {
    world::engine().queue(plan.name)
}

async fn send_all() {
    let client = driver::connect("client");
    let mut first = 0;
    for batch in PLAN.messages.chunk_by(|_, next| next.pause.is_zero()) {
        sleep(batch[0].pause).await;
        let queue = client.queue(PLAN.queues[batch[0].queue].name);
        let messages = Vec::from_iter((first..).zip(batch).map(|(at, plan)| plan.to_message(at)));
        first += batch.len();

        world::note("client", format_args!("sends {} like {:?}", batch.len(), batch[0]));
        SENT_AT.lock().resize(first, world::now());
        insist("send", || queue.send_all(messages.clone())).await;
        *ACCEPTED_COUNT.lock() = first;
    }
}

async fn consume(program: Program) -> Result<(), Error> {
    let mut consumers = Vec::new();
    for QueuePlan { name, policy } in &PLAN.queues {
        consumers.push(
            program.althing.queue(name).consumer().lease(LEASE).policy(*policy).start().await?,
        );
    }
    if has(Switch::Priorities) {
        consumers = Vec::from_iter(consumers.into_iter().reduce(Consumer::then));
    }

    let worker = program.worker(PLAN.slots);
    handler::add_worker(&program.name);
    let sources = consumers.into_iter().map(|consumer| {
        let process = program.name.clone();
        worker.consume(consumer).run(move |attempt| handler::handle(process.clone(), attempt))
    });
    try_join_all(sources).await.map(drop)
}

async fn watch_idle_slots() -> Result<(), Error> {
    let has_rate = |queue: &QueuePlan| queue.policy.rate.is_some();
    let is_excused = has(Switch::Priorities)
        && has_rate(&PLAN.queues[0])
        && !world::hunts(KnownFault::RateStarvesLaterQueues);
    let unlimited = PLAN
        .queues
        .iter()
        .filter(|queue| !is_excused && !has_rate(queue) && queue.policy.max_running.is_none());

    // The first message that may start, and since when it has waited beside a free slot.
    let mut waits = Vec::from_iter(unlimited.map(|plan| (queue(plan), None)));
    while !waits.is_empty() {
        sleep(IDLE_TIME_MAX / 5).await;
        let is_idle = world::is_calm() && handler::has_free_slot();
        for (queue, wait) in &mut waits {
            let first = if is_idle { first_startable(queue).await? } else { None };
            *wait = match (wait.take(), first) {
                (Some((id, since)), Some(first)) if id == first => Some((id, since)),
                (_, first) => first.map(|id| (id, world::now())),
            };
            if let Some((id, since)) = wait {
                require!(
                    NoIdleSlot,
                    world::now() - *since < IDLE_TIME_MAX,
                    "{id} waits since {since:?}"
                );
            }
        }
    }
    Ok(())
}

async fn first_startable(queue: &Queue) -> Result<Option<String>, Error> {
    if !queue.exists().await? || queue.control().await?.is_paused {
        return Ok(None);
    }
    let ready = queue.peek_page(Stage::Ready, None, 5).await?;
    Ok(ready.into_iter().find(|peeked| !peeked.is_blocked).and_then(|peeked| peeked.message.id))
}

async fn reason_of_death(message: &MessagePlan) -> Result<Option<String>, Error> {
    Ok(match queue(&PLAN.queues[message.queue]).find(&message.id).await? {
        Some(Found::Stored(Stage::Dead, peeked)) => peeked.reason,
        _ => None,
    })
}

fn check_ending(message: &MessagePlan, reason_of_death: Option<&str>) {
    let id = &message.id;
    let history = ledger::history(id);
    let attempts = handler::attempts_at(id);
    require!(
        MessageEndsOnce,
        history.completions <= attempts.successes,
        "{id} is done without work"
    );

    if is_deleted(message) {
        return;
    }
    let ends = history.completions + u32::from(reason_of_death.is_some());
    let replaces_it = |other: &MessagePlan| {
        other.replaces && (other.queue, &other.key) == (message.queue, &message.key)
    };
    let later = PLAN.messages.iter().skip_while(|other| other.id != *id).skip(1);
    let sent_again = PLAN.messages.iter().filter(|other| is_deleted(other));
    if ends == 0 && later.chain(sent_again).any(replaces_it) {
        return world::meet(Switch::Replacing);
    }
    require!(MessageEndsOnce, ends == 1, "{id} has {ends} ends: {history:?}, {reason_of_death:?}");

    match reason_of_death {
        None => {}
        Some(EXPIRED_REASON) => {
            world::meet(Switch::Expiry);
            require!(MessageEndsOnce, message.expires_in.is_some(), "{id} has expired");
        }
        Some(reason) => {
            let is_last = attempts.has_failed_for_good || message.expires_in.is_some();
            require!(AttemptLimit, is_last || world::has_had_faults(), "{id} is dead: {reason}");
        }
    }
}

/// A deletion frees the ID, so a repeated send can store the message again, behind later ones.
fn is_deleted(MessagePlan { id, .. }: &MessagePlan) -> bool {
    TAKEN_BY_OPERATOR.lock().contains(id) || ledger::history(id).discarded.is_some()
}

fn check_discarded(dead: &BTreeMap<&str, String>) {
    for message in &PLAN.messages {
        let Some((time, reason)) = ledger::history(&message.id).discarded else { continue };
        world::meet(Switch::DeadLimits);

        let is_by_count = PLAN.queues[message.queue].policy.max_dead.is_some();
        let is_excused = has(Switch::Burst) && !world::hunts(KnownFault::DeadLimitKeepsExpired);
        if reason == EXPIRED_REASON || !is_by_count || is_excused || world::has_had_faults() {
            continue;
        }
        let kept = PLAN.messages.iter().find(|other| {
            let is_expired = dead.get(other.id.as_str()).is_some_and(|why| why == EXPIRED_REASON);
            let death = ledger::history(&other.id).death;
            let had_died = death.is_some_and(|death| death + PRUNING_LAG < time);
            other.queue == message.queue && is_expired && had_died
        });
        if let Some(kept) = kept {
            require!(
                ExpiredGoFirst,
                false,
                "{} is deleted, and the expired {} stays",
                message.id,
                kept.id
            );
        }
    }
}
