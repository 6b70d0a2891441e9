//! A client submits tasks and flows, and keeps asking what has become of them.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing::tasks::{DeadTask, State, Status, Submitted, Task as _};
use althing::work::{Attempt, Failure};
use althing::{Althing, Error};
use althing_engine_api::sync::Mutex;
use futures_util::TryStreamExt as _;
use serde_json::Value;
use tokio::time::sleep;

use self::plan::{Alert, Compute, PLANS, Plan, result_of};
use crate::driver;
use crate::machines::{Program, Service};
use crate::mix::{Dice, Switch};
use crate::scenario::{insist, wait_for_end};
use crate::world::{self, FAULTS_END, LEASE, has, require};

const QUEUE: &str = "orders";
const ATTEMPTS: u32 = 2;
const KEEP: Duration = Duration::from_secs(3600);
const START_LAG: Duration = Duration::from_millis(1);
const ACTIONS: [Switch; 3] =
    [Switch::OperatorCancelsFlows, Switch::OperatorPurgesFlows, Switch::OperatorReplaysFlows];

/// By the number of the submission.
static FACTS: Mutex<BTreeMap<usize, Facts>> = Mutex::new(BTreeMap::new());
/// The IDs of the messages whose death a hook has heard of.
static MOURNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// What has really happened to one submission.
#[derive(Clone, Default)]
struct Facts {
    /// Set once it is accepted.
    submitted: Option<Submitted>,
    /// By the number of the step.
    starts: BTreeMap<usize, u32>,
    successes: BTreeSet<usize>,
    /// The attempts that run now.
    running: BTreeMap<u64, Attempt>,
    /// Whether a step was rejected, or has failed in its last attempt.
    has_failed: bool,
    is_cancelled: bool,
    was_seen_done: bool,
    submits: u32,
    alerts: u32,
}

pub(crate) fn start() -> Vec<Service> {
    for plan in &*PLANS {
        tokio::spawn(submit_and_watch(plan));
    }
    for action in ACTIONS {
        world::now_and_then(action, move |dice| async move {
            world::expect_no_fault(act(action, dice).await);
        });
    }
    vec![Arc::new(|program| Box::pin(work(program)))]
}

pub(crate) async fn finish() -> Result<(), Error> {
    let queue = world::engine().queue(QUEUE);
    wait_for_end(async || {
        let counts = queue.counts().await?;
        let is_submitted = PLANS.iter().all(|plan| facts(plan).submitted.is_some());
        Ok((!is_submitted || counts.unfinished() > 0).then(|| format!("{QUEUE} has {counts:?}")))
    })
    .await?;

    for plan in &*PLANS {
        look(plan, &find(plan)).await?;
        let status = look(plan, &facts(plan).submitted.expect("it is accepted")).await?;
        require!(WorkEnds, status.has_ended, "{} is {}", plan.id, status.state);
        check_ending(plan, &status);
    }

    // The engine itself makes a task dead only after several further crashes.
    for dead in queue.dead().try_collect::<Vec<_>>().await? {
        let id = dead.message.id.unwrap_or_default();
        let is_mourned = MOURNED.lock().contains(&id);
        require!(DeathIsReported, is_mourned || dead.attempts > ATTEMPTS + 2, "{id} is dead");
    }
    Ok(())
}

fn facts(plan: &Plan) -> Facts {
    note(plan.number, |facts| facts.clone())
}

fn note<T>(submission: usize, change: impl FnOnce(&mut Facts) -> T) -> T {
    change(FACTS.lock().entry(submission).or_default())
}

async fn submit_and_watch(plan: &'static Plan) {
    let mut dice = world::dice(&format!("sender of {}", plan.id));
    sleep(dice.millis(0, 7000)).await;

    let client = driver::connect("client");
    world::note("client", format_args!("submits {} with {} steps", plan.id, plan.steps.len()));
    let submitted = insist("submit", || submit(&client, plan)).await;
    note(plan.number, |facts| facts.submitted = Some(submitted));

    while world::now() < FAULTS_END + LEASE && !facts(plan).was_seen_done {
        look(plan, &find(plan)).await.expect("the connection of the checks has no faults");
        sleep(dice.millis(1, 1200)).await;
    }
}

async fn submit(client: &Althing, plan: &Plan) -> Result<Submitted, Error> {
    note(plan.number, |facts| facts.submits += 1);
    let tasks = client.tasks(QUEUE);
    if let Some(flow) = plan.flow(&tasks) {
        return flow.keep_result(KEEP).submit(client).await;
    }
    let sending = tasks.send(&plan.first_task(0)).id(&plan.id);
    plan.steps[0]
        .expires_in
        .into_iter()
        .fold(sending, |task, time| task.expires_in(time))
        .submit(KEEP)
        .await
}

/// Finds it by its ID, as another process does.
fn find(plan: &Plan) -> Submitted {
    let tasks = world::engine().tasks(QUEUE);
    if plan.is_flow() { tasks.flow(&plan.id) } else { tasks.submitted::<Compute>(&plan.id) }
}

/// Returns the status, and checks that it is true.
async fn look(plan: &Plan, submitted: &Submitted) -> Result<Status, Error> {
    let before = facts(plan);
    let status = submitted.status().await?;
    // A worker records a start just before its handler runs.
    if status.state == State::Running && before.starts.is_empty() {
        sleep(START_LAG).await;
    }
    check_truth(plan, &before, &status);
    Ok(status)
}

/// Other tasks can run between the requests of a look.
fn check_truth(plan: &Plan, before: &Facts, status: &Status) {
    let after = facts(plan);
    let is_purged = world::has_met(&[Switch::OperatorPurgesFlows]);
    let is_true = match status.state {
        State::Waiting => {
            let still_runs = |token| after.running.get(token).is_some_and(Attempt::is_held);
            // A full engine takes no record of a start.
            !before.running.keys().any(still_runs) || world::has_had_faults() || is_purged
        }
        State::Running => plan.is_flow() || !after.starts.is_empty() || world::has_had_faults(),
        State::Done => {
            note(plan.number, |facts| facts.was_seen_done = true);
            let result = status.result::<Value>().ok();
            after.successes.len() == plan.steps.len() && result.as_ref() == Some(&plan.result)
        }
        State::Failed => after.has_failed || world::has_had_faults(),
        State::Cancelled => after.is_cancelled || is_purged,
        State::Expired => {
            world::meet(Switch::ExpiringTasks);
            plan.steps.iter().any(|step| step.expires_in.is_some())
        }
        // Its sender could not store the record, and no worker has.
        _ => is_purged && world::has_had_faults(),
    };

    let Status { id, state, failure, .. } = status;
    require!(RecordTellsTruth, is_true, "{id} is {state}: {failure:?}, after {:?}", after.starts);
    // A request that has failed can arrive late, as a second submission under the ID.
    let is_other = !plan.is_flow() && after.submits > 1 && *state == State::Cancelled;
    let stays_done = !before.was_seen_done || *state == State::Done || is_other;
    require!(RecordTellsTruth, stays_done, "{id} was done, and is {state}");
}

fn check_ending(plan: &Plan, status: &Status) {
    let Facts { alerts, has_failed, is_cancelled, .. } = facts(plan);
    let Status { id, state, .. } = status;
    let has_stopped = matches!(state, State::Failed | State::Expired);
    let is_purged = world::has_met(&[Switch::OperatorPurgesFlows]);

    let is_alerted = alerts > 0 || !plan.is_flow() || is_purged || is_cancelled;
    require!(FailureCallsBack, is_alerted || !has_stopped, "{id} is {state} without an alert");

    let may_expire = plan.steps.iter().any(|step| step.expires_in.is_some());
    let alerts_max =
        if world::has_had_faults() { u32::MAX } else { (has_failed || may_expire).into() };
    require!(FailureCallsBack, alerts <= alerts_max, "{id} has {alerts} alerts");
}

async fn work(program: Program) -> Result<(), Error> {
    let mourn = async |dead: DeadTask| {
        world::note("hook", format_args!("{:?} is dead: {}", dead.message.id, dead.failure));
        // Crashes can use up the attempts of an alert that was sent.
        if dead.task == Alert::NAME {
            let call: Value = serde_json::from_slice(&dead.message.body).expect("it is JSON");
            let submission = serde_json::from_value(call["kwargs"]["submission"].clone());
            note(submission.expect("an alert has that field"), |facts| facts.alerts += 1);
        }
        MOURNED.lock().extend(dead.message.id);
    };
    let backoff = Duration::from_millis(300);
    let handlers = program.althing.tasks(QUEUE).handlers(program.name.clone());
    let handlers = handlers.on(compute).on(alert).on_dead(mourn);
    let handlers = handlers
        .consumer(|consumer| consumer.lease(LEASE).attempts(ATTEMPTS).backoff(backoff, backoff));
    handlers.run(program.worker(world::dice("slots of flows").between(1, 3))).await
}

async fn compute(task: Compute, process: Arc<str>, attempt: Attempt) -> Result<Value, Failure> {
    let Compute { input, submission, step } = task;
    let plan = &PLANS[submission].steps[step];
    world::meet(Switch::Flows);
    world::note_start(
        &process,
        format_args!("step {submission}.{step}, attempt {}", attempt.number()),
    );
    require!(StepGetsItsInput, input == plan.input, "step {submission}.{step} gets {input}");

    let token = attempt.token().number();
    let (count, is_repeated) = note(submission, |facts| {
        facts.running.insert(token, attempt.clone());
        let count = facts.starts.entry(step).or_default();
        *count += 1;
        (*count, facts.successes.contains(&step))
    });
    let _running =
        scopeguard::guard((), |()| _ = note(submission, |facts| facts.running.remove(&token)));
    let may_repeat = world::has_had_faults();
    require!(
        StepRunsOnce,
        !is_repeated || may_repeat,
        "step {submission}.{step} has succeeded before"
    );

    attempt.set_progress(&step)?;
    sleep(plan.work_time).await;
    let Some((mishap, _)) = plan.mishap.filter(|(_, times)| count <= *times) else {
        note(submission, |facts| facts.successes.insert(step));
        if has(Switch::LargeResults) {
            world::meet(Switch::LargeResults);
        }
        return Ok(result_of(step, &input));
    };

    world::meet(mishap);
    let is_final =
        mishap == Switch::RejectedTasks || attempt.is_last() || plan.expires_in.is_some();
    note(submission, |facts| facts.has_failed |= is_final);
    match mishap {
        Switch::RejectedTasks => Err(Failure::reject("the card is declined")),
        _ if count % 2 == 0 => world::panic_in_handler(),
        _ => Err(Failure::retry("the service is busy")),
    }
}

async fn alert(Alert { reason, submission }: Alert, process: Arc<str>) -> Result<(), Failure> {
    world::note_start(&process, format_args!("the alert of {submission}: {reason}"));
    require!(FailureCallsBack, reason.starts_with("`compute`: "), "the reason is {reason}");
    note(submission, |facts| facts.alerts += 1);
    Ok(())
}

async fn act(action: Switch, mut dice: Dice) -> Result<(), Error> {
    let tasks = world::engine().tasks(QUEUE);
    if !tasks.queue().exists().await? {
        return Ok(());
    }

    let event = match action {
        Switch::OperatorCancelsFlows => {
            let plan = dice.pick(&PLANS);
            note(plan.number, |facts| facts.is_cancelled = true);
            find(plan).cancel().await?.then(|| format!("cancels {}", plan.id))
        }
        Switch::OperatorPurgesFlows => {
            world::meet(action);
            Some(format!("purges {} tasks", tasks.queue().purge().await?))
        }
        _ => (tasks.queue().replay().await? > 0).then(|| "replays the dead tasks".to_owned()),
    };
    if let Some(event) = event {
        world::meet(action);
        world::note("operator", event);
    }
    Ok(())
}
