//! A client submits a job, and every process works for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing::jobs::{Failed, Job, Options, Task};
use althing::{Althing, Error, ErrorKind};
use althing_engine_api::sync::Mutex;
use althing_spawn::simulation::Process;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{sleep, timeout};

use crate::driver;
use crate::machines::{Program, RESTART_PAUSE, Service};
use crate::mix::Switch;
use crate::scenario::{insist, wait_for_end};
use crate::world::{self, FAULTS_END, LEASE, has, require};

const NAME: &str = "squares";

/// The inputs for which a handler has returned an output.
static COMPUTED: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());
static LAST_STARTS: Mutex<BTreeMap<u64, Duration>> = Mutex::new(BTreeMap::new());
static IS_SUBMITTED: Mutex<bool> = Mutex::new(false);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Succeeds,
    Fails,
    Panics,
}

pub(crate) fn start() -> Vec<Service> {
    tokio::spawn(submit_until_accepted());
    world::now_and_then(Switch::OperatorRetriesJob, async |_| {
        if let Ok(count @ 1..) = job(world::engine(), NAME).retry().await {
            world::meet(Switch::OperatorRetriesJob);
            world::note("operator", format_args!("retries {count} tasks"));
        }
    });
    vec![Arc::new(|program| Box::pin(work(program)))]
}

pub(crate) async fn submit(client: &Althing, name: &str) -> Result<(), Error> {
    let options = Options::default().lease(LEASE);
    let inputs = stream::iter(0..input_count()).then(produce);
    job(client, name).submit_with(&options, inputs).await.map(drop)
}

pub(crate) async fn finish() -> Result<(), Error> {
    wait_for_end(async || {
        Ok((!*IS_SUBMITTED.lock()).then(|| "the job is not submitted".to_owned()))
    })
    .await?;
    if world::has_met(&[Switch::EngineGoesBack]) {
        insist("submit the job again", || submit(world::engine(), NAME)).await;
    }

    let job = job(world::engine(), NAME);
    wait_for_end(async || {
        let status = job.status().await?;
        let has_stopped = status.as_ref().is_some_and(|status| status.phase.has_stopped());
        Ok((!has_stopped).then(|| format!("the job has not stopped: {status:?}")))
    })
    .await?;

    let results = job.results_in_order().try_collect::<Vec<_>>().await;
    let is_refused = results.as_ref().is_err_and(|error| error.kind() == ErrorKind::Aborted);
    if is_refused && world::has_met(&[Switch::EngineGoesBack]) {
        return Ok(());
    }

    require!(OneResult, results.is_ok(), "the results fail: {results:?}");
    let results = results?;
    let inputs = Vec::from_iter(results.iter().map(|result| result.input));
    require!(OneResult, inputs.iter().copied().eq(0..input_count()), "results for {inputs:?}");

    for result in results {
        let input = result.input;
        let is_computed = COMPUTED.lock().contains(&input) && result.output == Some(input * input);
        // Three lost leases fail a task.
        let may_fail = fate(input) != Fate::Succeeds || result.attempts >= 3;
        let is_right = if result.failure.is_some() { may_fail } else { is_computed };
        require!(OneResult, is_right, "input {input} has the result {result:?}");
    }
    Ok(())
}

pub(crate) async fn has_failed_tasks() -> Result<bool, Error> {
    Ok(job(world::engine(), NAME).status().await?.is_some_and(|status| status.failed > 0))
}

/// Starts the same program again after each of its deaths and errors, as its user would.
async fn submit_until_accepted() {
    let mut dice = world::dice("submitter");
    for life in 1.. {
        let name = format!("submit.{life}");
        let client = driver::connect(&name);
        let process = Process::new(&name);
        let submission = tokio::spawn(process.own(async move { submit(&client, NAME).await }));

        let is_mortal = has(Switch::SubmitterDies) && world::now() < FAULTS_END;
        let lifetime = if is_mortal { dice.millis(0, 4000) } else { Duration::MAX };
        match timeout(lifetime, submission).await.map(|ended| ended.expect("no panic")) {
            Ok(Ok(())) => return *IS_SUBMITTED.lock() = true,
            Ok(Err(error)) => {
                world::note(&name, format_args!("fails: {error}"));
                // A late request of an earlier life looks like another client's.
                let may_pass = error.is_outage() || error.kind() == ErrorKind::Busy;
                let is_excused = may_pass || world::has_met(&[Switch::EngineGoesBack]);
                require!(OneResult, is_excused, "the same inputs are refused: {error}");
            }
            Err(_) => {
                let awaits = dice.between(0, 12);
                let event = format!("dies after {awaits} awaits");
                world::note_fault(Switch::SubmitterDies, RESTART_PAUSE, &name, event);
                process.freeze_after(awaits);
            }
        }
        sleep(RESTART_PAUSE).await;
        process.freeze_after(0);
    }
}

async fn produce(input: u64) -> Result<u64, Error> {
    if has(Switch::SlowInputs) {
        world::meet(Switch::SlowInputs);
        sleep(world::dice(&format!("pause before input {input}")).millis(0, 600)).await;
    }
    Ok(input)
}

fn job(client: &Althing, name: &str) -> Job<u64, u64> {
    client.jobs(name)
}

fn input_count() -> u64 {
    world::dice("inputs").between(1, 16).into()
}

fn fate(input: u64) -> Fate {
    let mut dice = world::dice(&format!("input {input}"));
    match dice.between(0, 5) {
        0 if has(Switch::FailedTasks) => Fate::Fails,
        1 if has(Switch::PanickingTasks) => Fate::Panics,
        _ => Fate::Succeeds,
    }
}

/// Like `althing work`, it returns to a job that has new tasks.
async fn work(program: Program) -> Result<(), Error> {
    let job = job(&program.althing, NAME);
    while !program.is_stopping() {
        if job.status().await?.is_some_and(|status| !status.phase.has_stopped()) {
            let process = program.name.clone();
            let worker = job.worker().on(program.worker(2));
            worker.run(move |task| square(process.clone(), task)).await?;
        }
        sleep(LEASE / 4).await;
    }
    Ok(())
}

async fn square(process: Arc<str>, task: Task<u64>) -> Result<u64, Failed<u64>> {
    let input = task.input;
    world::meet(Switch::Jobs);
    world::note_start(&process, format_args!("input {input}, attempt {}", task.attempt));

    let start = world::now();
    LAST_STARTS.lock().insert(input, start);
    let mut dice = world::dice(&format!("time of input {input}"));
    sleep(if dice.percent(15) { 2 * LEASE } else { dice.millis(0, 2000) }).await;

    let is_alone = LAST_STARTS.lock()[&input] == start;
    let is_excused = world::has_met(&[Switch::Freezes]);
    require!(OneHolder, is_alone || is_excused, "{process} still works on input {input}");

    match fate(input) {
        Fate::Succeeds => {
            COMPUTED.lock().insert(input);
            Ok(input * input)
        }
        Fate::Fails => {
            world::meet(Switch::FailedTasks);
            Err("the input is invalid".into())
        }
        Fate::Panics => {
            world::meet(Switch::PanickingTasks);
            world::panic_in_handler()
        }
    }
}
