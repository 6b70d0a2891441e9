//! Asks for the health report when all work has ended, and again during a stall that lasts.

use std::time::Duration;

use althing::Error;
use althing::health::{Finding, Health, Part, Problem, Scope, Severity};
use althing::queue::{Message, Policy};
use althing::services::{Coordinator, TURNS_QUEUE};
use althing::work::{Failure, Worker};
use tokio::time::sleep;

use crate::mix::Switch;
use crate::scenario::ENGINE_URL;
use crate::world::{self, RECOVERY_TIME, has, require};
use crate::{jobs, machines, sagas};

/// The wait from which the report takes work for late.
const THRESHOLD: Duration = Duration::from_secs(10);
/// It outlasts the threshold, and the leases of dead processes.
const STALL_TIME: Duration = Duration::from_secs(16);
/// How long the report shows the last error of a worker, by that worker's clock.
const ERROR_AGE_MAX: Duration = Duration::from_secs(12);
const STALLED_QUEUE: &str = "invoices";

pub(crate) async fn check() -> Result<(), Error> {
    let mut scope = Scope::new(ENGINE_URL.parse()?);
    scope.thresholds.wait = THRESHOLD;
    let health = Health::new(scope).await?;

    while !world::is_calm() {
        sleep(RECOVERY_TIME / 10).await;
    }
    world::meet(Switch::Health);
    for finding in findings(&health).await {
        require!(HealthIsQuiet, is_true(&finding, &health).await?, "it reports {finding:?}");
    }

    let stalled = stall().await?;
    if !stalled.is_empty() {
        sleep(STALL_TIME).await;
        let findings = findings(&health).await;
        for part in stalled {
            let is_named = findings.iter().any(|finding| names(finding, part));
            require!(
                HealthNamesStall,
                is_named,
                "it has nothing on the stalled {part:?}: {findings:?}"
            );
        }
    }
    Ok(())
}

/// Returns whether the errors of workers are those of the faults, and leave the report in time.
async fn do_errors_end(health: &Health) -> bool {
    let Some(end) = world::end_of_faults() else { return false };
    let is_clock_wrong = world::has_met(&[Switch::WrongClocks]);
    let clock_error = if is_clock_wrong { machines::CLOCK_ERROR_MAX } else { Duration::ZERO };

    world::sleep_until(end + ERROR_AGE_MAX + clock_error).await;
    findings(health).await.iter().all(|finding| finding.problem != Problem::WorkerErrors)
}

async fn findings(health: &Health) -> Vec<Finding> {
    let mut findings = health.report().await.findings;
    findings.retain(|finding| finding.severity != Severity::Notice);
    for finding in &findings {
        world::note("doctor", format_args!("{}: {}", finding.name, finding.summary()));
    }
    findings
}

/// Returns whether the finding needs a person.
async fn is_true(finding: &Finding, health: &Health) -> Result<bool, Error> {
    Ok(match finding.problem {
        Problem::DeadMessages => world::engine().queue(&finding.name).counts().await?.dead > 0,
        Problem::FailuresDeleted => world::has_met(&[Switch::DeadLimits]),
        Problem::Expiring => world::has_met(&[Switch::Expiry, Switch::ExpiringTasks]),
        Problem::WorkerErrors => do_errors_end(health).await,
        Problem::JobFailed => jobs::has_failed_tasks().await?,
        Problem::MissingResults => world::has_met(&[Switch::EngineGoesBack]),
        // The processes never stop to take turns at the lock.
        Problem::LongWait => finding.part == Part::Locks,
        _ => false,
    })
}

fn names(finding: &Finding, part: Part) -> bool {
    finding.part == part && (part != Part::Queues || finding.name == STALLED_QUEUE)
}

/// Gives the system work that cannot advance, and returns the parts that have some.
async fn stall() -> Result<Vec<Part>, Error> {
    let engine = world::engine();
    let queue = engine.queue(STALLED_QUEUE);
    let place_order = async || sagas::place(&Coordinator::new(engine), sagas::order_count()).await;

    if has(Switch::TurnsStayPaused) && has(Switch::Sagas) {
        world::meet(Switch::TurnsStayPaused);
        world::note("operator", "pauses the turns for good");
        engine.queue(TURNS_QUEUE).pause().await?;
        place_order().await?;
        return Ok(vec![Part::Sagas]);
    }

    if has(Switch::AllMessagesFail) || has(Switch::QueueStaysPaused) {
        let consumer = queue.consumer().start().await?;
        if has(Switch::QueueStaysPaused) {
            world::meet(Switch::QueueStaysPaused);
            queue.pause().await?;
        } else {
            world::meet(Switch::AllMessagesFail);
        }
        if has(Switch::DeadLimits) {
            queue.set_policy(Policy::default().dead_retention(Duration::from_secs(1))).await?;
        }

        let reject = async |_| Err(Failure::reject("the password is wrong"));
        tokio::spawn(Worker::new(1).consume(consumer).run(reject));
        queue.send_all((0..20).map(|number| Message::new(number.to_string()))).await?;
        return Ok(vec![Part::Queues]);
    }

    if !has(Switch::NoProcessLeft) {
        return Ok(Vec::new());
    }
    world::meet(Switch::NoProcessLeft);
    machines::kill_all();
    queue.send("invoice").await?;
    jobs::submit(engine, "cubes").await?;
    place_order().await?;

    let mut parts = vec![Part::Queues, Part::Jobs, Part::Sagas];
    parts.extend(has(Switch::Schedules).then_some(Part::Schedules));
    Ok(parts)
}
