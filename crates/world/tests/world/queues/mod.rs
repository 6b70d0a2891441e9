//! A client sends messages, every process consumes them, and an operator interferes.

mod handler;
mod operator;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing::Error;
use althing::queue::engine::EXPIRED_REASON;
use althing::queue::{Consumer, Found, Queue, Stage};
use althing_engine_api::sync::Mutex;
use futures_util::TryFutureExt as _;
use futures_util::future::try_join_all;
use tokio::time::sleep;

pub(crate) use self::operator::receive_one;
use self::plan::{BACKOFF, MessagePlan, PLAN, QueuePlan, TIME_LIMIT};
use crate::machines::{Program, Service};
use crate::mix::Switch;
use crate::scenario::{WORK_TIME_MAX, insist, wait_until};
use crate::world::{self, FAULTS_END, LEASE, has, require};
use crate::{driver, ledger};

/// How long a message that may start can wait beside a free slot.
const IDLE_TIME_MAX: Duration = Duration::from_millis(2500);
/// What a rate adds to that: one interval, and the turns that busy workers have booked.
const TURN_TIME_MAX: Duration = Duration::from_secs(2);

/// When each message was first sent, by its index.
static SENT_AT: Mutex<Vec<Duration>> = Mutex::new(Vec::new());
static ACCEPTED_COUNT: Mutex<usize> = Mutex::new(0);
/// The messages whose send has failed for the client, which has then repeated it.
static SENT_AGAIN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
/// The messages that an operator may have deleted.
static DELETED_BY_OPERATOR: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static RECEIVED_BY_OPERATOR: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
/// The lowest limit that a queue has had, once an operator has changed it.
static LOWEST_ATTEMPTS: Mutex<BTreeMap<&str, u32>> = Mutex::new(BTreeMap::new());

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

    for message in &PLAN.messages {
        check_ending(message, reason_of_death(message).await?.as_deref());
    }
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
        let ids = || batch.iter().map(|message| message.id.clone());
        let note_repeat = |_: &Error| SENT_AGAIN.lock().extend(ids());
        insist("send", || queue.send_all(messages.clone()).inspect_err(note_repeat)).await;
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
    let unlimited = PLAN.queues.iter().filter(|queue| queue.policy.max_running.is_none());

    // The first message that may start, and since when it has waited beside a free slot.
    let mut waits = Vec::from_iter(unlimited.map(|plan| (plan, None)));
    while !waits.is_empty() {
        sleep(IDLE_TIME_MAX / 5).await;
        let is_idle = world::is_calm() && handler::has_free_slot();
        for (plan, wait) in &mut waits {
            let limit = IDLE_TIME_MAX + plan.policy.rate.map_or(Duration::ZERO, |_| TURN_TIME_MAX);
            let first = if is_idle { first_startable(plan).await? } else { None };
            *wait = match (wait.take(), first) {
                (Some((id, since)), Some(first)) if id == first => Some((id, since)),
                (_, first) => first.map(|id| (id, world::now())),
            };
            if let Some((id, since)) = wait {
                require!(NoIdleSlot, world::now() - *since < limit, "{id} waits since {since:?}");
            }
        }
    }
    Ok(())
}

/// Returns a text that changes when the group has started what it should start next.
async fn first_startable(plan: &QueuePlan) -> Result<Option<String>, Error> {
    let queue = queue(plan);
    if !queue.exists().await? {
        return Ok(None);
    }
    if queue.status().await?.is_paused() {
        return Ok(None);
    }

    let ready = queue.peek_page(Stage::Ready, None, 5).await?;
    let Some(first) = ready.into_iter().find(|peeked| !peeked.is_blocked) else { return Ok(None) };

    // Beyond a lowered limit, which workers apply and drop late, it waits until it can run alone.
    let lowest_limit = LOWEST_ATTEMPTS.lock().get(plan.name).copied();
    if lowest_limit.is_some_and(|limit| first.attempts >= limit) && handler::is_any_running() {
        return Ok(None);
    }
    Ok(first.message.id)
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
    let successes = attempts.successes + u32::from(RECEIVED_BY_OPERATOR.lock().contains(id));
    require!(MessageEndsOnce, history.completions <= successes, "{id} is done without work");

    require!(ExpiryIsNoDeath, reason_of_death != Some(EXPIRED_REASON), "{id} is among the dead");
    if history.has_expired {
        world::meet(Switch::Expiry);
        require!(MessageEndsOnce, message.expires_in.is_some(), "{id} has expired");
    }

    if is_deleted(message) {
        return;
    }
    let other_ends = [reason_of_death.is_some(), history.has_expired, history.is_discarded];
    let ends = history.completions + other_ends.into_iter().map(u32::from).sum::<u32>();
    let replaces_it = |other: &MessagePlan| {
        other.replaces && (other.queue, &other.key) == (message.queue, &message.key)
    };
    let later = PLAN.messages.iter().skip_while(|other| other.id != *id).skip(1);
    let sent_again = PLAN.messages.iter().filter(|other| may_be_stored_again(other));
    if ends == 0 && later.chain(sent_again).any(replaces_it) {
        return world::meet(Switch::Replacing);
    }
    require!(MessageEndsOnce, ends == 1, "{id} has {ends} ends: {history:?}, {reason_of_death:?}");

    if let Some(reason) = reason_of_death {
        let is_last = attempts.has_failed_for_good || message.expires_in.is_some();
        require!(AttemptLimit, is_last || world::has_had_faults(), "{id} is dead: {reason}");
    }
}

/// Returns whether the message can have vanished under its holder, or have come back.
fn is_deleted(message: &MessagePlan) -> bool {
    DELETED_BY_OPERATOR.lock().contains(&message.id) || may_be_stored_again(message)
}

/// A deletion frees the ID, so a repeated send can store the message again, behind later ones.
fn may_be_stored_again(MessagePlan { id, .. }: &MessagePlan) -> bool {
    let history = ledger::history(id);
    let is_id_free =
        history.is_discarded || history.has_expired || DELETED_BY_OPERATOR.lock().contains(id);
    is_id_free && SENT_AGAIN.lock().contains(id)
}
