//! A client places orders, each a saga of three tasks. The coordinators have machines of their own.

mod losses;
mod shop;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing::Error;
use althing::services::{Action, Coordinator, Operation, Plan, Repair, Reply, Status, TURNS_QUEUE};
use althing_engine_api::sync::Mutex;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use self::losses::is_out_of_reach;
pub(crate) use self::losses::note_losses_of;
use self::shop::{Step, Undo};
use crate::machines::{Program, Service};
use crate::mix::{Dice, Switch};
use crate::scenario::{insist, wait_for_end};
use crate::world::{self, LEASE, has, require};
use crate::{driver, queues};

const QUEUE: &str = "shop";
const STEP_NAMES: [&str; 3] = ["reserve", "charge", "ship"];
const STEP_ATTEMPTS: u32 = 2;
const STEP_TIMEOUT: Duration = Duration::from_secs(8);
const ACTIONS: [Switch; 5] = [
    Switch::OperatorCancelsSagas,
    Switch::OperatorSettles,
    Switch::OperatorPausesTurns,
    Switch::OperatorPurgesTurns,
    Switch::OperatorReceivesTurns,
];

/// When the client has first tried to start each order.
static PLACED_AT: Mutex<BTreeMap<u32, Duration>> = Mutex::new(BTreeMap::new());
static ACCEPTED_AT: Mutex<BTreeMap<u32, Duration>> = Mutex::new(BTreeMap::new());
/// The way to the coordinator that has started last.
static API: Mutex<Option<mpsc::UnboundedSender<OrderRequest>>> = Mutex::new(None);
static CANCELLED: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

type OrderRequest = (u32, oneshot::Sender<()>);

/// Returns the services of the shop, and that of a coordinator.
pub(crate) fn start() -> (Vec<Service>, Service) {
    tokio::spawn(place_orders());
    for action in ACTIONS {
        world::now_and_then(action, move |dice| async move {
            world::expect_no_fault(act(action, dice).await);
        });
    }

    let shop: Service = Arc::new(|program| Box::pin(run_shop(program)));
    (vec![shop], Arc::new(|program| Box::pin(coordinate(program))))
}

pub(crate) async fn finish() -> Result<(), Error> {
    let coordinator = Coordinator::new(world::engine());
    for order in 0..order_count() {
        wait_for_end(async || {
            let status = status(order).await?;
            match &status {
                Some(status) => settle_undo_of_settled_step(order, status).await,
                None if is_lost(order) => place(&coordinator, order).await?,
                None => {}
            }

            let state = status.as_ref().map(|status| status.state);
            let is_finished = status.is_some_and(|status| status.is_finished());
            Ok((!is_finished).then(|| format!("order-{order} is {state:?}")))
        })
        .await?;
    }
    // A late call must change nothing.
    sleep(LEASE).await;

    for order in 0..order_count() {
        let status = status(order).await?.expect("it has finished");
        let balances = [0, 1, 2].map(|step| shop::account(Step { order, step }).balance);
        let right = i32::from(status.state == "done");
        let adds_up =
            |step| balances[step] == right || is_out_of_reach(Step { order, step }, &status);
        require!(
            BooksAddUp,
            (0..3).all(adds_up),
            "order-{order} is {}, with {balances:?}",
            status.state
        );

        let is_cancelled = CANCELLED.lock().contains(&order);
        require!(CancelUndoes, !is_cancelled || status.state == "undone", "order-{order} is done");
        check_deadline(order, &status);
    }
    Ok(())
}

pub(crate) async fn place(coordinator: &Coordinator, order: u32) -> Result<(), Error> {
    let mut plan = Plan::new();
    for step in 0..STEP_NAMES.len() {
        let mut action = Action::task(QUEUE, &Step { order, step }).timeout(STEP_TIMEOUT);
        if has(Switch::LargeBodies) && step == 0 {
            world::meet(Switch::LargeBodies);
            action =
                action.body(&json!({ "order": order, "step": step, "note": "x".repeat(33_000) }));
        }
        if has_callback(step) {
            action = action.callback(STEP_TIMEOUT);
        }
        action = action.backoff(Duration::from_millis(200), Duration::from_secs(2));
        if is_past_pivot(step) {
            world::meet(Switch::Pivots);
            action = action.pivot();
        } else {
            action = action.undo_task::<Undo>(QUEUE);
            if has(Switch::StepAttempts) {
                action = action.attempts(STEP_ATTEMPTS);
            }
        }
        plan = plan.step(action);
    }

    if let Some(time) = deadline(order) {
        plan = plan.undo_after(time);
    }
    coordinator.start(&format!("order-{order}"), plan).await
}

pub(crate) fn order_count() -> u32 {
    world::dice("orders").between(1, 6)
}

fn is_past_pivot(step: usize) -> bool {
    has(Switch::Pivots) && step + 1 == STEP_NAMES.len()
}

fn has_callback(step: usize) -> bool {
    has(Switch::Callbacks) && step == shop::CHARGE
}

/// Answers once, as a webhook does that is not repeated. The coordinator then calls again.
async fn call_back(key: String) {
    sleep(world::dice(&key).millis(0, 2000)).await;
    let reply = Reply::done(&()).expect("it has a form in JSON");
    if Coordinator::new(world::engine()).answer(&key, reply).await.is_ok() {
        world::meet(Switch::Callbacks);
        world::note("gateway", format_args!("answers {key}"));
    }
}

fn deadline(order: u32) -> Option<Duration> {
    let seconds = world::dice(&format!("deadline of {order}")).between(1, 4);
    has(Switch::Deadlines).then(|| Duration::from_secs(seconds.into()))
}

async fn status(order: u32) -> Result<Option<Status>, Error> {
    Coordinator::new(world::engine()).status(&format!("order-{order}")).await
}

async fn place_orders() {
    let own = Coordinator::new(&driver::connect("client"));
    let mut dice = world::dice("pauses between orders");
    for order in 0..order_count() {
        sleep(dice.millis(0, 3000)).await;
        world::note("client", format_args!("places order-{order}"));
        PLACED_AT.lock().insert(order, world::now());
        if !has(Switch::KeptTurns) || !place_through_coordinator(order).await {
            insist("place an order", || place(&own, order)).await;
        }
        ACCEPTED_AT.lock().insert(order, world::now());
    }
}

/// Asks a running coordinator, as a client of its API does. Returns whether that has accepted it.
async fn place_through_coordinator(order: u32) -> bool {
    let Some(api) = API.lock().clone() else { return false };
    let (reply, response) = oneshot::channel();
    let _ = api.send((order, reply));
    matches!(timeout(LEASE, response).await, Ok(Ok(())))
}

async fn run_shop(program: Program) -> Result<(), Error> {
    let handlers = program.althing.tasks(QUEUE).handlers(program.name.clone());
    let handlers = handlers.handle(shop::apply).handle(shop::undo);
    handlers.consumer(|consumer| consumer.lease(LEASE)).run(program.worker(2)).await
}

async fn coordinate(program: Program) -> Result<(), Error> {
    let coordinator = Coordinator::new(&program.althing);
    let (api, mut requests) = mpsc::unbounded_channel();
    *API.lock() = Some(api);

    let accept = async {
        while let Some((order, reply)) = requests.recv().await {
            if place(&coordinator, order).await.is_ok() {
                world::meet(Switch::KeptTurns);
                let _ = reply.send(());
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        () = coordinator.run_on(program.worker(8), Coordinator::RETENTION) => Ok(()),
        never = accept => never,
    }
}

fn check_deadline(order: u32, status: &Status) {
    let Some(time) = deadline(order) else { return };
    let is_excused = world::has_met(&[Switch::WrongClocks]);

    // Once the last step has started, the saga can be done after its time.
    let latest = ACCEPTED_AT.lock().get(&order).map(|accepted| *accepted + time);
    let charged = shop::account(Step { order, step: shop::CHARGE }).first_effect;
    let is_late = status.state == "done" && latest.is_some() && charged > latest;
    require!(DeadlineIsKept, !is_late || is_excused, "order-{order} goes on after {latest:?}");

    if !status.transaction.reason.as_ref().is_some_and(|reason| reason.contains("deadline")) {
        return;
    }
    world::meet(Switch::Deadlines);

    let earliest = PLACED_AT.lock()[&order] + time;
    let undos =
        (0..STEP_NAMES.len()).filter_map(|step| shop::account(Step { order, step }).first_undo);
    let is_early = undos.min().is_some_and(|undo| undo < earliest);
    require!(
        DeadlineIsKept,
        !is_early || is_excused,
        "order-{order} is undone before {earliest:?}"
    );
}

async fn act(action: Switch, mut dice: Dice) -> Result<(), Error> {
    let coordinator = Coordinator::new(world::engine());
    let turns = world::engine().queue(TURNS_QUEUE);
    let order = dice.between(0, order_count() - 1);
    let id = format!("order-{order}");
    let note = |event: &str| {
        world::meet(action);
        world::note("operator", event);
    };

    match action {
        // Either is refused if the saga is missing, or has gone too far.
        Switch::OperatorCancelsSagas => {
            if coordinator.cancel(&id).await.is_ok() {
                note(&format!("cancels {id}"));
                CANCELLED.lock().insert(order);
            }
        }
        Switch::OperatorSettles => {
            let Some(status) = status(order).await? else { return Ok(()) };
            // A person looks at the books, which can know of a rollback that the engine has lost.
            let is_undone = (0..3).any(|step| shop::account(Step { order, step }).has_undo_row);
            if let Some(&(operation, step, _)) = status.transaction.work.due_calls().first()
                && !(is_undone && operation == Operation::Do)
            {
                settle(Step { order, step }, operation).await;
            }
        }
        _ if !turns.exists().await? => {}
        Switch::OperatorPausesTurns => {
            note("pauses the turns");
            turns.pause().await?;
            sleep(world::fault_length(&mut dice)).await;
            world::note("operator", "resumes the turns");
            turns.resume().await?;
        }
        Switch::OperatorPurgesTurns => note(&format!("purges {} turns", turns.purge().await?)),
        _ => note(&format!("receives the turn {:?}", queues::receive_one(&turns).await?)),
    }
    Ok(())
}

/// The coordinator leaves that undo to the person who has done the step.
async fn settle_undo_of_settled_step(order: u32, status: &Status) {
    for (operation, step, _) in status.transaction.work.due_calls() {
        let step = Step { order, step };
        if operation == Operation::Undo && shop::account(step).is_done_by_hand {
            settle(step, operation).await;
        }
    }
}

async fn settle(step: Step, operation: Operation) {
    let id = format!("order-{}", step.order);
    let repair = Repair::settle(operation, step.step, "done by hand", None);
    if let Ok(repaired) = Coordinator::new(world::engine()).repair_and_report(&id, &repair).await {
        world::meet(Switch::OperatorSettles);
        let name = STEP_NAMES[step.step];
        world::note("operator", format_args!("settles {operation:?} {name} of {id}"));
        shop::settle(step, operation, !repaired.unanswered.is_empty());
    }
}

fn is_lost(order: u32) -> bool {
    world::has_met(&[Switch::EngineGoesBack]) && PLACED_AT.lock().contains_key(&order)
}
